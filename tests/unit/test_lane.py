"""The express lane on real sockets and logs: that it is taken. tests/sim compares what it does with the core."""
from __future__ import annotations

import asyncio
import itertools
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import tablet_group
from replica_group import TIMING, Group
from waiting import WAIT_S, Seldom, in_loop, until, until_answer
from write_requests import inserts

import consensus
import kudu_storage
from consensus.raft.inputs import Quiesce
from consensus.raft.messages import RunElection
from kudu_storage._native.base.disk import RecordingDisk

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


@pytest.mark.parametrize("durability", ["fsync", "os"])
@in_loop
async def test_a_steady_group_runs_no_python_but_apply_also_with_a_member_down(tmp_path, durability):
    async with Group(tmp_path, wire=True, timing=PATIENT, durability=durability) as group:
        leader, seldom = group.replicas["a"], Seldom()
        for name in "bc":
            group.replicas[name]._member.driver.feed(Quiesce(True))
        await until(lambda: leader.is_leader or (seldom.is_due() and leader._member.driver.feed(RunElection())))
        for name in "bc":
            # A write that meets a heartbeat, or opens a lane, runs some.
            await until_answer(lambda: python_of(lambda: leader.submit(b"x", WAIT_S)), lambda ran: not ran)
            await group.level()
            assert group.values(name) == group.values(leader.name)
            await group.stop(name)


@in_loop
async def test_more_batches_than_the_lane_holds_go_to_the_core_in_their_order(tmp_path):
    disk = RecordingDisk()
    async with Group(tmp_path, "a", wire=True, timing=PATIENT, disk=disk) as group:
        leader, waiting = await group.leader(), []
        disk.hold("sync")
        try:
            for number in range(100):
                waiting.append(leader.submit(b"%d" % number, None))
                await asyncio.sleep(0)
            assert leader._member.raft.lane.steps >= 63
            assert leader.status().last.index == leader.status().commit_index + 100
        finally:
            disk.release()
        assert await asyncio.gather(*waiting) == list(range(1, 101))


@in_loop
async def test_each_replica_of_a_tablet_takes_the_lane(tmp_path):
    async with tablet_group.group(tmp_path) as nodes:
        keys, cores = itertools.count(), [node.tablet.member.raft for node in nodes]
        await until_answer(lambda: nodes[0].write(inserts((next(keys), "x"))),
                           lambda _: all(core.lane and core.lane.steps > 20 for core in cores))
        rows = [(key, "x") for key in range(next(keys))]
        await until(lambda: all(node.rows() == rows for node in nodes))
