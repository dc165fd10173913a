"""What a tablet's leader offers to transactions, expiry and statistics (kudu_storage/tablet_service.proto).

Runs on the event loop.
"""
import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal, set_error
from kudu_servers.base.generic import printable
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tserver.authorization import TableAccess
from kudu_servers.tserver.reports import status_of
from kudu_storage._native.base import HybridClock
from kudu_storage.common.limits import KIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.services import Request, Service, parse_message
from kudu_storage.table.column_settings import version_column_id

SERVICE: Final = "kudu_storage.TabletService"
_HOLD_MS_MAX: Final = 10_000

type _Fill = Callable[[ReplicatedTablet, pb.TabletRequestPB, pb.TabletResponsePB], Awaitable[None]]


class TabletService:
    """`running` returns the running tablet with an ID, or raises TabletRefusal."""

    def __init__(self, running: Callable[[str], ReplicatedTablet], clock: HybridClock) -> None:
        self._running, self._clock = running, clock

    def service(self, access: TableAccess | None) -> Service:
        """Return the service. `access` checks its clients' authorization tokens."""
        methods: dict[str, _Fill] = {"HoldTablet": self._hold, "RenewHold": _renew, "ExpireRows": _expire,
                                     "GetStatistics": _describe}
        return Service(SERVICE, {name: partial(self._handle, access, fill) for name, fill in methods.items()})

    async def _handle(self, access: TableAccess | None, fill: _Fill, request: Request) -> bytes:
        asked, response = parse_message(pb.TabletRequestPB, request), pb.TabletResponsePB()
        asked.hold_ms = min(asked.hold_ms, _HOLD_MS_MAX)
        try:
            tablet = self._running(asked.tablet_id[:KIB].decode(errors="replace"))
            if access is not None:
                access.check_leader_call(request, asked, tablet)
            tablet.leader_gate.require_open()
            _require_mark(tablet, asked)
            async with asyncio.timeout_at(request.deadline):
                await fill(tablet, asked, response)
        except TabletRefusal as refusal:
            refusal.fill(response.error)
        except KuduStorageError as error:
            set_error(response.error, TabletError.UNKNOWN_ERROR, status_of(error), printable(str(error)))
        except TimeoutError:
            set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.TIMED_OUT, "the request's time is over")
        return response.SerializeToString()

    async def _hold(self, tablet: ReplicatedTablet, asked: pb.TabletRequestPB, response: pb.TabletResponsePB) -> None:
        decider, hold_s = tablet.decider, asked.hold_ms / 1000
        await tablet.until_writable()
        try:
            await decider.hold(asked.holder, asked.hold_ms)
            _require_mark(tablet, asked)        # An alteration may have been ahead in the queue.
            if self._clock.is_unconfirmed:
                raise responses.clock_unconfirmed()
            self._clock.observe(tablet.rows.applied_timestamp)
            snapshot = self._clock.timestamp()
            if tablet.leader_gate.needs_barrier:
                await tablet.leader_gate.confirm(hold_s)
            await tablet.until_clean(snapshot, hold_s)
        except BaseException:
            decider.renew(asked.holder, 0)
            raise
        limits = tablet.rows.limits
        response.MergeFrom(pb.TabletResponsePB(
            snapshot=snapshot, cell_bytes_max=limits.cell_bytes, key_bytes_max=limits.key_bytes,
            version_column_id=version_column_id(tablet.superblock.extra_config)))


def _require_mark(tablet: ReplicatedTablet, asked: pb.TabletRequestPB) -> None:
    if asked.mark not in tablet.marks:
        raise responses.altered()


async def _renew(tablet: ReplicatedTablet, asked: pb.TabletRequestPB, response: pb.TabletResponsePB) -> None:
    response.was_held = tablet.decider.renew(asked.holder, asked.hold_ms)


async def _expire(tablet: ReplicatedTablet, _: pb.TabletRequestPB, response: pb.TabletResponsePB) -> None:
    response.row_count = await tablet.expiry.run_pass()


async def _describe(tablet: ReplicatedTablet, _: pb.TabletRequestPB, response: pb.TabletResponsePB) -> None:
    rows, ttl = tablet.rows, tablet.expiry.stats()
    response.statistics = json.dumps({
        "tablet_id": tablet.tablet_id, "term": tablet.member.raft.state.term, "history_mark": rows.history_mark,
        "applied_timestamp": rows.applied_timestamp, "memrowset": rows.view.memory[-1].stats(),
        "rowsets": len(rows.view.flushed), "rows": rows.counts(), **({} if ttl is None else {"ttl": ttl})})
