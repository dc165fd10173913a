"""ChangeService, which wakes a waiting change stream and tells it which tablets it need not scan, and which
have lost operations.

The RPC is described in kudu_storage/common/protos/kudu_storage/changes.proto.

- A tablet is reported as unchanged up to `until` only after the wait that a scan at `until` would make. Where a scan
  would fail, it is reported as unknown, so that the client scans and gets that error.
- A waiting RPC holds no thread and no rows, and ends after WAIT_S_MAX.
- A tablet has lost a point's operations only if its lineage contradicts the point, or if it lacks the point's index
  although it has applied everything up to the point's timestamp. A replica that merely lags reports neither.
Term starts are read from the log in another thread. Otherwise this touches no files, and it runs on the event loop.
"""
import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

from consensus.transport.codes import TabletRefusal
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tserver.authorization import TableAccess
from kudu_storage._native.base import HybridClock
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX
from kudu_storage.common.limits import KIB
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused, Request, Service, parse_message

SERVICE: Final = "kudu_storage.ChangeService"
WAIT_S_MAX: Final = 10.0
TABLETS_MAX: Final = 10_000         # of one request
WATCHED_MAX: Final = 200_000        # tablets of all requests in progress
_UNKNOWN: Final = TIMESTAMP_MAX


class ChangeService:
    """`running` returns the running tablet with an ID, or raises TabletRefusal."""

    def __init__(self, running: Callable[[str], ReplicatedTablet], clock: HybridClock, *, is_encrypted: bool) -> None:
        self._running, self._clock, self._is_encrypted = running, clock, is_encrypted
        self._watched_count = 0

    def service(self, access: TableAccess | None) -> Service:
        """Return the service. `access` checks its clients' authorization tokens."""
        return Service(SERVICE, {"WatchTablets": partial(self._on_watch, access)})

    def _on_watch(self, access: TableAccess | None, request: Request) -> Awaitable[bytes]:
        asked = parse_message(pb.WatchTabletsRequestPB, request)
        if not 0 < len(asked.tablet_ids) <= TABLETS_MAX:
            raise CallRefused(f"Invalid argument: a request must name 1 to {TABLETS_MAX} tablets, not "
                              f"{len(asked.tablet_ids)}", code=RpcCode.ERROR_INVALID_REQUEST)
        if asked.seen and (len(asked.seen) != len(asked.tablet_ids) or not asked.HasField("until")):
            raise CallRefused("Invalid argument: a request with applied points must have one for each tablet, and an "
                              "end timestamp", code=RpcCode.ERROR_INVALID_REQUEST)
        tablets = [self._find(tablet_id) for tablet_id in asked.tablet_ids]
        if access is not None:
            access.check_watch(request, asked, [tablet for tablet in tablets if tablet is not None])
        return self._watch(asked, tablets)

    def _find(self, tablet_id: bytes) -> ReplicatedTablet | None:
        try:
            return self._running(tablet_id[:KIB].decode(errors="replace"))
        except TabletRefusal:
            return None

    async def _watch(self, asked: pb.WatchTabletsRequestPB, tablets: Sequence[ReplicatedTablet | None]) -> bytes:
        if self._watched_count + len(tablets) > WATCHED_MAX:
            raise CallRefused(f"Service unavailable: change streams are already watching {self._watched_count} tablets",
                              code=RpcCode.ERROR_SERVER_TOO_BUSY)
        wait_s = min(asked.wait_ms / 1000, WAIT_S_MAX)
        self._watched_count += len(tablets)
        lineages: list[pb.TabletLineagePB] = []
        try:
            if asked.seen:
                lineages = await self._lineages(tablets, asked, wait_s)
                last_changes = [_last_change_until(tablet, asked.since, asked.until) for tablet in tablets]
            elif asked.HasField("until"):
                last_changes = await self._last_changes_until(tablets, asked.since, asked.until, wait_s)
            else:
                await _any_change(tablets, asked.since, wait_s)
                last_changes = [_last_change(tablet) for tablet in tablets]
        finally:
            self._watched_count -= len(tablets)
        return pb.WatchTabletsResponsePB(last_changes=last_changes, timestamp=self._clock.timestamp(),
                                         lineages=lineages, is_encrypted=self._is_encrypted).SerializeToString()

    async def _last_changes_until(self, tablets: Sequence[ReplicatedTablet | None], since: int, until: int,
                                  wait_s: float) -> list[int]:
        if not any(tablets) or not self._reach(until):      # without a tablet, no token was checked
            return [_UNKNOWN] * len(tablets)
        await asyncio.gather(*(_until_clean(tablet, until, wait_s) for tablet in dict.fromkeys(tablets)
                               if tablet is not None and _last_change(tablet) < since and tablet.clean_time < until))
        return [_last_change_until(tablet, since, until) for tablet in tablets]

    def _reach(self, timestamp: int) -> bool:
        """Move the clock past a timestamp, so that a leader's next safe time is too, unless it is implausible."""
        if not self._clock.is_plausible(timestamp):
            return False
        self._clock.observe(timestamp)
        self._clock.timestamp()
        return True

    async def _lineages(self, tablets: Sequence[ReplicatedTablet | None], asked: pb.WatchTabletsRequestPB,
                        wait_s: float) -> list[pb.TabletLineagePB]:
        return list(await asyncio.gather(*(
            self._lineage(tablet, AppliedPoint(seen.index, seen.timestamp), asked.until, wait_s)
            for tablet, seen in zip(tablets, asked.seen, strict=True))))

    async def _lineage(self, tablet: ReplicatedTablet | None, seen: AppliedPoint, until: int,
                       wait_s: float) -> pb.TabletLineagePB:
        """Compare a tablet with the point that a client has seen."""
        unknown = pb.TabletLineagePB()
        if tablet is None or (lineage := tablet.rows.lineage) is None:
            return unknown
        if tablet.rows.applied_index < seen.op_index:
            until = min(max(until, seen.timestamp + 1), TIMESTAMP_MAX)
        if tablet.clean_time < until and self._reach(until):
            await _until_clean(tablet, until, wait_s)
        if tablet.has_ended or tablet.clean_time < until:
            return unknown
        applied = tablet.rows.applied_point
        if not lineage.is_read_up_to(applied.op_index):
            try:
                await in_thread(lineage.read_up_to, applied.op_index)
            except KuduStorageError:
                return unknown
        if applied.op_index < seen.op_index or lineage.contradicts(seen):
            return pb.TabletLineagePB(has_diverged=True)
        return pb.TabletLineagePB(applied={"index": applied.op_index, "timestamp": applied.timestamp},
                                  term_start_time=lineage.term_start_time(applied.op_index))


def _last_change_until(tablet: ReplicatedTablet | None, since: int, until: int) -> int:
    # Where a scan would wait or fail, the client must scan.
    is_known = tablet is not None and tablet.clean_time >= until and since >= tablet.rows.ancient_history_mark
    return _last_change(tablet) if is_known else _UNKNOWN


def _last_change(tablet: ReplicatedTablet | None) -> int:
    return _UNKNOWN if tablet is None or tablet.has_ended else tablet.rows.applied_timestamp


async def _until_clean(tablet: ReplicatedTablet, timestamp: int, wait_s: float) -> None:
    with suppress(TabletRefusal):
        await tablet.until_clean(timestamp, wait_s)


async def _any_change(tablets: Sequence[ReplicatedTablet | None], since: int, wait_s: float) -> None:
    """Wait until one of the tablets has applied an operation at or after `since`, or has stopped."""
    if any(_last_change(tablet) >= since for tablet in tablets):
        return
    changed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    with ExitStack() as watches:
        for tablet in dict.fromkeys(tablets):
            assert tablet is not None
            watches.enter_context(tablet.watching(since, changed))
        await asyncio.wait((changed,), timeout=wait_s)
