"""Scans that require the leader, or a read barrier, at the replicas of one tablet."""
import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.replicas.tablet_group import SERVICE, Node, group, level
from support.tablet.write_requests import TABLET, inserts
from support.waiting import WAIT_S, in_loop

from consensus.member.reads import Reads
from consensus.transport.codes import AppStatus, TabletError
from kudu_servers.tserver.scans.service import ScanService
from kudu_servers.tserver.services import write_handler
from kudu_storage.client.cluster.leader_search import REQUIRES_BARRIER, REQUIRES_LEADER
from kudu_storage.common.protos import pb
from kudu_storage.rpc import CallOptions, Proxy
from kudu_storage.rpc.services import Service

pytestmark = pytest.mark.simulated

FOLLOWS = (TabletError.NOT_THE_LEADER, AppStatus.ILLEGAL_STATE)
KNOWS_NO_LEADER = (TabletError.NOT_THE_LEADER, AppStatus.SERVICE_UNAVAILABLE)


@asynccontextmanager
async def lookups_at(node: Node) -> AsyncIterator[Callable[..., Awaitable[object]]]:
    """Yields a function that looks up key 1, and returns the number of rows, or the error's code and status."""
    async def look_up(requirement: bytes, timeout_s: float = WAIT_S) -> object:
        request = pb.ScanRequestPB(new_scan_request={
            "tablet_id": TABLET.encode(), "projected_columns": [{"name": "k", "type": "INT64"}],
            "column_predicates": [{"column": "k", "equality": {"value": (1).to_bytes(8, "little")}}]})
        request.new_scan_request.MergeFromString(requirement)
        response = (await Proxy(node.channel, SERVICE).call("Scan", request, CallOptions(timeout_s))).message
        return (response.error.code, response.error.status.code) if response.HasField("error") \
            else response.data.num_rows

    scans = ScanService(lambda _: node.tablet, node.shared.clock)
    node.endpoint.registry.remove(SERVICE)
    node.endpoint.registry.add(Service(SERVICE, {"Write": write_handler(node._running), **scans.handlers()}))
    try:
        yield look_up
    finally:
        await scans.close()


@in_loop
async def test_a_former_leader_refuses_only_the_scans_that_require_the_leader(tmp_path: Path) -> None:
    async with group(tmp_path) as (a, b, c), lookups_at(a) as look_up:
        await a.write(inserts((1, "one")))
        await level(a, b, c)
        assert [await look_up(one) for one in (REQUIRES_LEADER, REQUIRES_LEADER, REQUIRES_BARRIER, b"")] == [1] * 4
        await b.lead()
        await level(b, a, c)
        assert [await look_up(one) for one in (REQUIRES_LEADER, REQUIRES_BARRIER, b"")] == [FOLLOWS, FOLLOWS, 1]


@in_loop
async def test_a_linearizable_lookup_needs_a_majority(tmp_path: Path) -> None:
    async with group(tmp_path) as (a, b, c), lookups_at(a) as look_up:
        await a.write(inserts((1, "one")))
        await b.tablet.close()
        assert await look_up(REQUIRES_BARRIER) == 1
        await c.tablet.close()
        assert await look_up(REQUIRES_BARRIER, timeout_s=0.5) == KNOWS_NO_LEADER
        assert await look_up(b"") == 1


@in_loop
async def test_concurrent_lookups_share_barriers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes, ask = [], Reads._ask_core
    monkeypatch.setattr(Reads, "_ask_core", lambda self, reads: sizes.append(len(reads)) or ask(self, reads))
    async with group(tmp_path) as (a, _, _), lookups_at(a) as look_up:
        await a.write(inserts((1, "one")))
        assert await asyncio.gather(*(look_up(REQUIRES_BARRIER) for _ in range(100))) == [1] * 100
    assert sum(sizes) == 100 and len(sizes) <= 10


@in_loop
async def test_the_only_voter_needs_no_barrier(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with group(tmp_path, 1) as (a,), lookups_at(a) as look_up:
        await a.write(inserts((1, "one")))
        monkeypatch.setattr(Reads, "ask", None)
        assert [await look_up(REQUIRES_BARRIER) for _ in range(3)] == [1] * 3


@pytest.mark.parametrize("requirement", [REQUIRES_LEADER, REQUIRES_BARRIER], ids=["leader", "barrier"])
@in_loop
async def test_the_native_path_serves_lookups_that_require_the_leader(tmp_path: Path, requirement: bytes,
                                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    general, at_once = [], ScanService._scan_at_once
    monkeypatch.setattr(ScanService, "_scan_at_once", lambda *given: general.append(1) or at_once(*given))
    async with group(tmp_path) as (a, _, _), lookups_at(a) as look_up:
        await a.write(inserts((1, "one")))
        assert [await look_up(requirement) for _ in range(20)] == [1] * 20
    assert len(general) == 1        # which has opened the gate


@pytest.mark.parametrize("requirement", [REQUIRES_LEADER[:-1] + b"\3", b"\xaa\x7d\1\1"], ids=["value", "wire type"])
@in_loop
async def test_an_unknown_requirement_is_refused(tmp_path: Path, requirement: bytes) -> None:
    async with group(tmp_path, 1) as (a,), lookups_at(a) as look_up:
        assert await look_up(requirement) == (TabletError.INVALID_SCAN_SPEC, AppStatus.NOT_SUPPORTED)
