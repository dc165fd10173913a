"""The fast path on real sockets and logs: that it is taken. tests/sim compares what it does with the core."""
import asyncio
import errno
import itertools
import math
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import uvloop
from support.replicas import tablet_group
from support.replicas.replica_group import TIMING, Group, Register
from support.replicas.replica_process import free_addresses
from support.tablet.write_requests import inserts
from support.waiting import TEST_S, WAIT_S, Seldom, in_loop, until, until_result

import consensus
import kudu_storage
from consensus.raft.inputs import Quiesce
from consensus.raft.messages import RunElection, UpdateRequest
from consensus.replica.snapshots import SpoolFile
from consensus.transport import Endpoint
from consensus.transport.snapshot_transfer import CopyingTransport
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import LogPoisoned, ReplicaClosed, Timeout

PACKAGES = (*(str(Path(package.__file__).parent) for package in (consensus, kudu_storage)), "<string>")
# No member stands for election because this machine is busy.
PATIENT = replace(TIMING, heartbeat_us=500_000, election_timeout_us=30_000_000, backoff_us_max=30_000_000)


async def python_of(write) -> set[tuple[str, str]]:
    """The packages' functions that the interpreter runs in this thread meanwhile."""
    ran = set()
    sys.setprofile(lambda frame, event, _: ran.add(frame.f_code) if event == "call" else None)
    try:
        await write()
    finally:
        sys.setprofile(None)
    return {(code.co_filename, code.co_name) for code in ran if code.co_filename.startswith(PACKAGES)}


async def elect_a(group: Group) -> consensus.RaftReplica:
    """Right after the last member has started: until then a new group elects no leader."""
    leader, seldom = group.replicas["a"], Seldom()
    for name in group.replicas.keys() - {"a"}:
        group.replicas[name]._member.driver.feed(Quiesce(True))
    await until(lambda: leader.is_leader or (seldom.is_due() and leader._member.driver.feed(RunElection())))
    return leader


@pytest.mark.parametrize("durability", ["fsync", "os"])
@in_loop
async def test_a_steady_group_runs_no_python_except_apply_even_with_a_member_down(tmp_path, durability):
    async with Group(tmp_path, wire=True, timing=PATIENT, durability=durability) as group:
        leader = await elect_a(group)
        for name in "bc":
            # A write that meets a heartbeat, or opens a fast path, runs some.
            await until_result(lambda: python_of(lambda: leader.submit(b"x", WAIT_S)), lambda ran: not ran)
            await group.level()
            assert group.values(name) == group.values(leader.name)
            await group.stop(name)


@in_loop
async def test_more_batches_than_the_fast_path_holds_go_to_the_core_in_their_order(tmp_path):
    disk = RecordingDisk()
    async with Group(tmp_path, "a", wire=True, timing=PATIENT, disk=disk) as group:
        leader, waiting = await group.leader(), []
        disk.hold("sync")
        try:
            for number in range(100):
                waiting.append(leader.submit(b"%d" % number, None))
                await asyncio.sleep(0)
            assert leader._member.raft.fast_path.steps >= 63
            assert leader.status().last.index == leader.status().commit_index + 100
        finally:
            disk.release()
        assert await asyncio.gather(*waiting) == list(range(1, 101))


@in_loop
async def test_each_replica_of_a_tablet_takes_the_fast_path(tmp_path):
    async with tablet_group.group(tmp_path) as nodes:
        keys, cores = itertools.count(), [node.tablet.member.raft for node in nodes]
        await until_result(lambda: nodes[0].write(inserts((next(keys), "x"))),
                           lambda _: all(core.fast_path and core.fast_path.steps > 20 for core in cores))
        rows = [(key, "x") for key in range(next(keys))]
        await until(lambda: all(node.rows() == rows for node in nodes))


@in_loop
async def test_writing_back_fast_path_state_runs_no_python(tmp_path):
    """A thread that reads `replica.leader` writes them into the core. Python in there would let the loop step on."""
    disk = RecordingDisk()

    async def show():
        follower.raft.fast_path.write_back()
        leader._member.raft.fast_path.write_back()

    async with Group(tmp_path, "ab", wire=True, timing=PATIENT, peers=free_addresses("abc")) as group:
        follower = (await group.start("c", disk=disk))._member
        leader = await elect_a(group)
        await until_result(lambda: leader.submit(b"x", WAIT_S),
                           lambda _: follower.raft.fast_path and follower.raft.fast_path.steps)
        await group.level()
        logged_bytes = follower.marks.total_bytes
        disk.hold("sync")
        try:
            await leader.submit(b"its answer is owed", WAIT_S)
            await until(lambda: follower.marks.total_bytes > logged_bytes)
            assert not await python_of(show)
        finally:
            disk.release()
        assert follower.raft.state.waiting


@pytest.mark.parametrize("endless", [math.inf, sys.maxsize, 10**30])
@in_loop
async def test_timing_limits_may_be_infinite(tmp_path, endless):
    timing = replace(PATIENT, commit_delay_us=endless, requests_in_flight_max=endless, bytes_in_flight_max=endless,
                     election_timeout_us=min(endless, 10**30))
    async with Group(tmp_path, "a", wire=True, timing=timing) as group:
        leader = await group.leader()
        assert await leader.propose(b"x", WAIT_S) == 1
        assert leader._member.raft.fast_path.steps


@in_loop
async def test_a_subclass_of_the_transport_sees_each_operation_that_is_sent(tmp_path):
    seen = set()

    class Watching(CopyingTransport):
        def send(self, to, message):
            if type(message) is UpdateRequest:
                seen.update(run.last for run in message.runs)
            super().send(to, message)

    peers = free_addresses("ab")
    async with Group(tmp_path, "b", wire=True, timing=PATIENT, peers=peers) as group:
        transport = Watching(Endpoint("a", peers["a"], peers=peers), group.replicas["b"].tablet_id, None,
                             SpoolFile(str(tmp_path / "spool"), RecordingDisk()))
        group.replicas["a"] = consensus.RaftReplica(tmp_path / "a", me="a", peers=peers, sm=Register(), timing=PATIENT,
                                                    transport=transport)
        await group.replicas["a"].start()
        leader = await elect_a(group)
        for _ in range(5):
            await leader.propose(b"x", WAIT_S)
        assert seen >= set(leader.machine.applied)


@pytest.mark.parametrize("express_lane", [True, False])
@in_loop
async def test_a_proposal_fails_when_the_log_has_failed(tmp_path, express_lane):
    disk = RecordingDisk()
    async with Group(tmp_path, "a", wire=True, timing=replace(PATIENT, express_lane=express_lane), disk=disk) as group:
        leader = await group.leader()
        waiting = leader.submit(b"x", None)
        disk.fail("sync", 1, errno.EIO, onwards=True)
        with pytest.raises(LogPoisoned):      # the log knows before the loop does
            leader._log.append(b"y").wait()
        await until(lambda: leader.failure)
        assert isinstance(waiting.exception(), ReplicaClosed)


@pytest.mark.real_time
@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_a_group_runs_on_uvloop_through_the_loss_of_its_leader(tmp_path, durability):
    async def main():
        async with Group(tmp_path, wire=True, timing=PATIENT, durability=durability) as group:
            leader = await elect_a(group)
            await until_result(lambda: python_of(lambda: leader.submit(b"x", WAIT_S)), lambda ran: not ran)
            count = await leader.propose(b"last", timeout=WAIT_S)
            await group.level()
            await group.stop("a")
            successor, seldom = group.replicas["b"], Seldom()
            driver = successor._member.driver
            driver.feed(Quiesce(False))
            await until(lambda: successor.is_leader or (seldom.is_due() and driver.feed(RunElection())))
            assert await successor.propose(b"next", timeout=WAIT_S) == count + 1
            await group.stop("c")
            with pytest.raises(Timeout):
                await successor.propose(b"alone", timeout=0.02)

    uvloop.run(asyncio.wait_for(main(), TEST_S))
