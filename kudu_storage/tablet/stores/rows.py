"""The rows of one running tablet: it applies committed operations and hands out read points.

It assigns no OpIds or timestamps and knows no log. For an embedded tablet, `sole_leader` does that.

- `applied_timestamp` is that of the last applied operation. A snapshot just above it is complete, without gaps.
- The view is one reference to an immutable value, replaced atomically under `applying`. Readers take it once, after
  their snapshot, so everything in the snapshot is in the view or was carried over from a store that has left it.
- `history_mark` never decreases, and advances before anything below it is dropped. Readers compare it with their
  snapshot after taking the view, so none reads dropped history. It outlasts a restart.
- Every operation that the log must retain is at or above an anchor. Stores anchor the operations that they hold. All
  others are covered by the anchor "operations in flight", which advances only while every store has its own.

`applying` is the lock around all changes. May not touch: files, or the log except through `lineage`.
"""
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from kudu_storage._native.base import StepLock, system_us, uninterrupted
from kudu_storage._native.rows import Projection, RowLayout, Snapshot
from kudu_storage._native.stores import MemRowSet
from kudu_storage._native.tablet import Applier, NewWrites, RowStores
from kudu_storage.common.disk_errors import is_loss
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, KuduStorageError, TabletClosed, TabletFailed, Unsupported
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.history import KeptHistory, mark_by_age
from kudu_storage.tablet.stores.limits import RowLimits
from kudu_storage.tablet.stores.lineage import Lineage, TermStart
from kudu_storage.tablet.stores.metadata import SchemaChange
from kudu_storage.tablet.stores.schema_caches import clear_schema_caches
from kudu_storage.tablet.stores.view import MemStore, View

IN_FLIGHT_OWNER = "operations in flight"
# Rows refused of one operation that are remembered; a batch of 1 MiB has fewer rows than that.
FAILURES_MAX = 100_000

# Stands for this process: a forked child has another one. Reads ask each time; a system call would cost them a quarter.
_process = object()


def _note_fork() -> None:
    global _process
    _process = object()


after_fork_in_child(_note_fork)


class Columns(NamedTuple):
    """A schema in the forms that batches need: with ids, without, and serialised. `projection` maps it to the current
    layout.
    """

    schema: Schema
    client: Schema
    client_bytes: bytes
    projection: Projection

    @classmethod
    def of(cls, schema: Schema, client: Schema, layout: RowLayout) -> Columns:
        """Raises BadFormat unless the tablet has all the client's columns, by name and type."""
        return cls(schema, client, _schema_bytes(client), Projection(client, layout))

    @classmethod
    def of_view(cls, view: View) -> Columns:
        """Return the columns of a client that knows the tablet's current schema."""
        return cls.of(view.schema, without_column_ids(view.schema), view.layout)


class TabletRows:
    """The rows of one tablet.

    Args:
        view: The MemRowSet that replay filled, and the rowsets.
        applied: The timestamp of the last operation that they hold, or 0.
        applied_index: That operation's index.
        needs_log_from: An index, if nothing was flushed yet. All rows are then in the log, which must be complete from
            there on, including operations that changed nothing.
        history_seconds: The minimum time for which a replaced version is kept; negative means forever.
        history: How far back the rows can be read now.
        lineage: The tablet's term starts. Rows that are only read have none.
        limits: The size limits of new rows.
        is_fixed: Whether no operation will ever be applied.
        is_numbered: Whether a leader assigns the values of an auto-incrementing column, so its rows can be applied.
        auto_counter: The highest value that the auto-incrementing column has had so far.
        clock: Returns microseconds since 1970, by which the age of history is measured; kept as `time_us`.
    """

    def __init__(self, tablet_id: str, view: View, *, applied: int = 0, applied_index: int = 0,
                 needs_log_from: int | None = None, history_seconds: int = -1, history: KeptHistory | None = None,
                 limits: RowLimits | None = None, is_fixed: bool = False, is_numbered: bool = False,
                 auto_counter: int = 0, clock: Callable[[], int] | None = None,
                 lineage: Lineage | None = None) -> None:
        self.tablet_id = tablet_id
        self.lineage = lineage
        self.limits = RowLimits() if limits is None else limits
        self.applying = StepLock("applying a write to the tablet")
        self.failure: TabletFailed | None = None        # written under `applying`
        self.way_out: Callable[[], str] | None = None       # the advice for corrupt blocks of a sole replica
        # One reference, replaced as a whole: the columns that operations come with as a rule.
        self.columns = Columns.of_view(view)
        self._view = view
        self.time_us = clock or system_us
        self.applied_timestamp = applied
        # The last applied index. A thread that reads it before latest() has that operation in its snapshot.
        self.applied_index = applied_index
        self._needs_log_from = needs_log_from           # under `applying`
        self._history_seconds = history_seconds
        self._history = KeptHistory() if history is None else history
        self._history_mark = self._history.mark
        # A mark that was only inferred from the files is not stored: a later open may be told the age.
        self._mark_to_store = 0 if self._history.age.seconds is None else self._history_mark
        self._latest = Snapshot(applied + 1)            # may lag behind; latest() renews it
        self.closed = self._is_released = False
        self.scans: WeakMembers[Any] = WeakMembers()    # the OpenScans, which release() closes
        self._is_numbered = is_numbered
        self._auto_counter = auto_counter               # before the current applier
        self._process = _process
        self._counts_before: dict[str, int] = {}        # of appliers before a schema change
        self._operations_before: dict[str, int] = {}    # likewise
        self._writes = None if is_fixed else self._new_writes(view, self.columns)
        self._place(view)

    # -- what it consists of -------------------------------------------------------------------------------------------
    @property
    def schema(self) -> Schema:
        """The tablet's schema, with column ids."""
        return self._view.schema

    @property
    def view(self) -> View:
        """The current view, which is replaced atomically. Raises TabletClosed after release()."""
        view = self._view
        if self._is_released:
            raise TabletClosed("the tablet is closed")
        return view

    @property
    def memory_bytes(self) -> int:
        """The size of the non-empty in-memory stores."""
        view = self._view
        stores = [store.rows.memory_bytes for store in view.memory if store.rows.row_count]
        for flushed in view.flushed:
            stores += [changes.memory_bytes for changes in (flushed.disk.memory, flushed.disk.flushing)
                       if changes is not None and changes.change_count]
        return sum(stores)

    def counts(self) -> dict[str, int]:
        """Return the number of rows applied since the tablet was opened, by outcome."""
        if self._writes is None:
            return dict(self._counts_before)
        return {name: count + self._counts_before.get(name, 0) for name, count in self._writes.applier.counts.items()}

    def operation_counts(self) -> dict[str, int]:
        """Like counts(), but by the operation that a write asked for, without the writes that bootstrap replayed."""
        now = {} if self._writes is None else self._writes.applier.operation_counts
        return self._operations_before | {name: now[name] + self._operations_before.get(name, 0) for name in now}

    @property
    def auto_counter(self) -> int:
        """The highest id that the auto-incrementing column has had; 0 without such a column."""
        writes = self._writes
        return self._auto_counter if writes is None else max(self._auto_counter, writes.applier.auto_counter)

    # -- whether it can be used ----------------------------------------------------------------------------------------
    def close(self) -> None:
        self.closed = True

    def release(self) -> None:
        """Close, and free memory and blocks now, because the cyclic garbage collector does not know how large they are.
        """
        with self.applying:
            self.closed = self._is_released = True     # first, so that no reader takes the empty view for the rows
            self._counts_before, self._writes = self.counts(), None
            self._view = View(self._view.layout, self._view.schema_version, ())
        for scan in self.scans:
            scan.close()

    @property
    def is_of_this_process(self) -> bool:
        """False in a forked child of the process that opened the tablet."""
        return self._process is _process

    def require_own(self) -> None:
        """Raise TabletClosed in a forked child of the process that opened the tablet, where locks may be held forever.
        """
        if self._process is not _process:
            raise TabletClosed("the tablet was opened before a fork, and belongs to the parent process",
                               advice="Tablet.open()")

    def require_usable(self) -> None:
        """Raises TabletClosed or TabletFailed."""
        if self.closed or self._process is not _process:
            raise TabletClosed("the tablet is closed" if self.closed else "the tablet was opened before a fork",
                               advice="Tablet.open()")
        if self.failure is not None:
            raise self.failure

    def fail(self, why: str, *, path: str | None = None, advice: str | None = "open the tablet again") -> None:
        """Fail the tablet because its on-disk state is unknown. It is unusable until it is reopened."""
        with uninterrupted, self.applying:
            if self.failure is None:
                self.failure = TabletFailed(why, path=path, intact="the log is intact", advice=advice)

    # -- applying ------------------------------------------------------------------------------------------------------
    @property
    def can_apply(self) -> bool:
        return self._writes is not None

    @property
    def new_writes(self) -> NewWrites:
        """The applier of new writes, for the thread that holds `applying`. Raises Unsupported."""
        if self._writes is None:
            raise Unsupported("a tablet with an auto-incrementing column can only be read")
        return self._writes

    @property
    def applier(self) -> Applier:
        """The applier of logged writes. The rules of new_writes apply."""
        return self.new_writes.applier

    def note_applied(self, timestamp: int, index: int) -> None:
        """Record that this operation and all earlier ones are applied."""
        if timestamp > self.applied_timestamp:
            self.applied_timestamp = timestamp
        if index > self.applied_index:
            self.applied_index = index

    def _new_writes(self, view: View, columns: Columns) -> NewWrites | None:
        if not self._is_numbered and any(column.auto_incrementing for column in view.schema):
            return None                 # no log tells the counter; its rows can be read
        applier = Applier(view.memory[-1].rows, view.layout, store_id=view.memrowset_id, failures_max=FAILURES_MAX)
        return NewWrites(applier, columns.projection, cell_bytes_max=self.limits.cell_bytes,
                         key_bytes_max=self.limits.key_bytes)

    # -- schema changes ------------------------------------------------------------------------------------------------
    def altered(self, change: SchemaChange, memory_id: int) -> View:
        """Return the view with a new MemRowSet for the schema of `change`, to pass to use()."""
        layout = RowLayout(change.schema)
        rows = MemRowSet()
        rows.add_layout(layout)
        rows.share()
        return replace(self._view, layout=layout, schema_version=change.version, memory=(MemStore(rows, memory_id),))

    def apply_logged_alteration(self, change: SchemaChange) -> None:
        """Apply a logged schema change during bootstrap, before the MemRowSet is shared or read."""
        for store in self._view.memory:
            store.rows.add_layout(RowLayout(change.schema))
        self.use(replace(self._view, layout=RowLayout(change.schema), schema_version=change.version))
        if change.history_seconds is not None:
            self.keep_history(change.history_seconds)

    def use(self, view: View) -> None:
        """Switch to a view with a new schema. The caller holds `applying`, and no operation is in flight."""
        columns = Columns.of_view(view)
        self._counts_before, self._auto_counter = self.counts(), self.auto_counter
        self._operations_before = self.operation_counts()
        writes = None if self._writes is None else self._new_writes(view, columns)
        self.columns, self._writes, self._view = columns, writes, view
        self._place(view)
        clear_schema_caches()

    # -- the view ------------------------------------------------------------------------------------------------------
    def swap(self, make: Callable[[View], View]) -> Snapshot:
        """Replace the view with `make(view)`, between two operations.

        Returns the snapshot of what is applied at that point. Operations in it used the old view. All others use the
        new one, and their COMMITs are queued later.
        """
        with uninterrupted, self.applying:
            view = make(self._view)
            self._place(view)
            self._view = view
            return Snapshot(self.applied_timestamp + 1)

    def _place(self, view: View) -> None:
        if self._writes is None:
            return
        frozen = view.memory[0] if len(view.memory) > 1 else None
        outputs = view.outputs
        self._writes.applier.place(
            view.memory[-1].rows, view.memory[-1].id,
            frozen=None if frozen is None else frozen.rows, frozen_id=-1 if frozen is None else frozen.id,
            frozen_outputs=None if outputs.of_memory is None else RowStores(outputs.of_memory),
            stores=RowStores((flushed.store for flushed in view.flushed), outputs.inherited),
            outputs=RowStores(outputs.of_rowsets))

    # -- what the log must keep ----------------------------------------------------------------------------------------
    @property
    def needs_whole_log(self) -> bool:
        """Whether no MemRowSet was ever flushed."""
        return self._needs_log_from is not None

    def note_flushed(self) -> None:
        """Record that a superblock lists a flushed MemRowSet, so the log need no longer be complete."""
        with uninterrupted, self.applying:
            self._needs_log_from = None

    def wanted_anchors(self) -> dict[str, int]:
        """Return the first index that each owner needs. The last is IN_FLIGHT_OWNER. The caller holds `applying`."""
        wanted = {}
        for store in self._view.memory:
            wanted[f"memrowset {store.id}"] = store.rows.min_log_index
        if self._needs_log_from is not None:
            wanted[f"memrowset {self._view.memory[0].id}"] = self._needs_log_from
        for flushed in self._view.flushed:
            wanted[f"store {flushed.id}/{flushed.store.dms_id}"] = flushed.disk.memory.min_log_index
            if flushed.disk.flushing is not None:
                wanted[f"store {flushed.id}/{flushed.flushing_dms_id}"] = flushed.disk.flushing.min_log_index
        held = {owner: index for owner, index in wanted.items() if index is not None}
        held[IN_FLIGHT_OWNER] = self.applied_index + 1
        return held

    # -- history -------------------------------------------------------------------------------------------------------
    @property
    def history_mark(self) -> int:
        """Below this hybrid time versions may be gone."""
        return self._history_mark

    def keep_history(self, seconds: int) -> None:
        """Apply a new history retention setting of the table."""
        self._history_seconds = seconds

    def move_history_mark(self) -> int:
        """Advance the mark past versions that were replaced long enough ago, and return it for the step that drops
        them.
        """
        with uninterrupted, self.applying:
            mark = self.coming_history_mark
            self._history_mark = max(self._history_mark, mark)
            self._mark_to_store = max(self._mark_to_store, mark)
            return mark

    def history_to_store(self) -> tuple[int, tuple[TermStart, ...]]:
        """Return the history mark and the term starts for the next superblock. May block to read the log."""
        if self.lineage is None:
            return self._mark_to_store, ()
        with suppress(KuduStorageError):        # no flush may fail for this, and the next one tries again
            self.lineage.read_up_to(self.applied_index)
        return self._mark_to_store, self.lineage.starts

    @property
    def applied_point(self) -> AppliedPoint:
        """How far the tablet has got. The index is read first, so the timestamp covers it."""
        return AppliedPoint(self.applied_index, self.applied_timestamp)

    @property
    def ancient_history_mark(self) -> int:
        """The time below which a server rejects snapshots, even if the versions still exist, so that all replicas
        behave alike.
        """
        return max(self._history_mark, mark_by_age(self._history_seconds, self.time_us()))

    @property
    def coming_history_mark(self) -> int:
        """The mark up to which move_history_mark() would allow dropping. 0 means nothing, however little is readable.
        """
        return min(mark_by_age(self._history_seconds, self.time_us()), self.applied_timestamp + 1)

    # -- reading -------------------------------------------------------------------------------------------------------
    def explained(self, error: KuduStorageError) -> KuduStorageError:
        """Return the error to show a reader when files cannot be read."""
        if self.way_out is not None and is_loss(error):
            error.advice = self.way_out()
        return error

    def latest(self) -> Snapshot:
        """Return a snapshot of all applied operations."""
        latest = self._latest
        if latest.all_before <= self.applied_timestamp:
            self._latest = latest = Snapshot(self.applied_timestamp + 1)
        return latest

    def read_point(self, snapshot: Callable[[], Snapshot]) -> tuple[Snapshot, View]:
        """A snapshot and the view to read it from. Raises InvalidArgument below the history mark."""
        while True:
            seen = snapshot()
            view = self.view
            if seen.all_before >= self._history_mark:
                return seen, view
            if snapshot != self.latest:             # else the mark passed it just now: there is a newer one
                history = self._history._replace(mark=self._history_mark)
                raise InvalidArgument(history.refusal(seen.all_before), advice=history.advice)


def _schema_bytes(schema: Schema) -> bytes:
    message = pb.SchemaPB()
    schema.to_pb(message)
    for column in message.columns:      # Each write logs these bytes.
        column.ClearField("comment")
    return bytes(message.SerializeToString())
