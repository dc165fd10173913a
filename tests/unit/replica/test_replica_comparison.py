"""Members compare the outcomes of their operations, and one that differs stops before it serves its state."""
import asyncio
import errno
import json
import random
import shutil

import pytest
from support.replicas.disk_machines import OnSqlite
from support.replicas.odd_members import Hashed, Members, Odd, OddOnDisk
from support.replicas.replica_group import TIMING, Group, Register
from support.waiting import in_loop, until

import consensus
from consensus import ReplicaFailed, RequestDenied, StateDiverged, Timeout
from consensus.replica.apply_errors import is_deterministic
from consensus.replica.outcome_file import Stored, read_stored, write_stored
from consensus.replica.outcomes import SUCCESS, UNKNOWN, Outcomes, error_outcome, winner_of
from kudu_storage.errors import BadFrame, CorruptionError, InvalidArgument, NoSuchMethod
from kudu_storage.fs import Disk
from kudu_storage.rpc.core.codes import RpcCode

pytestmark = pytest.mark.simulated
A_WHILE_S = 3 * TIMING.election_timeout_us / 1e6
both_transports = pytest.mark.parametrize("wire", [False, True], ids=["memory", "rpc"])


@both_transports
@in_loop
async def test_a_follower_that_fails_alone_stops_and_names_the_operation(tmp_path, wire):
    async with Members(tmp_path, wire=wire) as group:
        leader, follower = await group.leader_and_follower()
        follower.machine.fails.add(b"2")
        assert await leader.propose_many([b"1", b"2", b"3"]) == [1, 2, 3]
        with pytest.raises((ReplicaFailed, consensus.ReplicaClosed)):
            await follower.query()
        failure = await group.stopped(follower)
        assert failure.index == leader.machine.applied[1]
        assert f"operation {failure.index} raised KeyError on this member, but succeeded on" in str(failure)
        await group.stop(follower.name)
        assert await (await group.start(follower.name)).query() == ["1", "2", "3"]


@in_loop
async def test_a_client_gets_the_majoritys_result_although_the_leader_fails_alone(tmp_path):
    async with Members(tmp_path, wire=True) as group, consensus.connect(group.peers) as client:
        leader = await group.leader()
        leader.machine.fails.add(b"x")
        assert await client.apropose(b"x") == 1 and await client.aquery() == ["x"]
        await group.stopped(leader)


@in_loop
async def test_a_leader_that_succeeds_alone_takes_no_snapshot_of_that_state_and_stops_serving_it(tmp_path):
    """Until a follower reports its outcome, a read may see what the leader has acknowledged."""
    async with Members(tmp_path) as group:
        leader = await group.leader()
        leader.machine.accepts.add(b"!x")
        await leader.propose(b"!x")
        for call in leader.snapshot, leader.query, leader.read_barrier:
            with pytest.raises((ReplicaFailed, consensus.ReplicaClosed)):
                await call()
        assert "succeeded on this member, but raised ValueError" in str(await group.stopped(leader))
        assert not leader.status().snapshot_index


@both_transports
@in_loop
async def test_errors_that_all_members_raise_stay_results_also_with_one_member_down(tmp_path, wire, caplog):
    async with Members(tmp_path, wire=wire) as group:
        leader, follower = await group.leader_and_follower()
        await group.stop(follower.name)
        payloads = [b"!no" if number % 3 else b"yes" for number in range(15_000)]
        results = await asyncio.gather(*map(leader.submit, payloads), return_exceptions=True)
        assert [isinstance(result, ValueError) for result in results] == [payload == b"!no" for payload in payloads]
        assert len(await (await group.start(follower.name)).query()) == 5000
        assert "will stop" not in caplog.text


@in_loop
async def test_a_follower_that_differs_from_its_leader_serves_nothing_until_the_third_decides(tmp_path, caplog):
    async with Members(tmp_path) as group:
        leader, follower = await group.leader_and_follower()
        await group.stop(third := next(name for name in "abc" if name not in (leader.name, follower.name)))
        follower.machine.fails.add(b"x")
        await leader.propose(b"x")
        for call in (follower.query(timeout=A_WHILE_S), follower.snapshot()):
            with pytest.raises(Timeout):
                await call
        assert await leader.propose(b"y") == 2 and await leader.query() == ["x", "y"]
        assert f"succeeded on {leader.name}, but raised KeyError on {follower.name}" in caplog.text
        await group.start(third)
        await group.stopped(follower)
        assert await leader.query() == ["x", "y"]


@in_loop
async def test_a_member_alone_replays_its_errors_and_can_snapshot_its_successes(tmp_path):
    async with Members(tmp_path) as group:
        leader = await group.leader()
        await asyncio.gather(leader.propose(b"1"), leader.propose(b"!no"), leader.propose(b"2"), return_exceptions=True)
        await group.level()
    alone = await group.start("a")
    await until(lambda: group.values("a") == ["1", "2"])
    await asyncio.gather(group.start("b"), group.start("c"))
    leader = await group.leader()
    await leader.propose(b"3")
    await asyncio.gather(*[group.stop(name) for name in "abc" if name != leader.name])
    assert (await leader.snapshot()).index == leader.status().applied_index and alone.failure is None
    await group.stop(leader.name)


@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@in_loop
async def test_members_that_have_restarted_still_know_the_outcomes_that_a_late_one_needs(tmp_path, kind):
    async with Members(tmp_path, kind=kind) as group:
        leader, late = await group.leader_and_follower()
        await group.stop(late.name)
        await asyncio.gather(leader.propose(b"!no"), leader.propose(b"x"), return_exceptions=True)
        await group.level()
        for name in list(group.replicas):
            await group.replicas[name].snapshot()
            await group.stop(name)
            await group.start(name)
        (machine := group.machine(late.name)).fails.add(b"x")
        assert "operation 3 raised KeyError" in await group.healed(await group.start(late.name, sm=machine))


@in_loop
async def test_a_state_on_disk_stops_at_its_error_so_that_a_restart_repeats_the_operation(tmp_path):
    async with Members(tmp_path, kind=OddOnDisk) as group:
        leader, follower = await group.leader_and_follower()
        follower.machine.fails.add(b"2")
        await leader.propose_many([b"1", b"2", b"3"])
        await group.stopped(follower)
        assert follower.machine.payloads() == [b"1"]
        await group.stop(follower.name)
        assert await (await group.start(follower.name)).query() == 3


@in_loop
async def test_a_state_on_disk_that_has_diverged_is_refused_until_it_is_deleted(tmp_path):
    async with Members(tmp_path, kind=OddOnDisk) as group:
        leader, follower = await group.leader_and_follower()
        follower.machine.accepts.add(b"!no")
        await asyncio.gather(leader.propose(b"!no"), leader.propose(b"x"), return_exceptions=True)
        await group.stopped(follower)
        await group.stop(name := follower.name)
        with pytest.raises(StateDiverged, match=r"since operation 2.*delete this member's directory"):
            await group.start(name)
        follower.machine.close(), group.replicas[name].machine.close()
        shutil.rmtree(tmp_path / name)
        (tmp_path / f"{name}.db").unlink()
        assert await (await group.start(name)).query(timeout=60) == 1


@in_loop
async def test_a_crash_after_an_error_that_has_stored_its_index_is_no_divergence(tmp_path):
    class Recording(OnSqlite):
        def apply(self, op):
            super().apply(op)
            raise KeyError(op.payload)

    async with Members(tmp_path, kind=Recording) as group:
        leader, follower = await group.leader_and_follower()
        await group.level()
        before = (path := tmp_path / follower.name / "outcomes" / follower.tablet_id).read_bytes()
        await asyncio.gather(leader.propose(b"x"), return_exceptions=True)
        await group.level()
        await group.stop(follower.name)
        path.write_bytes(before)
        assert await (await group.start(follower.name)).query() == 1


@in_loop
async def test_a_member_that_had_diverged_in_memory_accepts_a_leaders_snapshot(tmp_path):
    async with Members(tmp_path, segment_size="16KiB", cache_size="4KiB") as group:
        leader, follower = await group.leader_and_follower()
        follower.machine.fails.add(b"x")
        await leader.propose(b"x")
        await group.stopped(follower)
        await group.stop(follower.name)
        for _ in range(12):
            await leader.propose(random.randbytes(5000).hex().encode())
            await leader.snapshot()
        restarted = await group.start(follower.name)
        assert len(await restarted.query()) == 13 and restarted.status().snapshot_index


@in_loop
async def test_an_initial_member_whose_database_differs_from_the_others_is_refused(tmp_path):
    group = Members(tmp_path, kind=Hashed)
    group.machine("b").db.execute("insert into ops values (null, 0, ?)", [b"from before"])
    async with group:
        failure = await group.stopped(group.replicas["b"])
        assert "found a state with the hash" in str(failure) and "start its member alone" in str(failure)


@pytest.mark.parametrize("kind", [OddOnDisk, Hashed])
@in_loop
async def test_a_new_member_gets_what_the_database_had_before_the_group(tmp_path, kind):
    group = Members(tmp_path, "ab", kind=kind)
    group.machine("a").db.execute("insert into ops values (null, 0, ?)", [b"from before"])
    first = await group.start("a", peers={"a": group.peers["a"]})
    await (await group.leader()).propose(b"x")
    second = await group.start("b", join=True)
    await first.change_config(add={"b": group.peers["b"]})
    assert await second.query() == 2 and second.machine.payloads() == [b"from before", b"x"]
    await group.__aexit__()


@in_loop
async def test_a_member_without_the_service_abstains_and_the_others_still_compare(tmp_path):
    async def no_such_method(*_):
        raise NoSuchMethod("no such service", code=RpcCode.ERROR_NO_SUCH_SERVICE)

    async with Members(tmp_path, wire=True) as group:
        leader, old = await group.leader_and_follower()
        third = next(replica for replica in group.replicas.values() if replica not in (leader, old))
        old._transport.endpoint.registry.remove(old._service._methods.compare.service)
        old._comparison.ask = no_such_method
        await group.stop(third.name)
        with pytest.raises(ValueError, match="no"):
            await leader.propose(b"!no")
        assert await leader.query() == []
        await leader.propose(b"x")
        (machine := Odd()).fails.add(b"x")
        assert "raised KeyError" in await group.healed(await group.start(third.name, sm=machine))


# -- versions ----------------------------------------------------------------------------------------------------------
class Versioned(Register):
    code_version = 1

    def version_needed(self, payload):
        return int(payload)


class Upgraded(Versioned):
    code_version = 2


@in_loop
async def test_an_operation_is_refused_until_every_voter_has_its_version(tmp_path):
    async with Members(tmp_path, kind=Versioned, wire=True) as group, consensus.connect(group.peers) as client:
        for name in "abc":
            leader = await group.leader()
            with pytest.raises(RequestDenied, match=f"needs code version 2, but {name} has 1") as refused:
                leader.submit_many([b"1", b"2"])
            assert refused.value.reason == "OLD_VERSION"
            results = await asyncio.gather(*map(client.apropose, [b"2", b"1", b"x", b"1"]), return_exceptions=True)
            assert list(map(type, results)) == [RequestDenied, int, InvalidArgument, int]
            await group.stop(name)
            await (await group.start(name, sm=Upgraded())).ready()
        assert await client.apropose(b"2") == 7
        await asyncio.gather(*map(group.stop, "abc"))
        await asyncio.gather(group.start("a", sm=Upgraded()), group.start("b", sm=Upgraded()))
        assert await client.apropose(b"2") == 8, "the version of a member that is down is remembered"


def test_a_version_must_be_a_number_only_if_it_is_used(tmp_path):
    Group(tmp_path).make("a", sm=type("Own", (Register,), {"code_version": "1.2"})())
    with pytest.raises(TypeError, match="code_version"):
        Group(tmp_path).make("a", sm=type("Wrong", (Versioned,), {"code_version": "1.2"})())


# -- the parts ---------------------------------------------------------------------------------------------------------
def test_an_error_of_the_machine_counts_as_the_cause_of_another_but_not_as_its_context():
    error = ValueError("the quota is exceeded")
    error.__context__ = OSError(errno.ENOSPC, "full")
    assert is_deterministic(error)
    error.__cause__ = error.__context__
    assert not is_deterministic(error)
    assert is_deterministic(BlockingIOError(errno.EWOULDBLOCK, "held"))


def test_the_error_in_whose_handler_the_loop_runs_is_no_context_of_apply(tmp_path):
    async def run():
        async with Group(tmp_path, "a") as group:
            with pytest.raises(ValueError, match="no"):
                await (await group.leader()).propose(b"!no")

    try:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "the first attempt")
    except ConnectionRefusedError:
        asyncio.run(run())


@pytest.mark.parametrize(("votes", "silent_count", "winner"), [
    ("AA", 1, "A"), ("A", 1, None), ("AB", 1, None), ("ABB", 0, "B"), ("AB", 0, "A"), (["A", SUCCESS], 0, SUCCESS),
    ("AAB", 2, None), ("AAAB", 1, "A"), ("", 0, None)])
def test_the_winner_is_what_the_silent_voters_cannot_change(votes, silent_count, winner):
    assert winner_of(votes, silent_count) == winner


def test_the_first_difference_is_that_of_a_comparison_one_by_one():
    rng = random.Random(1)
    for _ in range(500):
        one, other = (Outcomes(rng.randint(1, 8), 0) for _ in range(2))
        for outcomes in one, other:
            for index in sorted(rng.sample(range(outcomes.first, 16), rng.randint(0, 2))):
                outcomes.add(index, error_outcome(KeyError(), rng.choice("AB")))
            outcomes.last = rng.randint(outcomes.last, 16)
        first = rng.randint(0, 8)
        known = range(max(first, one.first, other.first), min(one.last, other.last) + 1)
        assert one.first_difference(other, first) == next((at for at in known if one.at(at) != other.at(at)), None)


def test_stored_outcomes_vouch_only_for_operations_that_this_release_has_applied():
    known = Outcomes(1, 10, [4, 10], ["A", "B"])
    assert Stored(known, is_open=True).outcomes_until(5, 20) == Outcomes(1, 20, [4, 10, 20], ["A", "B", UNKNOWN])
    assert Stored(known).outcomes_until(5, 9) == Outcomes(1, 9, [4], ["A"])
    assert Stored(known).outcomes_until(5, 20) == Outcomes(21, 20), "an earlier release has run since the close"
    assert Stored(known, is_open=True).outcomes_until(15, 15) == Outcomes(16, 15), "a leader has sent a snapshot"


JUNK = [None, True, -1, 1 << 70, 1e400, "x", [], {}, [1], [[1, 2]], {"a": "b"}, [1, 2, [3], []], [1, 2, ["x"], ["y"]]]


def test_a_malformed_file_of_outcomes_is_reported_as_corrupt(tmp_path):
    fields = Stored([1, 2, [2], ["A"]])._asdict()
    for text in ["", "[]", *(json.dumps({**fields, name: value}) for name in fields for value in JUNK)]:
        (tmp_path / "file").write_text(text)
        try:
            assert isinstance(read_stored(str(tmp_path / "file")).outcomes_until(0, 5), Outcomes)
        except CorruptionError as error:
            assert "delete this file" in str(error)


def test_a_changed_digit_in_the_file_of_outcomes_is_noticed(tmp_path):
    path, stored = tmp_path / "file", Stored(Outcomes(1, 9, [4], [error_outcome(KeyError(), "x")]), 9)
    write_stored(str(path), stored, Disk())
    assert read_stored(str(path)) == stored
    path.write_text(path.read_text().replace("[4]", "[5]"))
    with pytest.raises(CorruptionError, match="checksum"):
        read_stored(str(path))


@in_loop
async def test_a_malformed_request_is_refused_and_stops_nothing(tmp_path):
    async with Members(tmp_path) as group:
        leader = await group.leader()
        request = ["x", 0, {}, [1, 1, False]]
        for at in range(len(request)):
            for value in [*JUNK, *([junk, junk, junk] for junk in JUNK)]:
                try:
                    await leader._comparison.respond(json.dumps([*request[:at], value, *request[at + 1:]]).encode())
                except BadFrame:
                    continue
        assert await leader.propose(b"x") == 1 and await leader.query() == ["x"]


@pytest.mark.parametrize("read", [lambda it: it.ready(), lambda it: it.query(),
                                  lambda it: it.read_barrier(on_follower=True)], ids=["ready", "query", "barrier"])
@in_loop
async def test_a_followers_read_begins_again_if_a_snapshot_replaces_the_state_that_it_waits_for(tmp_path, read):
    async def interrupted(index, deadline_s):
        if vars(follower).pop("_agreed", None) is None:
            return await follower._agreed(index, deadline_s)
        raise follower._member.not_leader()     # as _agreed() does while the snapshot is installed

    async with Members(tmp_path) as group:
        leader, follower = await group.leader_and_follower()
        await leader.propose(b"1")
        follower._agreed = interrupted
        await read(follower)
        assert "_agreed" not in vars(follower) and follower.machine.values == ["1"]
