"""Routing of row operations to their tablets: one Write RPC for each tablet, all in flight together.

- Each operation of a batch has exactly one outcome: it was applied, a server rejected it, or it is lost with the error
  of its RPC. A lost operation may still have been applied, which the error's class shows (KuduTimedOut).
- A request keeps its request ID through all attempts, so a server executes it at most once.
- Rows whose tablet no longer exists are routed again, with a newer map.
- An atomic batch is sent only if one tablet has all of its rows.
- A request with conditions, or for a table with a version column, requires the feature flag CONDITIONAL_WRITES. A
  statement's conditions take another form for a leader that lacks a flag (write_conditions.py).
- Nothing is sent to a replica that has not yet responded to a write that was given up (attempts.py).
Runs on the event loop. A batch must not change until its write has ended.
"""
import asyncio
from array import array
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kudu_storage._native.base import bytes_field, field_prefix
from kudu_storage._native.rows import RoutedRows, RowBatch
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.attempts import Attempt, call_leader, has_missed_alteration, leads_no_more, response_of
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.direct_calls import DIRECT_S
from kudu_storage.client.cluster.following import refuses_mark, require_not_replaced
from kudu_storage.client.cluster.retry_policy import Next, after_call, after_tablet_error
from kudu_storage.client.cluster.servers import TABLET_SERVER
from kudu_storage.client.cluster.state import ClusterState
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import Route, Tablet, TabletMap, TabletServer
from kudu_storage.client.cluster.write_conditions import CONDITIONAL_WRITES, BatchConditions, Extra
from kudu_storage.client.cluster.write_order import WriteOrder, WriteSlot
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, ConditionFailed, InvalidArgument, RequestRefused, RpcError
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.core.framing import Buffer, Method
from kudu_storage.table.atomic_batch import not_atomic
from kudu_storage.table.conditions import EVERY_ROW, Cells
from kudu_storage.table.wire_conditions import cells_of

_WRITE: Final = Method(TABLET_SERVER, "Write")
UNCOVERED: Final = "No tablet covering the requested range partition"
NOT_APPLIED: Final = "not applied, because another operation of its atomic batch failed"
# Servers forget a client an hour after its last write, and would then apply a retry again.
CONDITIONAL_RETRY_S: Final = 1800.0
# A larger batch seldom has only one tablet, and would then be routed twice.
_DIRECT_ROWS_MAX: Final = 64
_NO_TABLET: Final = -1
_PLAIN: Final = Extra()
_NO_SLOTS: Final[Mapping[int, WriteSlot]] = {}


class Refused(NamedTuple):
    """An operation that a server rejected."""

    position: int           # in its batch
    code: int               # kudu.AppStatusPB.ErrorCode
    message: str
    current: Cells | None = None       # the row's values, if its condition failed


class Lost(NamedTuple):
    """The operations of an RPC that failed."""

    positions: memoryview   # in their batch, 64-bit integers
    error: ClusterError


@dataclass(slots=True)
class Written:
    """The outcome of a batch, which was sent with `conditions`."""

    conditions: BatchConditions | None = None
    refused: list[Refused] = field(default_factory=list)
    lost: list[Lost] = field(default_factory=list)
    metrics: "list[pb.ResourceMetricsPB]" = field(default_factory=list)       # of each response
    values: dict[int, Cells] = field(default_factory=dict)      # the sums of increments, by position

    @property
    def failed_count(self) -> int:
        return len(self.refused) + sum(len(lost.positions) for lost in self.lost)


@dataclass(slots=True)
class SentWrite:
    """The first attempt of a batch, which was sent directly (direct_calls.py)."""

    table: TableInfo
    batch: RowBatch
    route: Route
    request: int
    attempt: Attempt
    sent_at: float
    conditions: BatchConditions | None


class Writer:
    """Sends one client's writes."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        # the writes that were given up and have no response yet, with the ids of their tablets
        self._overdue: dict[Attempt, str] = {}

    def drop_overdue(self) -> None:
        """Cancel the RPCs of the writes that were given up, so that closing their connections does not wait."""
        while self._overdue:
            self._overdue.popitem()[0].abort()

    async def write(self, table: TableInfo, batch: RowBatch, deadline: Deadline,
                    conditions: BatchConditions | None = None) -> Written:
        """Write a batch that was encoded for table.client_schema. Raises InvalidArgument for an incomplete key."""
        began_at = asyncio.get_running_loop().time()
        tablets = await self._cluster.locations.map_of(table, deadline)
        parts, uncovered = tablets.router.split(batch)
        written = Written(conditions)
        if conditions is not None and conditions.is_atomic and (uncovered or len(parts) > 1):
            return await self._write_atomic(table, batch, written, began_at, deadline)
        left = await self._write_parts(table, tablets, parts, written, deadline)
        return await self._write_rest(table, batch, tablets, left, uncovered, written, began_at, deadline)

    async def write_in_order(self, table: TableInfo, batch: RowBatch, deadline: Deadline, turns: WriteOrder) -> Written:
        """Like write(), but at each tablet the batch follows those that were submitted earlier to the same order."""
        began_at = asyncio.get_running_loop().time()
        async with turns.routing:
            tablets = await self._cluster.locations.map_of(table, deadline)
            await turns.route_with(tablets)
            parts, uncovered = tablets.router.split(batch)
            places = {part.tablet: turns.take(tablets.tablets[part.tablet].id) for part in parts}
            if uncovered:
                places[_NO_TABLET] = turns.take(None)
        written = Written()
        try:
            left = await self._write_parts(table, tablets, parts, written, deadline, places)
            if uncovered and (lost := await places[_NO_TABLET].begin()) is not None:
                written.lost.append(Lost(memoryview(array("q", uncovered)), lost))
                uncovered = []
            return await self._write_rest(table, batch, tablets, left, uncovered, written, began_at, deadline)
        finally:
            for place in places.values():       # also those whose rows found another tablet, or that were cancelled
                place.end(written.lost[-1].error if written.lost else None)

    # -- direct calls: send(), then outcome_of() or adopt() or both, and always release() ------------------------------
    def send(self, table: TableInfo, batch: RowBatch, timeout_s: float,
             conditions: BatchConditions | None = None) -> SentWrite | None:
        """Send a small batch at once, or return None if write() must do that."""
        cluster, request = self._cluster, None
        try:
            if batch.count > _DIRECT_ROWS_MAX or (route := cluster.direct_route(table, batch)) is None:
                return None
            # Only the coroutine observes the timeout, and it may take over as late as DIRECT_S.
            if timeout_s < DIRECT_S or (self._overdue and route.tablet.id in self._overdue.values()):
                return None
            propagated = cluster.propagation.timestamp_for(route.tablet, route.server, cluster.latest_timestamp)
            extra = _PLAIN if conditions is None else conditions.extra(route.part)
            message = _write_request(table, route.tablet, route.part, propagated, cluster.authz_token(table.id), extra)
            request = cluster.request_ids.begin()
            attempt = Attempt(route.channel, route.server, _WRITE, message, timeout_s, is_write=True,
                              propagated=propagated, request_id=cluster.request_ids.attempt(request, 0),
                              required_flags=_flags(table, extra))
        except (RpcError, InvalidArgument):     # nothing was sent
            if request is not None:
                cluster.request_ids.end(request)
            return None
        return SentWrite(table, batch, route, request, attempt, cluster.time(), conditions)

    def outcome_of(self, sent: SentWrite, reply: Reply) -> Written | None:
        """Return the batch's outcome, or None if the tablet has responded with an error."""
        response = pb.WriteResponsePB.FromString(reply.message)
        if response.HasField("error"):
            return None
        written = Written(sent.conditions)
        self._acknowledged(sent.route.tablet, sent.route.server, response)
        _note(response, sent.route.part, written)
        return written

    async def adopt(self, sent: SentWrite, deadline: Deadline) -> Written:
        """Continue as write() does after its first attempt was sent."""
        written, route = Written(sent.conditions), sent.route
        left = await self._write_part(sent.table, route.tablet, route.part, written, deadline, None, sent)
        return await self._write_rest(sent.table, sent.batch, route.tablets, [*left], [], written, sent.sent_at,
                                      deadline)

    def release(self, sent: SentWrite) -> None:
        if sent.attempt.outcome is None:
            sent.attempt.keep_in(self._overdue, sent.route.tablet.id)
        self._cluster.request_ids.end(sent.request)

    # -- routing and retries -------------------------------------------------------------------------------------------
    async def _write_atomic(self, table: TableInfo, batch: RowBatch, written: Written, newer_than: float,
                            deadline: Deadline) -> Written:
        """Route an atomic batch with a newer map. Raises InvalidArgument if it spans tablets, or ClusterError."""
        while True:
            tablets = await self._cluster.locations.map_of(table, deadline, newer_than=newer_than)
            parts, uncovered = tablets.router.split(batch)
            if len(parts) > 1:
                raise not_atomic(f"it spans {len(parts)} tablets")
            if uncovered:
                written.refused += [Refused(position, statuses.NOT_FOUND, UNCOVERED) for position in uncovered]
                _abort_rest(range(batch.count), written)
                return written
            if not await self._write_parts(table, tablets, parts, written, deadline):
                return written
            await deadline.pause("the batch's tablet no longer exists", f"writing to {table.name}")
            newer_than = tablets.made_at

    async def _write_rest(self, table: TableInfo, batch: RowBatch, tablets: TabletMap, left: list[int],
                          uncovered: list[int], written: Written, began_at: float, deadline: Deadline) -> Written:
        """Route the operations again whose tablet is gone, or that no range of this map covers."""
        if left and written.conditions is not None and written.conditions.is_atomic:
            return await self._write_atomic(table, batch, written, max(tablets.made_at, began_at), deadline)
        while left or uncovered:
            if uncovered and tablets.made_at > began_at:
                written.refused += [Refused(position, statuses.NOT_FOUND, UNCOVERED) for position in uncovered]
                uncovered = []
                continue
            positions = memoryview(array("q", sorted([*left, *uncovered])))
            try:
                if left:                        # a master may still name a tablet that is being dropped
                    await deadline.pause("the tablet for some rows no longer exists", f"writing to {table.name}")
                tablets = await self._cluster.locations.map_of(table, deadline,
                                                               newer_than=max(tablets.made_at, began_at))
            except ClusterError as error:       # say the table was dropped
                written.lost.append(Lost(positions, error))
                break
            parts, uncovered = tablets.router.split(batch, positions)
            left = await self._write_parts(table, tablets, parts, written, deadline)
        return written

    async def _write_parts(self, table: TableInfo, tablets: TabletMap, parts: list[RoutedRows], written: Written,
                           deadline: Deadline, places: Mapping[int, WriteSlot] = _NO_SLOTS) -> list[int]:
        """Write each part to its tablet, and return the positions of the operations that must be routed again."""
        writes = [self._write_part(table, tablets.tablets[part.tablet], part, written, deadline,
                                   places.get(part.tablet)) for part in parts]
        homeless = [await writes[0]] if len(writes) == 1 else await asyncio.gather(*writes)
        return [position for positions in homeless for position in positions]

    async def _write_part(self, table: TableInfo, tablet: Tablet, part: RoutedRows, written: Written,
                          deadline: Deadline, place: WriteSlot | None, sent: SentWrite | None = None) -> Iterable[int]:
        """Write one tablet's part. Returns its operations' positions if the tablet no longer exists, otherwise none."""
        if place is not None and (lost := await place.begin()) is not None:
            place.end(lost)
            written.lost.append(Lost(part.positions_in_batch(), lost))
            return ()
        request = self._cluster.request_ids.begin() if sent is None else sent.request
        try:
            response = await self._response_to(table, tablet, part, request, deadline, sent.attempt if sent else None,
                                               written.conditions)
        except ClusterError as error:
            if place is not None:
                place.end(error)
            written.lost.append(Lost(part.positions_in_batch(), error))
            return ()
        finally:
            self._cluster.request_ids.end(request)
        if response is None:
            return part.positions_in_batch()
        if place is not None:
            place.end()
        _note(response, part, written)
        return ()

    async def _response_to(self, table: TableInfo, tablet: Tablet, part: RoutedRows, request: int,
                           deadline: Deadline, first: Attempt | None,
                           conditions: BatchConditions | None) -> pb.WriteResponsePB | None:
        """Retry until the tablet responds without an error. Returns None if it no longer exists. Raises ClusterError.
        """
        cluster = self._cluster
        what = f"writing {part.count} rows to tablet {tablet.id} of {table.name}"
        attempt = 0
        extra = _PLAIN if conditions is None else conditions.extra(part)
        instead: dict[str, Extra] = {}      # for the leaders that have refused it, by UUID
        if extra.field and deadline.left_s > CONDITIONAL_RETRY_S:
            deadline = Deadline(CONDITIONAL_RETRY_S, is_given_up=deadline.is_given_up)
        while True:
            if first is not None and not attempt:
                server, propagated, added = first.server, first.propagated, extra
                calling = response_of(first, cluster.locations, tablet, _WRITE, deadline, self._overdue)
            elif (leader := await cluster.locations.leader_of(tablet, deadline, what)) is not None:
                if deadline.is_given_up():
                    raise deadline.expired(what)
                server, propagated = leader, cluster.propagation.timestamp_for(tablet, leader, cluster.latest_timestamp)
                added = instead.get(server.uuid, extra)
                message = _write_request(table, tablet, part, propagated, cluster.authz_token(table.id), added)
                calling = call_leader(cluster.servers, cluster.locations, tablet, server, _WRITE, message, deadline,
                                      request_id=cluster.request_ids.attempt(request, attempt),
                                      required_flags=_flags(table, added), overdue=self._overdue)
            else:
                return None
            try:
                reply = await calling
            except RpcError as error:
                if isinstance(error, RequestRefused) and error.unsupported_flags:
                    # A follower refuses the flag too, before it could say that it does not lead.
                    has_moved = await leads_no_more(cluster.locations, tablet, server, deadline)
                    if has_moved or tablet.leader is None or tablet.leader.uuid != server.uuid:
                        await deadline.pause(_unsupported(what, server, attempt), what)
                    elif conditions and (other := conditions.extra(part, frozenset(error.unsupported_flags))) != added:
                        instead[server.uuid] = other
                    else:
                        raise _unsupported(what, server, attempt) from error
                    attempt += 1
                    continue
                await cluster.after_failure(after_call(error), error, tablet, server, table, deadline, what)
                attempt += 1
                continue
            except InvalidArgument as error:    # too large for one RPC: nothing was sent, and other requests go on
                raise statuses.cluster_error(statuses.INVALID_ARGUMENT, f"{what}: {error}") from error
            response = pb.WriteResponsePB.FromString(reply.message)
            if not response.HasField("error"):
                self._acknowledged(tablet, server, response)
                return response
            if table.mark and refuses_mark(response.error):
                await require_not_replaced(cluster, table, deadline)
                table, attempt = table.unbound, attempt + 1
                continue
            status = response.error.status
            next_ = after_tablet_error(response.error.code, status.code)
            if await cluster.propagation.was_too_far_ahead(propagated, status, tablet, server) or \
                    await has_missed_alteration(response.error.code, cluster.locations, tablet, server, deadline):
                next_ = Next.AGAIN
            if next_ is Next.FAIL:
                raise statuses.error_of(status)
            if next_ is Next.LOOK_UP and not await cluster.locations.find_again(tablet, deadline):
                return None
            await cluster.after_failure(next_, statuses.status_text(status.code, status.message), tablet, server, table,
                                        deadline, what)
            attempt += 1

    def _acknowledged(self, tablet: Tablet, server: TabletServer, response: pb.WriteResponsePB) -> None:
        cluster, timestamp = self._cluster, response.timestamp
        tablet.leader = server
        cluster.propagation.wrote(tablet, server, timestamp)
        cluster.observe(timestamp)


def _flags(table: TableInfo, extra: Extra) -> tuple[int, ...]:
    return extra.flags or ((CONDITIONAL_WRITES,) if table.version_column else ())


def _unsupported(what: str, server: TabletServer, earlier_attempts: int) -> ClusterError:
    doubt = "; an earlier attempt at another server may have been applied" if earlier_attempts else ""
    return statuses.cluster_error(
        statuses.NOT_SUPPORTED, f"{what}: conditional writes, increments, atomic batches and version columns need a "
        f"leader of kudu-storage 0.4 or newer, which {server.address} is not{doubt}")


def _note(response: pb.WriteResponsePB, part: RoutedRows, written: Written) -> None:
    written.metrics.append(response.resource_metrics)
    if written.conditions is not None:
        _note_verdicts(response, part, written)
    elif response.per_row_errors:
        positions = part.positions_in_batch()
        written.refused += [Refused(positions[row.row_index], row.error.code, row.error.message)
                            for row in response.per_row_errors]


def _note_verdicts(response: pb.WriteResponsePB, part: RoutedRows, written: Written) -> None:
    verdicts, positions = pb.WriteVerdictsPB.FromString(response.SerializeToString()), part.positions_in_batch()
    if not verdicts.HasField("aborted") and (conditions := written.conditions) is not None \
            and EVERY_ROW not in conditions.by_position and conditions.extra(part).field:
        written.lost.append(Lost(positions, statuses.cluster_error(
            statuses.INCOMPLETE, "the write's outcome is unknown: a server before kudu-storage 0.4 has recorded it")))
        return
    for values in verdicts.values:
        written.values[positions[values.row_index]] = cells_of(values)
    for row in response.per_row_errors:
        position, code = positions[row.row_index], row.error.code
        cells = written.values.pop(position, ())
        current = cells if code == ConditionFailed.code else None
        written.refused.append(Refused(position, code, row.error.message, current))
    if verdicts.aborted:
        _abort_rest(positions, written)


def _abort_rest(positions: Iterable[int], written: Written) -> None:
    """Give an error to the operations of a failed atomic batch that have none of their own."""
    failed = {one.position for one in written.refused}
    written.refused += [Refused(position, statuses.ABORTED, NOT_APPLIED) for position in positions
                        if position not in failed]


def _write_request(table: TableInfo, tablet: Tablet, part: RoutedRows, timestamp: int,
                   authz_token: bytes, extra: Extra) -> list[Buffer]:
    """Encode a kudu.tserver.WriteRequestPB as a list of buffers, without copying the operations.

    tablet_id = 1, schema = 2, row_operations = 3 {rows = 2, indirect_data = 3}, propagated_timestamp = 5,
    authz_token = 6
    """
    schema, rows, indirect = table.client_schema_bytes, part.rows_data, part.indirect_data
    rows_head = field_prefix(2, len(rows))
    indirect_head = field_prefix(3, len(indirect)) if len(indirect) else b""
    operations = len(rows_head) + len(rows) + len(indirect_head) + len(indirect)
    head = bytes_field(1, tablet.id.encode()) + bytes_field(2, schema) + field_prefix(3, operations) + rows_head
    tail = b"\x29" + timestamp.to_bytes(8, "little") if timestamp else b""
    if authz_token:
        tail += bytes_field(6, authz_token)
    return [head, rows, indirect_head, indirect, tail + extra.field]
