"""A leader serves while a majority logs its operations, however slowly the followers apply them."""
import asyncio
import contextlib

import pytest
from support.replicas.odd_members import Members, Odd, OddOnDisk
from support.replicas.replica_group import TIMING
from support.waiting import in_loop, until

from consensus import Timeout, connect
from kudu_storage.errors import MemoryBackpressure

pytestmark = pytest.mark.simulated
SOON_S = 3 * TIMING.heartbeat_us / 1e6
A_WHILE_S = 3 * TIMING.election_timeout_us / 1e6
both_kinds = pytest.mark.parametrize("kind", [Odd, OddOnDisk])
REJECTIONS = ValueError, KeyError


@contextlib.asynccontextmanager
async def held_followers(group):
    """Yields the leader."""
    leader = await group.leader()
    async with contextlib.AsyncExitStack() as held:
        for replica in group.replicas.values():
            await replica.ready()
            if replica is not leader:
                await held.enter_async_context(replica._applier.still())
        yield leader


def count_of(state):
    return state if isinstance(state, int) else len(state)


@both_kinds
@in_loop
async def test_only_the_calls_that_have_raised_wait_for_the_followers(tmp_path, kind):
    async with Members(tmp_path, kind=kind) as group:
        async with held_followers(group) as leader:
            each = asyncio.get_running_loop().create_future()
            leader.submit_each_for(each, [b"!a", b"1", b"!b"], None)
            rejected = [leader.submit(b"!c", None), leader.submit_many([b"2", b"!d"], None)]
            for count in range(3, 20):
                rejected.append(leader.submit(b"!e", None))
                assert await leader.propose(b"x", SOON_S) == count == count_of(await leader.query(timeout=SOON_S))
                await leader.read_barrier(SOON_S)
            with pytest.raises(Timeout):
                await leader.propose(b"!f", A_WHILE_S)
            assert not any(call.done() for call in [each, *rejected])
        assert all(isinstance(error, REJECTIONS) for error in await asyncio.gather(*rejected, return_exceptions=True))
        assert [result if result == 1 else isinstance(result, REJECTIONS) for result in await each] == [True, 1, True]


@both_kinds
@in_loop
async def test_a_clients_error_waits_through_its_retries_and_delays_no_other_request(tmp_path, kind):
    async with Members(tmp_path, kind=kind, wire=True) as group, connect(group.peers) as client:
        await client.apropose(b"x")
        async with held_followers(group):
            rejected = asyncio.ensure_future(client.apropose(b"!no", 100))
            assert await client.apropose(b"y", A_WHILE_S) == 2 == count_of(await client.aquery(timeout=A_WHILE_S))
            assert not (await asyncio.wait([rejected], timeout=A_WHILE_S))[0]
        with pytest.raises(REJECTIONS):
            await rejected


@in_loop
async def test_an_error_that_the_leader_has_alone_reaches_no_caller(tmp_path):
    async with Members(tmp_path, wire=True) as group, connect(group.peers) as client:
        async with held_followers(group) as leader:
            leader.machine.fails = {b"x", b"y"}
            local, remote = leader.submit(b"x", None), asyncio.ensure_future(client.apropose(b"y", 100))
            await asyncio.sleep(A_WHILE_S)
        await group.stopped(leader)
        with pytest.raises(Timeout):
            await local
        assert await remote == 2


@both_kinds
@in_loop
async def test_while_the_followers_keep_up_nothing_is_built_on_the_leaders_own_error(tmp_path, kind):
    async with Members(tmp_path, kind=kind) as group:
        (leader := await group.leader()).machine.fails.add(b"x")
        results = await asyncio.gather(leader.submit(b"x"), leader.submit(b"y"), return_exceptions=True)
        assert list(map(type, results)) == [Timeout, Timeout]
        await group.stopped(leader)


@in_loop
async def test_a_leader_whose_error_a_voter_disputes_does_not_go_on(tmp_path):
    async with Members(tmp_path) as group:
        leader, down = await group.leader_and_follower()
        await group.stop(down.name)
        leader.machine.fails.add(b"x")
        for call in leader.propose(b"x", A_WHILE_S), leader.propose(b"y", A_WHILE_S), leader.query(timeout=A_WHILE_S):
            with pytest.raises(Timeout):
                await call


@in_loop
async def test_a_new_leader_serves_although_its_only_follower_applies_nothing(tmp_path):
    async with Members(tmp_path) as group:
        leader, successor = await group.leader_and_follower()
        slow = next(replica for replica in group.replicas.values() if replica not in (leader, successor))
        async with slow._applier.still():
            await leader.propose(b"x")
            await leader.transfer_leadership(successor.name)
            await group.stop(leader.name)
            await until(lambda: successor.is_leader)
            assert await successor.query(timeout=A_WHILE_S) == ["x"] and await successor.propose(b"y", SOON_S) == 2


@in_loop
async def test_a_leader_does_not_go_on_after_an_error_of_its_storage(tmp_path):
    def overloaded(op):
        raise MemoryBackpressure("of this member's tablet")

    async with Members(tmp_path) as group, held_followers(group) as leader:
        leader.machine.apply = overloaded
        for call in leader.propose(b"x", A_WHILE_S), leader.query(timeout=A_WHILE_S):
            with pytest.raises(Timeout):
                await call


@in_loop
async def test_a_leader_takes_snapshots_while_its_followers_stay_behind(tmp_path):
    class Slow(Odd):
        async def apply(self, op):
            await asyncio.sleep(0 if self is leader.machine else 0.5)
            return super().apply(op)

    async with Members(tmp_path, kind=Slow) as group:
        leader = await group.leader()
        rejected = asyncio.gather(*[leader.submit(b"!no", None) for _ in range(20)], return_exceptions=True)
        await leader.propose(b"x")
        assert (await leader.snapshot()).index == leader.status().last.index
        await rejected
