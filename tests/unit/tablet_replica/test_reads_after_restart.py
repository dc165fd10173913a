"""No restart or election moves a read backwards or changes a snapshot that was served."""
import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from support.replicas.tablet_group import SERVICE, Node, group, level
from support.servers.tablet_calls import COLUMNS, Caller, code, tablet_id
from support.tablet.write_requests import TABLET, inserts
from support.waiting import WAIT_S, in_loop, until, until_result

from kudu_servers.base import clock_bound
from kudu_servers.base.clock_bound import ClockBound
from kudu_servers.tablet_replica import read_gate
from kudu_servers.tserver.scans.new_scan import READ_AT_SNAPSHOT, READ_LATEST, READ_YOUR_WRITES
from kudu_servers.tserver.scans.options import ScanOptions
from kudu_servers.tserver.scans.service import ScanService
from kudu_servers.tserver.server import TabletServer
from kudu_servers.tserver.services import write_handler
from kudu_storage._native.base import HybridClock, system_us
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.protos import message_class
from kudu_storage.rpc import CallOptions, Proxy
from kudu_storage.rpc.services import Service

pytestmark = pytest.mark.simulated

SECOND = from_micros(1_000_000)
REFUSED = "TABLET_NOT_RUNNING"
KEY = {"name": "k", "type": "INT64", "is_key": True}


async def count(node: Node, mode: int = READ_LATEST, *, waits: bool = True, key: int | None = None) -> int | str:
    """The number of rows that a scan finds, or its error code."""
    scans = ScanService(lambda _: node.tablet, node.shared.clock,
                        ScanOptions(scanner_max_wait_ms=int(WAIT_S * 1000) if waits else 0))
    node.endpoint.registry.remove(SERVICE)
    node.endpoint.registry.add(Service(SERVICE, {"Write": write_handler(node._running), **scans.handlers()}))
    predicates = [] if key is None else [{"column": "k", "equality": {"value": key.to_bytes(8, "little")}}]
    request = message_class("kudu.tserver.ScanRequestPB")(new_scan_request={
        "tablet_id": TABLET.encode(), "projected_columns": [KEY], "read_mode": mode, "column_predicates": predicates})
    try:
        response = (await Proxy(node.channel, SERVICE).call("Scan", request, CallOptions(timeout_s=WAIT_S))).message
    finally:
        await scans.close()
    return code(response) or response.data.num_rows


async def restart(*nodes: Node) -> None:
    for node in nodes:
        await node.tablet.close()
    for node in nodes:
        await node.open()


@pytest.fixture
def no_wait_for_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """As when the time is over for which a restarted replica waits to catch up."""
    monkeypatch.setattr(read_gate, "_CATCH_UP_ELECTION_TIMEOUTS", 0)


# -- replicas ----------------------------------------------------------------------------------------------------------
@in_loop
async def test_a_write_whose_commit_was_lost_is_awaited(tmp_path: Path, no_wait_for_a_leader: None) -> None:
    async with group(tmp_path, 2) as (a, b):
        await a.write(inserts((1, "one")))
        a.tablet.store.applier._commit = lambda _: None
        await a.write(inserts((2, "two")))
        await restart(a, b)
        assert [await count(a, mode, waits=False) for mode in (READ_LATEST, READ_YOUR_WRITES)] == [REFUSED] * 2
        assert await count(a, waits=False, key=2) == REFUSED
        waiting = asyncio.create_task(count(a))
        await a.lead()
        assert await waiting == 2


@in_loop
async def test_pending_writes_that_are_replaced_are_not_awaited(tmp_path: Path) -> None:
    async with group(tmp_path) as (a, b, c):
        await a.write(inserts((1, "one")))
        await level(a, b, c)
        await asyncio.gather(b.tablet.close(), c.tablet.close())
        last = a.log.last.index
        doomed = [asyncio.create_task(a.write(inserts((key, "lost")))) for key in range(2, 6)]
        await until(lambda: a.log.last.index == last + len(doomed))
        await a.tablet.close()
        await asyncio.gather(*doomed, return_exceptions=True)
        await restart(b, c)
        await b.lead()
        await a.open()
        assert await count(a) == 1


@in_loop
async def test_a_replica_without_pending_writes_serves_them_all_without_a_leader(
        tmp_path: Path, no_wait_for_a_leader: None) -> None:
    async with group(tmp_path, 2) as (a, b):
        for key in range(3):
            await a.write(inserts((key, "row")))
        await restart(a, b)
        assert [await count(a, mode, waits=False) for mode in (READ_LATEST, READ_YOUR_WRITES)] == [3, 3]


@in_loop
async def test_a_former_leader_catches_up_with_the_writes_that_it_missed(tmp_path: Path) -> None:
    async with group(tmp_path) as (a, b, c):
        await a.tablet.close()
        await b.lead()
        await b.write(inserts((1, "missed")))
        await b.tablet.close()
        await a.open()
        assert await count(a, waits=False) == REFUSED
        await c.lead()
        assert await count(a) == 1


@in_loop
async def test_a_new_leader_first_applies_what_the_old_one_acknowledged(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with group(tmp_path) as (a, b, _):
        turns: list[Any] = []
        submit = b.shared.pool.submit
        b.tablet.store.applier.apply_short = lambda _: None
        monkeypatch.setattr(b.shared.pool, "submit", lambda *turn: turns.append(turn))
        written = await a.write(inserts((1, "acknowledged")))
        assert not written.HasField("error")
        await until(lambda: turns)
        await a.tablet.close()
        leading = asyncio.create_task(b.lead())
        await until(lambda: b.tablet.is_leader)
        try:
            assert await count(b, waits=False) == REFUSED
        finally:
            monkeypatch.undo()
            submit(*turns.pop())
        await leading
        assert await count(b) == 1


@in_loop
async def test_after_a_power_loss_a_replica_does_not_serve_without_a_leader(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, no_wait_for_a_leader: None) -> None:
    async with group(tmp_path, 2) as (a, b):
        log = a.log.path
        await asyncio.to_thread(a.log.flush)
        shutil.copytree(log, tmp_path / "on disk")
        await a.write(inserts((1, "served")))
        await asyncio.gather(a.tablet.close(), b.tablet.close())
        shutil.rmtree(log)
        shutil.copytree(tmp_path / "on disk", log)
        booted_us = system_us()
        monkeypatch.setattr(read_gate, "elapsed_us", lambda: system_us() - booted_us)
        for _ in range(2):      # the second restart finds a log that was closed
            await restart(a, b)
            assert await count(a, waits=False) == REFUSED
        await b.lead()
        assert await count(a) == 1
        await restart(a)
        assert not a.tablet.store.lost_tail.is_possible


@pytest.mark.parametrize("is_new_process", [False, True])
@in_loop
async def test_a_restarted_voter_sends_its_promised_timestamp_to_a_candidate(tmp_path: Path,
                                                                             is_new_process: bool) -> None:
    async with group(tmp_path, 2) as (a, b):
        await asyncio.gather(a.tablet.close(), b.tablet.close())
        promised = b.shared.clock.reading() + 9 * SECOND
        if is_new_process:
            b.shared.clock.keep_bound(promised, None)
        else:
            b.shared.clock.observe(promised)
        await restart(a, b)
        await a.lead()
        assert (await a.write(inserts((1, "one")))).timestamp > promised


# -- the server's clock ------------------------------------------------------------------------------------------------
@contextlib.asynccontextmanager
async def serving(root: Path) -> AsyncIterator[Caller]:
    async with TabletServer("--tserver_master_addrs=", "--rpc_bind_addresses=127.0.0.1:0", fs_wal_dir=root) as server:
        await server.ready()
        caller = Caller(server.address, server.uuid)
        try:
            yield caller
        finally:
            await caller.channel.close()


async def snapshot(server: Caller, **fields: int) -> Any:
    return await until_result(lambda: server.call("Checksum", call_seq_id=0, new_request={
        "tablet_id": tablet_id(1), "projected_columns": COLUMNS, "read_mode": READ_AT_SNAPSHOT, **fields}),
        lambda response: code(response) is None)


@in_loop
async def test_a_snapshot_ahead_of_the_machines_clock_stays_the_same_after_a_crash(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClockBound, "close", lambda _: None)
    async with serving(tmp_path) as server:
        await server.create(1)
        await server.write(1, range(3))
        served = await snapshot(server, propagated_timestamp=from_micros(system_us()) + 9 * SECOND)
    async with serving(tmp_path) as server:
        await server.write(1, range(3, 6))
        again = await snapshot(server, snap_timestamp=served.snap_timestamp)
    assert served.rows_checksummed == again.rows_checksummed == 3


def test_the_bound_of_a_clock_that_was_far_ahead_is_dropped(tmp_path: Path) -> None:
    timestamps = []
    for wall_s in 5000, 1000, 995:
        clock = HybridClock(lambda wall_s=wall_s: wall_s * 1_000_000)
        ClockBound(tmp_path, clock)
        timestamps.append(clock.timestamp())
    assert timestamps[1] == 1000 * SECOND and 1000 * SECOND < timestamps[2] < 1001 * SECOND


def test_the_clock_goes_on_while_its_bound_cannot_be_written(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    clock, root = HybridClock(lambda: 1), tmp_path / "missing"
    ClockBound(root, clock)
    for seconds in 1, 2:
        clock.observe(seconds * SECOND)
    assert caplog.text.count("cannot record the hybrid clock") == 1
    root.mkdir()
    clock.observe(3 * SECOND)
    restarted = HybridClock(lambda: 1)
    ClockBound(root, restarted)
    assert restarted.timestamp() > 3 * SECOND


@in_loop
async def test_a_server_waits_on_a_machine_that_has_just_started(tmp_path: Path,
                                                                 monkeypatch: pytest.MonkeyPatch) -> None:
    waits = []

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    with monkeypatch.context() as patch:
        patch.setattr(clock_bound, "elapsed_us", lambda: 4_000_000)
        patch.setattr(asyncio, "sleep", sleep)
        for _ in "first start", "restart":
            bound = ClockBound(tmp_path, clock := HybridClock())
            await bound.wait_after_boot()
            clock.timestamp()
    assert waits == [6]
