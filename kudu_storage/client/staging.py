"""A transaction on a cluster's table. The client decides its operations, and the tablet's leader its commit.

- The leader holds the tablet: it delays other writes, and names a snapshot with all earlier ones for the reads.
- The commit is one atomic write, which succeeds only if the tablet has logged nothing since. Safety rests on that.
- The hold only avoids conflicts. A thread renews it, and it ends by itself soon after the client or with the leader.
- In a table of several tablets, the first key or range chooses the tablet.
"""
import contextlib
import os
import random
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import ColumnBlock, KeyEncoder, Projection, RowLayout
from kudu_storage._native.tablet import Decision
from kudu_storage.client.blocking_client import BlockingClient
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.range_lookups import range_spec, read_whole
from kudu_storage.client.cluster.table_scan import matching
from kudu_storage.client.cluster.tablet_calls import call_tablet
from kudu_storage.client.cluster.tablets import Tablet, TabletMap
from kudu_storage.client.cluster.write_conditions import BatchConditions
from kudu_storage.client.cluster.writer import NOT_APPLIED
from kudu_storage.client.open_table import MAY_BE_OUTDATED, ConnectedTable
from kudu_storage.client.refused_rows import refused_rows
from kudu_storage.errors import (
    ClusterError,
    InvalidArgument,
    KuduNotAuthorized,
    KuduTimedOut,
    OutcomeUnknown,
    TransactionAborted,
    WaitTimeout,
)
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import column_name
from kudu_storage.table.conditions import Condition
from kudu_storage.table.key_ranges import KeyRanges, WantedRange
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row, row_type
from kudu_storage.table.staged_rows import StagedRows
from kudu_storage.table.wire_conditions import CONFLICT

HOLD_S: Final = 3.0
_REQUEST_S: Final = 30.0        # for each read, and for the commit
_BEGIN_S_MIN: Final = 0.25      # Even without another writer, the leader needs some time.
_NOTHING: Final = "nothing was written"


class _Limits(NamedTuple):
    cell_bytes: int
    key_bytes: int


class TableHost:
    """Implements TransactionHost. `connect` returns the client that sends the requests, and may wait."""

    closed = False

    def __init__(self, table: ConnectedTable, connect: Callable[[], BlockingClient]) -> None:
        self._table, self._connect, self.tablet_id = table, connect, table.id

    @property
    def identity(self) -> str:
        return self._table.id

    def key_ranges(self, schema: Schema) -> KeyRanges:
        ranges = self._table._keys.ranges
        return ranges if ranges.schema is schema else KeyRanges(schema, self.identity)

    def new_staging(self) -> TableStaging:
        return TableStaging(self._table, self._connect())


class TableStaging(StagedRows):
    """Implements Staging."""

    _tablet: Tablet | None = None       # from the request for its hold until that has ended
    _is_held = False

    def __init__(self, table: ConnectedTable, client: BlockingClient) -> None:
        self._table, self._client, self._pid = table, client, os.getpid()
        self._holder, self._has_ended = random.SystemRandom().randrange(1, 1 << 64), threading.Event()
        self._stored: dict[bytes, list[bytes | None] | None] = {}       # the rows that were read, by key

    def begin(self, timeout: float | None) -> Schema:
        table, cluster = self._table, self._client.cluster
        self._timeout_s = max(_REQUEST_S if timeout is None else timeout, _BEGIN_S_MIN)
        while True:
            info = table.info
            self._info, self._schema, self._layout = info, info.schema, RowLayout(info.schema)
            self._keys, self._batch = KeyEncoder(self._layout), info.empty_batch.empty_copy()
            try:
                self._map = self._run(self._find_tablets)
                if len(self._map.tablets) == 1:
                    self._hold(self._map.tablets[0])
            except MAY_BE_OUTDATED:
                if not self._client.run(table._has_changed_since(cluster, info)):
                    raise
            if table.info is info:
                break
            self._release()
        if not self._is_held:
            self._decide_by(_Limits(0, 0), None)
        return self._schema

    async def _find_tablets(self, deadline: Deadline) -> TabletMap:
        """A cached map would hide the rows of a range that was added since."""
        locations = self._client.cluster.locations
        found = await locations.map_of(self._info, deadline)
        return await locations.map_of(self._info, deadline, newer_than=deadline.began_at) if found.gaps else found

    def _decide_by(self, limits: _Limits, version_column_id: int | None) -> None:
        if version_column_id is not None and column_name(self._schema, version_column_id) is None:
            raise InvalidArgument("the table has got a version column after it was opened", advice="open it again")
        self._decision = Decision(Projection(self._info.client_schema, self._layout), self._read, {}, limits,
                                  version_column_id, True)

    # -- the hold ------------------------------------------------------------------------------------------------------
    def _hold(self, tablet: Tablet) -> None:
        self._tablet = tablet
        try:
            granted = self._call("HoldTablet", HOLD_S, self._timeout_s)
        except KuduTimedOut as error:
            raise WaitTimeout(f"the transaction did not begin within {self._timeout_s:g} s", intact=_NOTHING) from error
        self._snapshot, self._is_held = granted.snapshot, True
        self._decide_by(_Limits(granted.cell_bytes_max, granted.key_bytes_max),
                        granted.version_column_id if granted.HasField("version_column_id") else None)
        with contextlib.suppress(RuntimeError):     # The program is ending. A short transaction needs no renewal.
            threading.Thread(target=self._renew, args=(self._has_ended,), name="kudu transaction", daemon=True).start()

    def _renew(self, has_ended: threading.Event) -> None:
        while not has_ended.wait(HOLD_S / 4):
            with contextlib.suppress(Exception):    # The commit finds out what that has meant.
                self._call("RenewHold", HOLD_S, HOLD_S / 2)

    def _call(self, method: str, hold_s: float, timeout_s: float) -> Any:
        tablet, table = self._tablet, self._info if method == "HoldTablet" else self._info.unbound
        assert tablet is not None
        return self._run(lambda deadline: call_tablet(self._client.cluster, table, tablet, method, deadline,
                                                      holder=self._holder, hold_ms=round(hold_s * 1000)), timeout_s)

    def _run[Result](self, work: Callable[[Deadline], Coroutine[Any, Any, Result]],
                     timeout_s: float = _REQUEST_S) -> Result:
        async def run() -> Result:
            return await work(Deadline(timeout_s))

        return self._client.run(run())

    def _release(self) -> None:
        self._has_ended.set()
        if self._tablet is not None and not self._client.is_shut_down:
            with contextlib.suppress(ClusterError):
                self._call("RenewHold", 0, _BEGIN_S_MIN)
        self._tablet, self._is_held, self._has_ended = None, False, threading.Event()

    def close(self) -> None:
        if os.getpid() == self._pid:
            self._release()

    def _choose(self, keys: WantedRange, predicates: Sequence[Predicate] = ()) -> None:
        """In a table of several tablets, hold the one that has these rows. Raises InvalidArgument."""
        if len(self._map.tablets) == 1 or (spec := range_spec(self._info, keys, predicates)) is None:
            return
        found = {tablet.id: tablet for tablet in [*matching(self._map, spec), *filter(None, [self._tablet])]}
        if not found:
            raise InvalidArgument("no range partition has the rows with which the transaction begins")
        if len(found) > 1:
            raise InvalidArgument(f"a transaction must stay within one tablet, but this one spans {len(found)}",
                                  advice="keys and predicates that agree in the columns of the partitioning")
        if not self._is_held:
            self._hold(*found.values())

    # -- rows ----------------------------------------------------------------------------------------------------------
    def stage(self, kind: int, values: Any, condition: Condition | None) -> dict[str, Any] | None:
        if self._info.given_key_count < self._schema.key_column_count and kind in (RowOp.INSERT, RowOp.INSERT_IGNORE):
            raise InvalidArgument("a transaction cannot insert into a cluster's table whose key is not unique",
                                  advice="atomic_batch()")
        if len(self._map.tablets) != 1:
            self._info.empty_batch.empty_copy().add(kind, values)       # Its errors are the clearer ones.
            self._choose(_only(self._keys.encode(tuple(values[:self._schema.key_column_count]))))
        return super().stage(kind, values, condition)

    def get(self, key: Any) -> Row | None:
        self._choose(_only(encoded := self._keys.encode(key)))
        values = self._changed_row(encoded) if encoded in self._decision.changed else self._values(self._read(encoded))
        return None if values is None else row_type(self._schema)(values)

    def scan(self, keys: WantedRange, predicates: Sequence[Predicate]) -> Any:
        self._choose(keys, predicates)
        return super().scan(keys, predicates)

    def _read(self, key: bytes, _column: int = -1) -> list[bytes | None] | None:
        if key not in self._stored:
            self._stored[key] = next((block.cells(0) for block in self._stored_rows(_only(key), ())), None)
        return self._stored[key]

    def _stored_rows(self, keys: WantedRange, predicates: Sequence[Predicate]) -> Iterable[ColumnBlock]:
        if (spec := range_spec(self._info, keys, predicates)) is None:
            return ()
        assert self._tablet is not None
        return self._client.run(read_whole(self._client.cluster, self._info.unbound, spec, self._snapshot, _REQUEST_S,
                                           tablets=[self._tablet]))

    def commit(self) -> None:
        if not self._decision.changed:
            return
        conditions = BatchConditions(is_atomic=True, commit=(self._snapshot, self._holder))
        try:
            written = self._run(lambda deadline: self._client.cluster.writer.write(
                self._info.unbound, self._batch, deadline, conditions))
        except ClusterError as error:
            raise _error_of_commit(error) from error
        for _, lost in written.lost:
            raise _error_of_commit(lost) from lost
        self._tablet = None     # The write has ended the hold.
        if refused := [one for one in written.refused if one.message != NOT_APPLIED]:
            if refused[0].message == CONFLICT:
                raise TransactionAborted(f"the transaction was aborted, because {CONFLICT}", intact=_NOTHING,
                                         advice="run it again")
            raise refused_rows(self._info, self._batch, refused[:1], RowOp.UPSERT)[0]


def _only(key: bytes) -> WantedRange:
    return WantedRange(key, key + b"\0", None, None)


def _error_of_commit(error: ClusterError) -> Exception:
    if isinstance(error, (*MAY_BE_OUTDATED, KuduNotAuthorized)):
        return TransactionAborted(f"the transaction was aborted: {error.detail}", intact=_NOTHING)
    return OutcomeUnknown(f"the transaction's commit was not confirmed: {error.detail}",
                          intact="either everything or nothing was written")
