"""What a group has agreed on outlasts restarts and changes of code, and only members that really differ stop."""
import asyncio
import contextlib
import errno
import shutil

import pytest
from support.replicas.odd_members import Members, Odd, OddOnDisk, OddWithoutSnapshots
from support.replicas.replica_group import TIMING
from support.waiting import in_loop, until

from consensus import RaftReplica, RequestDenied, StateDiverged, Timeout, connect
from consensus.replica.capture import Capture
from consensus.replica.outcome_file import ERRORS_STORED_MAX
from kudu_storage.errors import BadChecksum, MemoryBackpressure, RpcError, TabletClosed
from kudu_storage.fs.files.checked_json import decode_checked

pytestmark = pytest.mark.simulated
A_WHILE_S = 10 * TIMING.heartbeat_us / 1e6      # of simulated time


def record_of(replica):
    return f"{replica.folder}/outcomes/{replica.tablet_id}"


async def crash(group, name):
    """Stop a member, and take back what it records when it closes."""
    path = record_of(group.replicas[name])
    shutil.copy(path, group.folder / f"{name}.record")
    await group.stop(name)
    shutil.copy(group.folder / f"{name}.record", path)


async def stop_and_forget(group, name):
    await group.stop(name)
    shutil.rmtree(group.folder / name / "outcomes")


async def reject(leader, payload=b"!no"):
    with pytest.raises((ValueError, KeyError)):
        await leader.propose(payload)


async def all_ready(group):
    await asyncio.gather(*[replica.ready(30) for replica in group.replicas.values()])


class Lenient(OddWithoutSnapshots):
    def __init__(self):
        super().__init__()
        self.accepts.add(b"!no")


# -- restarts ----------------------------------------------------------------------------------------------------------
@in_loop
async def test_an_agreed_error_beats_the_later_successes_of_a_majority(tmp_path):
    async with Members(tmp_path, kind=OddWithoutSnapshots) as group:
        await reject(await group.leader())
        await all_ready(group)
        await asyncio.gather(stop_and_forget(group, "b"), stop_and_forget(group, "c"))
        later = await asyncio.gather(group.start("b", sm=Lenient()), group.start("c", sm=Lenient()))
        await until(lambda: all(isinstance(replica.failure, StateDiverged) for replica in later))
        assert group.replicas["a"].failure is None


@in_loop
async def test_a_member_stops_if_a_majority_has_forgotten_an_outcome_and_agreed_on_another_without_it(tmp_path):
    async with Members(tmp_path, kind=OddWithoutSnapshots) as group:
        await reject(await group.leader())
        await all_ready(group)
        await asyncio.gather(group.stop("a"), stop_and_forget(group, "b"), stop_and_forget(group, "c"))
        await asyncio.gather(group.start("b", sm=Lenient()), group.start("c", sm=Lenient()))
        await all_ready(group)
        assert (await group.stopped(await group.start("a"))).index == 2


@pytest.mark.parametrize("names", ["a", "abc"])
@in_loop
async def test_members_that_all_crash_and_replay_differently_stop_until_their_code_is_back(tmp_path, names):
    async with Members(tmp_path, names) as group:
        await (await group.leader()).propose(b"x")
        await asyncio.sleep(A_WHILE_S)
        for _ in range(2):
            await asyncio.gather(*[crash(group, name) for name in names])
            for name in names:
                (machine := Odd()).fails.add(b"x")
                await group.start(name, sm=machine)
            await until(lambda: all("when the group agreed" in str(one.failure) for one in group.replicas.values()))
        await asyncio.gather(*map(group.stop, names))
        await asyncio.gather(*map(group.start, names))
        assert await group.replicas["a"].query() == ["x"]


@in_loop
async def test_outcomes_of_operations_that_the_log_has_lost_do_not_bind_their_successors(tmp_path):
    async with Members(tmp_path, "a", kind=OddWithoutSnapshots) as group:
        await reject(await group.leader())
        await group.stop("a")
        for directory in "wals", "consensus-meta":
            shutil.rmtree(tmp_path / "a" / directory)
        await group.start("a")
        await (await group.leader()).propose(b"x")
        assert await group.replicas["a"].query() == ["x"]


@in_loop
async def test_a_state_on_disk_that_crashes_right_after_its_lone_success_notices_that(tmp_path):
    async with Members(tmp_path, kind=OddOnDisk) as group:
        leader, follower = await group.leader_and_follower()
        await asyncio.sleep(A_WHILE_S)
        shutil.copy(record_of(follower), tmp_path / "before")
        follower.machine.accepts.add(b"!no")
        await reject(leader)
        await until(follower.machine.payloads)
        await group.stop(follower.name)
        shutil.copy(tmp_path / "before", record_of(follower))
        assert "changed the state on this member" in await group.healed(await group.start(follower.name))


@in_loop
async def test_a_state_on_disk_that_is_closed_within_apply_keeps_its_outcomes(tmp_path):
    class Slow(OddOnDisk):
        async def apply(self, op):
            super().apply(op)
            if op.payload == b"slow":
                await asyncio.sleep(A_WHILE_S)

    async with Members(tmp_path, kind=Slow) as group:
        leader, follower = await group.leader_and_follower()
        follower.machine.accepts.add(b"!no")
        proposing = asyncio.gather(leader.propose_many([b"!no", b"x", b"slow"]), return_exceptions=True)
        await until(lambda: b"slow" in follower.machine.payloads() or follower.failure)
        await group.stop(follower.name)
        await proposing
        with contextlib.suppress(StateDiverged):        # It may have noticed before it was closed.
            await group.healed(await group.start(follower.name))


@in_loop
async def test_a_state_on_disk_does_not_repeat_an_operation_that_the_group_has_rejected(tmp_path):
    async with Members(tmp_path, "a", kind=OddOnDisk) as group:
        await reject(await group.leader())
        for _ in range(2):
            await group.stop("a")
            (machine := group.machine("a")).accepts.add(b"!no")
            assert await (await group.start("a", sm=machine)).query() == 0


@in_loop
async def test_a_snapshot_carries_the_outcomes_that_a_late_member_needs(tmp_path):
    async with Members(tmp_path) as group:
        await reject(await group.leader())
        await all_ready(group)
        await asyncio.gather(*[stop_and_forget(group, name) for name in "abc"])
        shutil.rmtree(tmp_path / "c" / "snapshots")
        await group.start("b")
        await group.stopped(await group.start("c", sm=Lenient()))


@pytest.mark.parametrize("snapshots", [False, True])
@in_loop
async def test_an_agreed_success_stays_final_behind_more_errors_than_are_stored(tmp_path, monkeypatch, snapshots):
    async def reject_many():
        with pytest.raises(ValueError, match="busy"):
            await leader.propose_many([b"!busy"] * (ERRORS_STORED_MAX + 5))
        await all_ready(group)

    monkeypatch.setattr(Capture, "_replays_an_error", False)        # as after a crash before the next snapshot
    async with Members(tmp_path) as group:
        leader = await group.leader()
        if snapshots:
            await reject_many()
            await asyncio.gather(*[replica.snapshot() for replica in group.replicas.values()])
        await leader.propose(b"x")
        await reject_many()
        await asyncio.gather(*map(group.stop, "abc"))
        for name in "abc":
            (machine := Odd()).fails = set() if name == "a" else {b"x"}
            await group.start(name, sm=machine)
        for name in "bc":
            assert "agreed on another" in await group.healed(group.replicas[name])
        assert await group.replicas["b"].query() == ["x"]


# -- what is compared --------------------------------------------------------------------------------------------------
class Strict(Odd):
    def error_fingerprint(self, error):
        return type(error).__name__


@pytest.mark.parametrize(("kind", "own_kind", "stops"), [(Odd, Odd, False), (Odd, Strict, False), (Strict, Odd, False),
                                                         (Strict, Strict, True)])
@in_loop
async def test_another_class_of_error_is_a_divergence_only_between_fingerprints(tmp_path, kind, own_kind, stops):
    async with Members(tmp_path, kind=kind) as group:
        leader, follower = await group.leader_and_follower()
        await group.stop(follower.name)
        (machine := own_kind()).fails.add(b"!no")
        await (follower := await group.start(follower.name, sm=machine)).ready()
        await reject(leader)
        if stops:
            assert "raised KeyError with the fingerprint" in str(await group.stopped(follower))
        else:
            await all_ready(group)


def wrapping(kind):
    class Wrapping(kind):
        is_full, delay_s = False, 0

        async def apply(self, op):
            try:
                if self.is_full:
                    raise OSError(errno.ENOSPC, "full")
            except OSError:
                raise KeyError("cannot store it")       # noqa: B904
            await asyncio.sleep(self.delay_s)       # of simulated time, in which the errors reach each other
            return super().apply(op)

    return Wrapping


def fill_disks(replicas):
    for replica in replicas:
        replica.machine.is_full = True
    return replicas


@pytest.mark.parametrize(("names", "delay_s"), [("abc", 0), ("abc", 0.1), ("abc", 4), ("abcde", 0.1)])
@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@in_loop
async def test_full_disks_of_a_majority_do_not_undo_what_the_leader_has_acknowledged(tmp_path, kind, names, delay_s):
    async with Members(tmp_path, names, kind=wrapping(kind)) as group:
        leader = await group.leader()
        leader.machine.delay_s = delay_s
        full = fill_disks([replica for replica in group.replicas.values() if replica is not leader][:3])
        assert await leader.propose(b"x") == 1
        await until(lambda: all("then start this member again" in str(replica.failure) for replica in full))
        for replica in full:
            await group.stop(replica.name)
            await group.start(replica.name)
        leader.machine.delay_s = 0
        assert await (await group.leader()).propose(b"y") == 2
        await all_ready(group)


@pytest.mark.parametrize("error", [BadChecksum, MemoryBackpressure, TabletClosed])
@in_loop
async def test_an_error_of_a_tablet_is_a_result_unless_the_leader_has_succeeded(tmp_path, error):
    class Failing(OddOnDisk):
        is_intact = False

        def apply(self, op):
            if not self.is_intact:
                raise error("of the tablet")
            return super().apply(op)

    async with Members(tmp_path, kind=Failing) as group:
        leader = await group.leader()
        with pytest.raises(error):
            await leader.propose(b"x")
        leader.machine.is_intact = True
        assert await leader.propose(b"y") == 1
        await until(lambda: leader.failure or all(one.failure for one in group.replicas.values() if one is not leader))
        assert leader.failure is None


@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@in_loop
async def test_disks_that_stay_full_do_not_undo_it_once_the_leader_is_gone(tmp_path, kind):
    async with Members(tmp_path, kind=(kind := wrapping(kind))) as group:
        leader = await group.leader()
        names = [one.name for one in fill_disks([one for one in group.replicas.values() if one is not leader])]
        assert await leader.propose(b"x") == 1
        for is_full in True, False:
            await until(lambda: any(group.replicas[name].failure for name in names))
            await asyncio.sleep(A_WHILE_S)
            await asyncio.gather(*map(group.stop, list(group.replicas)))
            kind.is_full = is_full
            await asyncio.gather(*map(group.start, names))
        assert await (await group.leader()).propose(b"y") == 2


@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@in_loop
async def test_a_quota_outvotes_a_follower_that_lacks_it_and_needs_no_voter_that_is_down(tmp_path, kind):
    async with Members(tmp_path, kind=wrapping(kind)) as group:
        leader = await group.leader()
        odd, other = [replica for replica in group.replicas.values() if replica is not leader]
        fill_disks([leader, other])
        await reject(leader, b"over a quota")
        await until(lambda: isinstance(odd.failure, StateDiverged))
        await group.stop(odd.name)
        await reject(leader, b"over a quota")
        await all_ready(group)


@pytest.mark.parametrize("end", [crash, Members.stop])
@pytest.mark.parametrize("is_elected", [False, True])
@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@in_loop
async def test_a_quota_outvotes_a_follower_that_lacks_it_after_restarts_and_elections(tmp_path, kind, is_elected, end):
    async with Members(tmp_path, kind=(kind := wrapping(kind))) as group:
        leader = await group.leader()
        odd, third = [name for name in group.replicas if name != leader.name]
        await group.stop(third)
        kind.is_full, group.replicas[odd].machine.is_full = True, False
        with pytest.raises(Timeout):
            await leader.propose(b"over a quota", timeout=5)
        for name in leader.name, odd:
            await end(group, name)
            (machine := group.machine(name)).is_full = name != odd
            await group.start(name, sm=machine)
            await until(lambda: any(replica.is_leader for replica in group.replicas.values()))
        elected = next(replica for replica in group.replicas.values() if replica.is_leader)
        await elected.transfer_leadership(odd if is_elected else leader.name)
        await group.start(third)
        assert "but raised KeyError" in await group.healed(group.replicas[odd])
        assert not await group.replicas[odd].query()


@pytest.mark.parametrize("loses_record", [False, True])
@in_loop
async def test_a_former_leader_still_vouches_for_its_operations_after_a_restart(tmp_path, loses_record):
    async with Members(tmp_path, kind=(kind := wrapping(Odd))) as group:
        leader = await group.leader()
        others = [replica for replica in group.replicas.values() if replica is not leader]
        for replica in others:
            replica.machine.delay_s = 1000
        assert await leader.propose(b"x") == 1
        await leader.transfer_leadership(others[0].name)
        await (stop_and_forget if loses_record else crash)(group, leader.name)
        await asyncio.gather(*[group.stop(replica.name) for replica in others])
        await group.start(leader.name)
        kind.is_full, group.replicas[leader.name].machine.is_full = True, False
        full = [await group.start(replica.name) for replica in others]
        await until(lambda: all("then start this member again" in str(replica.failure) for replica in full))


async def retry_at_a_new_leader(group, client, *, is_held=False):
    """Return the new leader, which alone has applied a client's operation, and that client's pending call."""
    leader = await group.leader()
    quick, slow = [replica for replica in group.replicas.values() if replica is not leader]
    if is_held:
        quick._submit_requests = lambda *arguments: None
    leader.machine.delay_s = slow.machine.delay_s = 1000
    proposal = asyncio.ensure_future(client.apropose(b"x", timeout=100))
    await until(lambda: quick.machine.values)
    await leader.transfer_leadership(quick.name)
    await crash(group, leader.name)
    return quick, proposal


@in_loop
async def test_a_retry_at_a_new_leader_does_not_wait_for_slow_followers(tmp_path):
    async with Members(tmp_path, kind=wrapping(Odd), wire=True) as group, connect(group.peers) as client:
        quick, proposal = await retry_at_a_new_leader(group, client)
        assert await proposal == 1 and await quick.propose(b"y", timeout=4) == 2
        assert not any(replica.machine.values for replica in group.replicas.values() if replica is not quick)


@pytest.mark.parametrize("crashes", [False, True])
@in_loop
async def test_a_new_leader_vouches_for_the_operation_whose_retry_it_has_acknowledged(tmp_path, crashes):
    async with Members(tmp_path, kind=(kind := wrapping(Odd)), wire=True) as group, connect(group.peers) as client:
        quick, proposal = await retry_at_a_new_leader(group, client)
        assert await proposal == 1
        others = [name for name in group.peers if name != quick.name]
        for name in [quick.name] * crashes + [name for name in others if name in group.replicas]:
            await crash(group, name)
        if crashes:
            await group.start(quick.name)
        kind.is_full, group.replicas[quick.name].machine.is_full = True, False
        full = [await group.start(name) for name in others]
        await until(lambda: all("then start this member again" in str(replica.failure) for replica in full))


@in_loop
async def test_a_new_leader_does_not_acknowledge_a_retry_that_the_others_have_rejected_meanwhile(tmp_path):
    async def unreachable(*arguments):
        raise RpcError("the peer is unreachable")

    async with Members(tmp_path, kind=(kind := wrapping(Odd)), wire=True) as group, connect(group.peers) as client:
        quick, proposal = await retry_at_a_new_leader(group, client, is_held=True)
        applied, ask, quick._comparison.ask = quick._comparison._outcomes().last, quick._comparison.ask, unreachable
        kind.is_full, quick.machine.is_full = True, False
        for name in [name for name in group.peers if name != quick.name]:
            if name in group.replicas:
                await crash(group, name)
            await group.start(name)
        await until(lambda: sum(one._comparison.agreed_index >= applied for one in group.replicas.values()) == 2)
        assert quick.is_leader
        del quick._submit_requests
        await until(lambda: quick._comparison._owes_terms or quick._comparison._core.doubted_index or proposal.done())
        assert not (await asyncio.wait([proposal], timeout=5))[0]
        quick._comparison.ask = ask
        await group.stopped(quick)
        with pytest.raises(Exception, match="cannot store it"):
            await proposal


@in_loop
async def test_followers_that_have_read_ahead_do_not_outvote_an_acknowledged_retry(tmp_path):
    class Gated(wrapping(Odd)):
        async def apply(self, op):
            await self.permits.acquire()
            return await super().apply(op)

    async def respond_late(request):
        await asyncio.sleep(A_WHILE_S)
        return await respond(request)

    async with Members(tmp_path, kind=Gated, wire=True) as group, connect(group.peers) as client:
        leader, quick = await group.leader_and_follower()
        slow = [replica for replica in group.replicas.values() if replica is not quick]
        for replica in group.replicas.values():
            replica.machine.permits = asyncio.Semaphore(2 * (replica is quick))
        first = leader.submit(b"w", None)
        proposal = asyncio.ensure_future(client.apropose(b"x", timeout=100))
        await until(lambda: quick.machine.values == ["w", "x"])
        for replica in slow:
            replica.machine.permits.release()
        index = quick.status().applied_index
        await until(lambda: all((seen := one._comparison._core.peer(quick.name).report) and seen.outcomes.last >= index
                                for one in slow))
        await leader.transfer_leadership(quick.name)
        assert [await first, await proposal] == [1, 2]
        respond, quick._comparison.respond = quick._comparison.respond, respond_late
        for replica in fill_disks(slow):
            replica.machine.permits.release()
        await until(lambda: any(replica.failure for replica in group.replicas.values()))
        await until(lambda: quick.failure or all(replica.failure for replica in slow))
        assert quick.failure is None


class Seeded(Odd):
    def state_hash(self):
        return repr(self.values)


class Rehashed(Odd):
    def state_hash(self):
        return len(self.values)


@pytest.mark.parametrize("odd", "abc")
@in_loop
async def test_an_initial_member_in_memory_whose_hash_differs_stops_before_the_first_operation(tmp_path, odd):
    group = Members(tmp_path, kind=Seeded)
    (machine := Seeded()).values.append("from before")
    for name in "abc":
        await group.start(name, sm=machine if name == odd else None)
    await group.stopped(group.replicas[odd])
    await (await group.leader()).propose(b"x")
    await asyncio.gather(*map(group.stop, "abc"))
    for name in "abc":
        await group.start(name, sm=machine if name == odd else None)
    assert (await group.stopped(group.replicas[odd])).index == 1 and machine.values == ["from before"]
    await group.__aexit__()


@in_loop
async def test_a_late_member_in_memory_gets_the_groups_first_state(tmp_path):
    async with Members(tmp_path, kind=Seeded) as group:
        await (await group.leader()).propose(b"x")
        await group.stop("c")
        shutil.rmtree(tmp_path / "c")
        (machine := Seeded()).values.append("from before")
        assert await (await group.start("c", sm=machine)).query(timeout=60) == ["x"]


@in_loop
async def test_later_code_may_hash_a_state_in_memory_differently(tmp_path):
    async with Members(tmp_path, kind=Seeded) as group:
        await (await group.leader()).propose(b"x")
        await all_ready(group)
        for name in "ab":
            await group.stop(name)
            if name == "b":
                shutil.rmtree(tmp_path / name)
            assert await (await group.start(name, sm=Rehashed())).query(timeout=60) == ["x"]


@in_loop
async def test_the_file_keeps_its_form(tmp_path):
    async with Members(tmp_path, "ab", kind=Strict) as group:
        await reject(await group.leader())
        await all_ready(group)
        a = group.replicas["a"]
    stored = decode_checked((tmp_path / record_of(a)).read_bytes(), dict)
    assert not any(stored.pop("versions").values())
    assert stored == {"outcomes": [2, 2, [2], ["ValueError\t3200aae08de1"]], "agreed_index": 2, "is_open": False,
                      "diverged_index": 0}


# -- versions ----------------------------------------------------------------------------------------------------------
def versioned(version, kind=Odd):
    """Its operations are the versions that they need. Old code applies new ones without an error."""
    return type("Versioned", (kind,), {"code_version": version, "version_needed": lambda _, data: int(data[-1:])})


@pytest.mark.parametrize("kind", [Odd, OddOnDisk])
@pytest.mark.parametrize("states_version", [True, False])
@in_loop
async def test_no_majority_starts_with_old_code_once_a_new_operation_is_acknowledged(tmp_path, kind, states_version):
    async with Members(tmp_path, kind=versioned(2, kind)) as group:
        await (await group.leader()).propose(b"2")
        await asyncio.gather(*[crash(group, name) for name in "abc"])
        group.kind = versioned(1, kind) if states_version else kind
        started = await asyncio.gather(*map(group.start, "abc"), return_exceptions=True)
        assert sum(isinstance(one, StateDiverged) and "to 2, and start" in str(one) for one in started) >= 2
        await asyncio.gather(*map(group.stop, "abc"))
        group.kind = versioned(2, kind)
        await asyncio.gather(*map(group.start, "abc"))
        assert await (await group.leader()).propose(b"2") == 2


@pytest.mark.parametrize("old", [OddWithoutSnapshots, type("First", (OddWithoutSnapshots,), {"code_version": 1})],
                         ids=["unstated", "stated"])
@in_loop
async def test_old_operations_pass_an_upgrade_that_introduces_versions_and_its_rollback(tmp_path, old):
    async with Members(tmp_path, kind=old) as group:
        if old is OddWithoutSnapshots:
            await (await group.leader()).propose(b"1")
        await reject(await group.leader(), b"!9")
        for kind in versioned(2, OddWithoutSnapshots), old:
            for name in "abc":
                await all_ready(group)
                await group.stop(name)
                await (await group.start(name, sm=kind())).ready()
                await (await group.leader()).transfer_leadership(name)
                await (leader := await group.leader()).propose(b"1")
                if kind is not old and name != "c":
                    with pytest.raises(RequestDenied):
                        await leader.propose(b"2")
            await reject(leader, b"!2")
        await all_ready(group)


@pytest.mark.parametrize("first", [Odd, versioned(2)], ids=["unstated", "forgotten"])
@in_loop
async def test_a_version_that_was_first_met_in_a_replay_sets_its_floor_at_its_next_success(tmp_path, first):
    async with Members(tmp_path, "a", kind=first) as group:
        await (await group.leader()).propose(b"2")
        await (group.stop("a") if first is Odd else stop_and_forget(group, "a"))
        await group.start("a", sm=versioned(2)())
        await (await group.leader()).propose(b"2")
        await group.stop("a")
        with pytest.raises(StateDiverged, match="from code version 1 to 2"):
            await group.start("a", sm=versioned(1)())


@in_loop
async def test_version_1_sets_a_floor_after_a_replay_if_the_old_operations_have_version_0(tmp_path):
    async with Members(tmp_path, "a") as group:
        await (await group.leader()).propose_many([b"0", b"1"])
        await group.stop("a")
        await group.start("a", sm=versioned(1)())
        await (await group.leader()).propose(b"1")
        await group.stop("a")
        with pytest.raises(StateDiverged, match="from code version 0 to 1"):
            await group.start("a")


@in_loop
async def test_a_follower_that_applies_nothing_still_learns_of_a_version_before_it_is_acknowledged(tmp_path):
    async with Members(tmp_path, "ab", kind=versioned(2)) as group:
        leader, follower = await group.leader_and_follower()
        await leader.propose(b"1")
        follower.machine.apply = Stuck().apply
        assert await leader.propose_many([b"1", b"2"]) == [2, 3]
        await crash(group, follower.name)
        with pytest.raises(StateDiverged, match="from code version 1 to 2"):
            await group.start(follower.name, sm=versioned(1)())


@in_loop
async def test_a_voter_that_has_never_run_does_not_count_as_version_0(tmp_path):
    group = Members(tmp_path, kind=versioned(2))
    first, _ = await asyncio.gather(group.start("a"), group.start("b"))
    await first.unsafe_first_start(["c"])
    assert await (await group.leader()).propose(b"2") == 1
    await group.stopped(await group.start("c", sm=versioned(1)()))
    await group.__aexit__()


# -- learners ----------------------------------------------------------------------------------------------------------
class Stuck(Odd):
    async def apply(self, op):
        await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def one_of_two(directory):
    group = Members(directory, "ab", kind=versioned(2, OddWithoutSnapshots))
    leader = await group.start("a", peers={"a": group.peers["a"]})
    await (await group.leader()).propose(b"2")
    await reject(leader, b"!1")
    yield group, leader
    await group.__aexit__()


@pytest.mark.parametrize(("fault", "why"), [("old", "has code version 1"), ("stuck", "has not confirmed"),
                                            ("differs", "outcome")])
@in_loop
async def test_a_learner_is_promoted_only_once_it_has_applied_and_agreed(tmp_path, fault, why):
    async with one_of_two(tmp_path) as (group, leader):
        machine = versioned(1 if fault == "old" else 2, Stuck if fault == "stuck" else OddWithoutSnapshots)()
        machine.accepts = {b"!1"} if fault == "differs" else set()
        await group.start("b", sm=machine, join=True)
        await leader.change_config(add={"b": group.peers["b"]})
        await asyncio.sleep(5 * A_WHILE_S)
        assert await leader.propose(b"2") == 2 and leader.status().config.voters == ("a",)
        assert why in leader._comparison.why_not_promotable("b")
        await group.stop("b")
        await group.start("b", join=True)
        await until(lambda: leader.status().config.voters == ("a", "b"))


@in_loop
async def test_a_permanent_learner_is_promotable_while_it_responds(tmp_path):
    async with one_of_two(tmp_path) as (group, leader):
        await group.start("b", join=True)
        await leader.change_config(add={"b": group.peers["b"]}, learner=True)
        await until(lambda: leader._comparison.why_not_promotable("b") is None)
        await group.stop("b")
        await until(lambda: leader._comparison.why_not_promotable("b"))


class OwnTransport:
    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        return getattr(self._inner, name)


@pytest.mark.parametrize("own", ["a", "b", "ab"])
@in_loop
async def test_a_learner_is_promoted_if_a_users_transport_cannot_compare(tmp_path, own):
    def member(name, peers):
        transport = group.network.transport(name)
        return RaftReplica(tmp_path / name, me=name, peers=dict.fromkeys(peers, ""), sm=versioned(1)(), timing=TIMING,
                           join=name == "b", transport=OwnTransport(transport) if name in own else transport)

    group = Members(tmp_path)
    async with member("a", "a") as leader, member("b", "ab"):
        await leader.ready()
        await leader.propose(b"1")
        await leader.change_config(add={"b": ""})
        await until(lambda: leader.status().config.voters == ("a", "b"))
        assert await leader.propose(b"1") == 2
