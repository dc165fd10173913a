"""No command makes a working group unavailable, and none calls a group healthy that does not work."""
import asyncio

import pytest
from support.replicas.operated_group import InMemory, Operated, healthy
from support.waiting import in_loop, until

from consensus import RequestDenied, Timeout
from consensus.raft import Change, ChangeType, MemberType
from kudu_storage.errors import InvalidArgument

pytestmark = pytest.mark.simulated


async def roles(group):
    leader = await group.leader()
    await group.level()
    return leader, *(name for name in group.replicas if name != leader.name)


async def stop(group, name):
    await group.stop(name)


async def hang_disk(group, name):
    """It responds to heartbeats, but never learns that an append is durable."""
    asyncio.get_running_loop().remove_reader(group.replicas[name]._member.port._fd)


async def hang_apply(group, name):
    group.replicas[name].machine.apply = lambda _: asyncio.Event().wait()
    await (await group.leader()).propose(b"x")


async def stall(group, name):
    await hang_apply(group, name)
    await until(lambda: group.replicas[name].status().stalled_s)


async def fall_behind(group, name):
    group.replicas[name].machine.apply = lambda _: asyncio.sleep(0.2)
    await (await group.leader()).propose_many([b"x"] * 200)
    await asyncio.sleep(1.5)      # of simulated time


@pytest.mark.parametrize(("fault", "cause"), [
    (stop, "no response from {}"), (hang_disk, "{} has not logged"), (fall_behind, "of {} is far behind"),
    pytest.param(stall, "of {} is stalled", marks=pytest.mark.slow)])
@in_loop
async def test_a_voter_that_the_majority_needs_is_neither_removed_nor_demoted(tmp_path, fault, cause):
    async with Operated(tmp_path) as group, group.client() as client:
        leader, broken, needed = await roles(group)
        await fault(group, broken)
        demotion = (Change(ChangeType.MODIFY, needed, MemberType.NON_VOTER),)
        for error in await asyncio.gather(leader.change_config(remove=[needed]), leader.change_config(changes=demotion),
                                          leader.ask_change(demotion, None, None), client.aremove(needed),
                                          return_exceptions=True):
            assert isinstance(error, RequestDenied) and error.reason == "NO_QUORUM"
            assert cause.format(broken) in str(error)
        with pytest.raises(Timeout) as raised:
            await leader.change_config(remove=[needed], timeout=0.1)
        assert not raised.value.maybe_applied
        await client.aremove(broken)
        await client.aremove(needed)
        assert (await client.astatus()).is_healthy


@in_loop
async def test_a_forced_removal_commits_when_the_missing_voter_returns(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        leader, down, removed = await roles(group)
        await group.stop(down)
        assert "did not complete" in (await group.command("remove", removed, "--force", "--timeout", 0.5)).stderr
        await group.stop(removed)
        await group.start(down)
        assert {one.name for one in (await healthy(client)).members} == {leader.name, down}


@in_loop
async def test_a_learner_is_promoted_only_while_it_works(tmp_path):
    group = Operated(tmp_path, "ab")
    leader = await group.start("a", peers={"a": group.peers["a"]})
    async with group.client() as client:
        await group.start("b", join=True)
        await client.aadd("b", group.peers["b"], learner=True)
        await healthy(client)
        await group.stop("b")
        with pytest.raises(RequestDenied, match="no response from b"):
            await leader.change_config(changes=[Change(ChangeType.MODIFY, "b", MemberType.VOTER)])
        with pytest.raises(Timeout, match="b stays marked for promotion"):
            await client.apromote("b", timeout=1)
        with pytest.raises(InvalidArgument, match="no member named"):
            await client.apromote("c")
        assert await client.apropose(b"x") == 1
        await group.start("b", join=True)
        assert (await group.command("promote", "b")).stdout == "Member b is a voter.\n"
        assert leader.status().config.voters == ("a", "b")
    await group.__aexit__()


@pytest.mark.parametrize(("fault", "count", "problem"), [
    (hang_disk, 1, "not committed"), (hang_disk, 2, "not committed"), (hang_apply, 1, "not applied")])
@in_loop
async def test_the_status_finds_members_that_only_respond(tmp_path, fault, count, problem):
    async with Operated(tmp_path, admin=False) as group, group.client() as client:
        leader, *followers = await roles(group)
        assert (await healthy(client)).probe_index and not group.values(leader.name)
        for name in followers[:count]:
            await fault(group, name)
        problems = {one.name: one.problem for one in (await client.astatus(0.5)).members if one.problem}
        assert problem in problems[followers[0] if count == 1 else leader.name] and (count == 2 or len(problems) == 1)


class SlowHash(InMemory):
    hash_count = hash_s = 0

    async def state_hash(self):
        self.hash_count += bool(self.hash_s)
        return await asyncio.sleep(self.hash_s, "equal")


@in_loop
async def test_a_slow_hash_is_computed_once(tmp_path):
    async with Operated(tmp_path, kind=SlowHash) as group, group.client() as client:
        await healthy(client)
        for replica in group.replicas.values():
            replica.machine.hash_s = 3
        assert (await client.acheck(30)).is_consistent
        await healthy(client)
        assert [replica.machine.hash_count for replica in group.replicas.values()] == [1, 1, 1]


@in_loop
async def test_an_explicit_change_makes_no_voter_of_a_member_that_does_not_work(tmp_path):
    group = Operated(tmp_path)
    a = await group.start("a", peers={"a": group.peers["a"]})
    await group.leader()
    await a.change_config(changes=[Change(ChangeType.ADD, "b", MemberType.VOTER, address=group.peers["b"])])
    assert await a.propose(b"x") == 1
    await group.start("b", join=True)
    await until(lambda: a.status().config.voters == ("a", "b"))
    await group.start("c", join=True)
    await hang_apply(group, "c")
    await a.change_config(add={"c": group.peers["c"]}, learner=True)
    with pytest.raises(RequestDenied, match="c has not confirmed"):
        await a.change_config(changes=[Change(ChangeType.MODIFY, "c", MemberType.VOTER)])
    await group.__aexit__()


@in_loop
async def test_the_removal_of_a_leader_repeats_a_handover_that_was_lost(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        leader = group.replicas[(await healthy(client)).leader]

        async def lose_handover(_):
            del leader._admin._transfer
            await asyncio.Event().wait()

        leader._admin._transfer = lose_handover
        await client.aremove(leader.name, timeout=10)
        assert leader.name not in (await group.leader()).status().config.voters


@in_loop
async def test_a_member_that_is_elected_during_its_removal_hands_the_leadership_over(tmp_path):
    async with Operated(tmp_path) as group, group.client() as client:
        leader = group.replicas[(await healthy(client)).leader]
        name = next(name for name in group.replicas if name != leader.name)
        remove = leader._admin._remove

        async def lose_leadership(_):
            leader._admin._remove = remove
            assert (await leader.transfer_leadership(name)).leader == name
            await remove(name)

        leader._admin._remove = lose_leadership
        await client.aremove(name)
        assert name not in (await group.leader()).status().config.voters
