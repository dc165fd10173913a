"""Validates a NewScanRequestPB, picks its timestamp and opens the scan. Reads no file and never waits.

The checks are in Kudu's order (tserver/tablet_service.cc), so a request with two mistakes gets the same code.
"""
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica.responses import altered, clock_unconfirmed
from kudu_servers.tserver.scans.ports import Readable
from kudu_servers.tserver.scans.projections import AskedColumns, asked_columns
from kudu_servers.tserver.scans.refusals import bad_spec, invalid
from kudu_servers.tserver.scans.selections import VALUE_BYTES, selection_of
from kudu_storage._native.base import HybridClock
from kudu_storage.common.hybrid_time import AHEAD_US_MAX
from kudu_storage.common.limits import KIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.marks import mark_in
from kudu_storage.tablet.scans.served_scan import (
    Form,
    RowFilter,
    ScanBatch,
    ScanPoint,
    ServedScan,
    only_batch,
    short_plan,
)
from kudu_storage.tablet.scans.tablet_scan import max_height

READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES = 1, 2, 3       # kudu.ReadMode
UNORDERED, ORDERED = 1, 2                                       # kudu.OrderMode
PADDED, COLUMNAR = 1, 2                                         # kudu.tserver.RowFormatFlags
ANY_REPLICA, LEADER, LINEARIZABLE = 0, 1, 2                     # kudu_storage.LeaderReadPB.Requirement, or none
_REQUIREMENT: Final = pb.LeaderReadPB.DESCRIPTOR.fields_by_name["requirement"].number
_ANCIENT: Final = "is earlier than the ancient history mark"    # backup tools look for these words
_SETTINGS: Final = {"projected_columns", "read_mode", "order_mode", "cache_blocks", "row_format_flags", "authz_token"}
# For the estimate: what a scan holds of each column of a rowset, and of all columns in a batch.
_DECODER_BYTES: Final = 24 * KIB
_BLOCK_BYTES: Final = 64 * KIB
_DICTIONARY_BYTES: Final = 256 * KIB
_CELLS_BYTES: Final = 1024 * KIB
_STRING_BYTES: Final = 256      # a guess: the size of flushed strings is not known before they are read


class NewScan:
    """A validated scan. All methods raise TabletRefusal. `key` is key_of() for the tablet's current schema."""

    def __init__(self, message: pb.NewScanRequestPB, tablet: Readable, is_checksum: bool,
                 key: bytes | None = None) -> None:
        self._message = message
        self.tablet = tablet
        if (mark := mark_in(message)) and mark not in tablet.marks:
            raise altered()
        self._columns = asked_columns(message.projected_columns)
        self._ordered = message.order_mode == ORDERED
        if message.order_mode != UNORDERED and not (self._ordered and message.read_mode == READ_AT_SNAPSHOT):
            raise bad_spec("a scan must be UNORDERED, or ORDERED with the read mode READ_AT_SNAPSHOT")
        view = tablet.rows.view
        self._layout = view.layout
        self._selection = (selection_of(message, view, ordered=self._ordered) if key is None
                           else RowFilter((), key, key + b"\0", None, [key]))
        self._form: Form = "checksum" if is_checksum else _form_of(message.row_format_flags)
        self._since: int | None = message.snap_start_timestamp if message.HasField("snap_start_timestamp") else None

    @property
    def values_bytes(self) -> int:
        """The memory that the scan's predicate values and keys use, beyond their size in the request."""
        predicates, keys = self._selection.predicates, self._selection.keys or ()
        return VALUE_BYTES * (sum([len(predicate.cells) for predicate in predicates]) + len(keys)) + sum(map(len, keys))

    def expected_bytes(self, batch_bytes: int) -> int:
        """Estimate the memory that the scan will hold, until that can be measured. A list of keys needs none."""
        selection, view, columns = self._selection, self.tablet.rows.view, self._columns
        if selection.keys is not None:
            return 0
        row_bytes = 1 + columns.fixed_bytes + columns.string_count * _STRING_BYTES
        flushed_bytes = [row_bytes * rowset.row_count for rowset in view.rowsets]
        tablet_bytes = sum(flushed_bytes) + sum(rows.content_bytes for rows in view.memrowsets)
        rowset_count, rowset_bytes = min(len(flushed_bytes), 1), max(flushed_bytes, default=0)
        if self._ordered:       # the merge reads all rowsets that overlap at a key
            rowset_count = max_height(view.rowsets, selection.lower, selection.upper)
        column_count = len(columns.messages) + len(selection.predicates)
        blocks_bytes = column_count * _BLOCK_BYTES + columns.string_count * _DICTIONARY_BYTES
        reader_bytes = column_count * _DECODER_BYTES + min(blocks_bytes + _CELLS_BYTES, 2 * rowset_bytes)
        return min(2 * batch_bytes + _CELLS_BYTES, 3 * tablet_bytes) + rowset_count * reader_bytes

    def pick_timestamp(self, clock: HybridClock) -> int | None:
        """Return the timestamp to read at, which the tablet may have to wait for, or None for the latest rows."""
        message, mode, clean_time = self._message, self._message.read_mode, self.tablet.clean_time
        if not clean_time:
            raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.UNINITIALIZED,
                                "this replica has not yet learned the commit index from a leader")
        if mode not in (READ_LATEST, READ_AT_SNAPSHOT, READ_YOUR_WRITES):
            raise TabletRefusal(TabletError.INVALID_SCAN_SPEC, AppStatus.NOT_SUPPORTED, "unknown read mode")
        if self._since is not None and not self._ordered:
            raise bad_spec("a diff scan (one with a start timestamp) must be ORDERED and READ_AT_SNAPSHOT")
        if mode == READ_LATEST:
            return None
        propagated = _validated(clock, message.propagated_timestamp, "the propagated timestamp")
        clock.observe(propagated)
        if mode == READ_AT_SNAPSHOT and not message.HasField("snap_timestamp") and clock.is_unconfirmed:
            raise clock_unconfirmed()
        at = clock.timestamp()
        if mode == READ_YOUR_WRITES:
            return max(propagated + 1, clean_time, self.tablet.oldest_read_time, self.tablet.rows.history_mark)
        if message.HasField("snap_timestamp"):
            at = _validated(clock, message.snap_timestamp, "the snapshot time")
            self._check_age(at, "end")
            if clock.is_far_ahead(self.tablet.rows.applied_timestamp) and not clock.is_far_ahead(at):
                raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE,
                                    f"a snapshot at {at} would lack acknowledged writes: this replica has writes with "
                                    "timestamps in the future, because a server's clock is or was wrong")
        if self._since is not None:
            self._check_age(self._since, "start")
            if self._since > at:
                raise invalid(TabletError.INVALID_SNAPSHOT,
                              f"start timestamp {self._since} must be less than or equal to end timestamp {at}")
        return at

    def _check_age(self, timestamp: int, which: str) -> None:
        """Reject a timestamp below the ancient history mark.

        Older versions may still exist, but the response must not depend on when a replica last compacted.
        """
        mark = self.tablet.rows.ancient_history_mark
        if timestamp < mark:
            raise invalid(TabletError.INVALID_SNAPSHOT, f"snapshot scan {which} timestamp {_ANCIENT}: {timestamp} is "
                                                        f"below {mark}; see --tablet_history_max_age_sec")

    def open(self, at: int | None) -> ServedScan:
        """Open the scan once the tablet's clean time has reached `at`. It has the current schema, whatever the
        snapshot.
        """
        point, selection = self._read_point(at), self._selection
        if point.view.layout is not self._layout:       # it was altered while the scan waited
            selection = selection_of(self._message, point.view, ordered=self._ordered)
        projection = self._columns.projection(point.view.layout, ordered=self._ordered, is_diff=self._since is not None)
        return ServedScan(point, projection, selection, self._form, cache_blocks=self._message.cache_blocks)

    def at_once(self, at: int | None, size_bytes: int) -> ScanBatch | None:
        """Return the complete result of a short scan, or None if it needs a worker. Also raises READ_ERRORS."""
        point = self._read_point(at)
        if self._since is not None or point.view.layout is not self._layout:
            return None
        projection = self._columns.projection(point.view.layout, ordered=self._ordered, is_diff=False)
        return only_batch(point, projection, self._selection, self._form, size_bytes,
                          reads_resident=self._message.cache_blocks)

    def _read_point(self, at: int | None) -> ScanPoint:
        try:
            return ScanPoint.of(self.tablet.rows, at, self._since)
        except InvalidArgument as error:
            raise invalid(TabletError.INVALID_SNAPSHOT, f"the snapshot {_ANCIENT}: {error.detail}") from None


class ScanSettings(NamedTuple):
    """What the short scans of a client have in common (short_requests.pyx). They are unordered and READ_LATEST."""

    columns: AskedColumns
    form: Form
    cache_blocks: bool
    needs_leader: bool
    is_linearizable: bool
    mark: bytes


def settings_of(fields: bytes) -> ScanSettings | None:
    """Validate some fields of a NewScanRequestPB. Returns None if they ask for anything else, or are invalid."""
    try:
        message = pb.NewScanRequestPB.FromString(fields)
        requirement, mark = requirement_of(message), mark_in(message)
        if len(UnknownFieldSet(message)) != bool(requirement) + bool(mark) \
                or not _SETTINGS.issuperset(field.name for field, _ in message.ListFields()):
            return None
        message.tablet_id = b""     # it is required
        if message.read_mode != READ_LATEST or message.order_mode != UNORDERED or not message.IsInitialized():
            return None
        return ScanSettings(asked_columns(message.projected_columns), _form_of(message.row_format_flags),
                            message.cache_blocks, bool(requirement), requirement == LINEARIZABLE, mark)
    except (DecodeError, TabletRefusal):
        return None


def plan_of(settings: ScanSettings, layout: Any) -> Any:
    """Return short_plan() for the layout of a tablet's view. Raises TabletRefusal."""
    projection = settings.columns.projection(layout, ordered=False, is_diff=False)
    return short_plan(layout, projection, settings.form, reads_resident=settings.cache_blocks)


def requirement_of(message: pb.NewScanRequestPB) -> int:
    """Return what the scan requires of the replica's role. Raises TabletRefusal for a value that is not known."""
    requirement = ANY_REPLICA
    extensions: Any = UnknownFieldSet(message)      # Its stub does not say that it is iterable.
    for field in extensions:
        if field.field_number == _REQUIREMENT:
            if field.data not in (LEADER, LINEARIZABLE):
                raise TabletRefusal(TabletError.INVALID_SCAN_SPEC, AppStatus.NOT_SUPPORTED,
                                    "unknown requirement for the replica's role")
            requirement = field.data
    return requirement


def must_catch_up(message: pb.NewScanRequestPB, tablet: Readable) -> bool:
    """Return whether the scan leaves its timestamp to a replica that has not caught up yet."""
    return message.read_mode in (READ_LATEST, READ_YOUR_WRITES) and not tablet.has_caught_up


def _form_of(flags: int) -> Form:
    if not flags & COLUMNAR:
        return "padded" if flags & PADDED else "rowwise"
    if flags != COLUMNAR:
        raise bad_spec("the columnar layout cannot be combined with other row format flags")
    return "columnar"


def _validated(clock: HybridClock, timestamp: int, what: str) -> int:
    if not clock.is_plausible(timestamp):
        raise invalid(TabletError.INVALID_SNAPSHOT, f"{what} {timestamp} is in the future: more than "
                                                    f"{AHEAD_US_MAX // 1_000_000} s after {clock.reading()}")
    return timestamp
