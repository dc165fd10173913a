"""The operations that an owner runs on a tablet for guests."""
import contextlib
import functools
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final, Self

from kudu_storage._native.rows import ColumnBlock, RowBatch
from kudu_storage._native.tablet import FailedRow, message
from kudu_storage.common.background.openings import wait_for_cancelled_openings
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.embedded.log import Log
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.log_service import LogService
from kudu_storage.embedded.shared.logged_failures import logged_failures
from kudu_storage.embedded.shared.messages import DESCRIPTION, decode, encode
from kudu_storage.embedded.shared.service import AfterLog, Arguments, Aside, GuestRequest, OwnerService
from kudu_storage.errors import (
    InvalidArgument,
    LogBackpressure,
    NoSpace,
    OutcomeUnknown,
    SchemaMismatch,
    TransactionAborted,
    WaitTimeout,
)
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.ownership import check_owner
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.comparison import check_same
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.rounds import Rounds
from kudu_storage.table.conditions import Cells, Condition
from kudu_storage.table.key_ranges import WantedRange
from kudu_storage.table.outcomes import with_verdicts
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import Row
from kudu_storage.tablet.backends.change_stream import TabletChangeStream
from kudu_storage.tablet.backends.layout import DATA_DIRS_PER_TABLET
from kudu_storage.tablet.backends.local import LocalTabletBackend
from kudu_storage.tablet.backends.opening import create_local, open_local
from kudu_storage.tablet.backends.options import check_options
from kudu_storage.tablet.backends.which_tablet import choose, find
from kudu_storage.tablet.expiry import passes  # noqa: F401  # A takeover at exit or in a thread must not import.
from kudu_storage.tablet.scans.open_scan import OpenScan, Wanted
from kudu_storage.tablet.scans.range_reads import read_short_range
from kudu_storage.tablet.scans.scanner import ScanRequest
from kudu_storage.tablet.writes.sole_leader import FORMER_SCHEMAS_MAX, InFlight
from kudu_storage.tablet.writes.staged_write import StagedWrite
from kudu_storage.wal.anchors import Anchor

# What a guest may call, by its name in the protocol. All can be repeated.
METHODS: Final[dict[str, Callable[..., Any]]] = {
    "_estimate_rows": LocalTabletBackend.estimate_rows, "_version_column": lambda tablet: tablet.version_column,
    "stats": LocalTabletBackend.stats, "checksum": LocalTabletBackend.checksum, "count": LocalTabletBackend.count,
    "compact": LocalTabletBackend.compact, "flush": LocalTabletBackend.flush, "now": LocalTabletBackend.now,
    "expire_rows": LocalTabletBackend.expire_rows, "set_history_seconds": LocalTabletBackend.set_history_seconds,
    "_ttl": lambda tablet: tablet.ttl and tuple(tablet.ttl),
}
_QUICK_METHODS: Final = ("_estimate_rows", "_version_column", "_ttl", "stats")
# The arguments that are not options of opening. Only the pickles of release 0.7.0 have the last.
_NOT_OPTIONS: Final = ("create", "must_create", "schema", "table_name", "tablet_id", "fs_data_dirs", "fs_metadata_dir",
                       "fs_target_data_dirs_per_tablet", "ttl_column_id")
_LOOKUPS: Final = ("contains", "get", "get_many")
_QUICK_KEYS_MAX: Final = 100
_PART_BYTES: Final = 2 * MIB
_WITHDRAWAL_POLL_S: Final = 0.1


class TabletService(LogService):
    """Its arguments are those of Tablet.open(), or those of Tablet.create() with "must_create"."""

    kind = "tablet"

    def __init__(self, tablet: LocalTabletBackend) -> None:
        super().__init__(tablet.tablet_id, tablet.log)
        self.tablet = tablet
        self._guests_anchor: Anchor | None = None
        self._empty_batch = functools.lru_cache(FORMER_SCHEMAS_MAX)(_empty_batch)

    @classmethod
    def located(cls, arguments: Arguments, services: Iterable[OwnerService]) -> Arguments:
        """A guest in another container may know the data directories by other paths."""
        paths = [*arguments["fs_data_dirs"], *filter(None, [arguments["fs_metadata_dir"]])]
        for service in () if all(map(os.path.isdir, paths)) else services:
            assert isinstance(service, TabletService)
            roots = service.tablet.roots
            return {**arguments, "fs_data_dirs": roots.data_roots, "fs_metadata_dir": roots.metadata_root}
        return arguments

    @classmethod
    def find(cls, directory: str, arguments: Arguments) -> str | None:
        if arguments.get("must_create"):
            return None
        which = _roots(directory, arguments), arguments["tablet_id"], arguments["table_name"]
        which[0].unlock(provider_of(arguments.get("key")))
        return choose(*which).tablet_id if arguments["create"] is None else find(*which)

    @classmethod
    def open(cls, directory: str, arguments: Arguments) -> Self:
        options = {name: value for name, value in arguments.items() if name not in _NOT_OPTIONS}
        roots, table_name = _roots(directory, arguments), arguments["table_name"]
        schema = arguments["schema" if arguments.get("must_create") else "create"]
        check_owner(roots)
        wait_for_cancelled_openings(directory)
        check_options(options, schema)      # The guest may run a later release.
        open_tablet = functools.partial(open_local, cls, roots, None, options, face=Log,
                                        before_scheduling=cls.anchor_for_guests)
        if (found := cls.find(directory, arguments)) is not None:
            return open_tablet(found, schema)
        if table_name is None and not arguments.get("must_create"):
            table_name = "table"
        return create_local(
            open_tablet, roots, schema, table_name, arguments["tablet_id"], options.pop("history_seconds", None),
            arguments.get("fs_target_data_dirs_per_tablet", DATA_DIRS_PER_TABLET), None, options)

    def anchor_for_guests(self) -> Anchor:
        """The log is anchored before the maintenance manager can run log GC."""
        if self._guests_anchor is None:
            self._guests_anchor = self.log.anchors.register(self.log.first_index, "guests of the previous owner")
        return self._guests_anchor

    def admit(self, arguments: Arguments) -> Arguments:
        self.require_durability(arguments.get("durability", "fsync"))
        if arguments.get("create") is not None:
            check_same(self.tablet.schema, arguments["create"], self.tablet.path)
        self.tablet.require_version_column(arguments.get("version_column"))
        of_creation = ("must_create", "schema", "fs_target_data_dirs_per_tablet", "history_seconds")
        kept = {name: value for name, value in arguments.items()
                if not (arguments.get("must_create") and name in of_creation)}
        kept.update(self.require_archive(arguments))
        for name in "version_column", "ttl":        # They may be altered before a later owner opens the tablet.
            kept.pop(name, None)
        self.tablet.scrub_by(arguments)
        return {**kept, "tablet_id": self.key, "table_name": None, "create": None}

    def close(self, left_by: str | None = None) -> None:
        self.tablet.close(left_by)

    @property
    def has_failed(self) -> bool:
        return super().has_failed or self.tablet.rows.failure is not None

    def status(self) -> dict[str, Any]:
        pause = self.tablet.leader.transaction
        return {**super().status(), "table": self.tablet.table_name,
                "transaction": None if pause is None else {"process": pause.process, "seconds": pause.seconds}}

    def serve_tablet(self, request: GuestRequest, name: str, options: dict[str, Any]) -> object:
        if name not in METHODS:
            raise InvalidArgument(f"a shared tablet has no operation {name!r}")
        self.tablet.rows.require_usable()
        run = functools.partial(METHODS[name], self.tablet, **options)
        return run() if name in _QUICK_METHODS else Aside(run)

    # -- the schema ----------------------------------------------------------------------------------------------------
    def describe(self) -> tuple[int, Schema, str, str]:
        """Return the schema's version, the schema, the table's name and the tablet's id."""
        view = self.tablet.rows.view
        return view.schema_version, view.schema, self.tablet.table_name, self.key

    def serve_describe(self, request: GuestRequest, known_version: int) -> tuple[int, Schema, str, str] | None:
        self.tablet.rows.require_usable()
        description = self.describe()
        return None if description[0] == known_version else description

    def alter(self, alterer: SchemaAlterer, timeout: float | None) -> Schema:
        try:
            return self.tablet.alter(alterer, timeout=timeout)
        finally:
            for connection in tuple(self.connections):
                connection.send(message(DESCRIPTION, 0, encode(self.describe())))

    def welcome(self, connection: UnixConnection) -> None:
        super().welcome(connection)
        connection.send(message(DESCRIPTION, 0, encode(self.describe())))

    def serve_alter(self, request: GuestRequest, basis: tuple[Schema, int] | None, schema: Schema | None,
                    table_name: str | None, timeout: float | None, settings: dict[str, Any]) -> Aside:
        """Switch to a schema that a guest has computed from `basis`, the schema and the next column id.

        The result is None, or else the current basis, from which the guest has to compute it again.
        """
        def alter() -> tuple[Schema, int] | None:
            try:
                self.alter(_ComputedAlterer(basis, schema, table_name, settings), timeout)
            except _OutdatedBasis as outdated:
                return outdated.basis
            return None

        return Aside(alter) if basis is None else request.at_most_once("alter()", self.tablet.path, alter)

    # -- writing -------------------------------------------------------------------------------------------------------
    def serve_write(self, request: GuestRequest, client_schema: bytes, encoded: tuple[int, bytes, bytes],
                    conditions: dict[int, Condition] | None = None) -> AfterLog | Aside:
        """The result is the number of rejected rows, the first of them and, with conditions, the values that these
        found. `client_schema` is a pickle.
        """
        leader = self.tablet.leader
        batch = self._empty_batch(client_schema).restored(*encoded)
        batch.conditions = conditions

        def result(count: int, failures: list[FailedRow], values: dict[int, Cells]) -> tuple[object, ...]:
            return (count, failures, values) if conditions else (count, failures)

        def append() -> InFlight:
            return request.announcing(lambda announce: leader.append(batch, announce=announce))

        def finish(operation: InFlight) -> tuple[object, ...]:
            leader.wait(operation)
            return result(operation.failed_count, operation.failures, operation.values)

        def write() -> tuple[object, ...]:
            announced = request.announcement
            if announced is not None and (failures := self._recover(batch, *announced)) is not None:
                return result(len(failures), *self._verdicts(batch, failures, announced[2]))
            leader.wait_for_room()
            while True:
                try:
                    return finish(append())
                except LogBackpressure:
                    with contextlib.suppress(WaitTimeout):      # append() notices a withdrawal.
                        leader.wait_oldest(_WITHDRAWAL_POLL_S)

        if request.announcement is None and leader.has_room:
            with contextlib.suppress(LogBackpressure):
                return AfterLog(functools.partial(finish, append()))
        return Aside(write)

    def _recover(self, batch: RowBatch, term: int, index: int, timestamp: int) -> list[FailedRow] | None:
        """Return the rejected rows of a write that an earlier owner announced, or None if it is not in the log."""
        if not self._is_applied(term, index, timestamp):
            return None
        failures = logged_failures(self.log, OpId(term, index), batch)
        if failures is None:
            raise OutcomeUnknown("the owner of the shared directory ended after it applied a write, and the log does "
                                 "not say which of its rows were rejected", path=self.tablet.path,
                                 advice="read the rows")
        return failures

    def _is_applied(self, term: int, index: int, timestamp: int) -> bool:
        """Return whether the log has a write that an earlier owner announced. It is then durable and applied."""
        if self.find_announced(term, index, timestamp) is None:
            return False
        with contextlib.suppress(NoSpace):      # That is the outcome of a later write.
            self.tablet.leader.flush_log()
        self.tablet.leader.sync_log()
        return True

    def _verdicts(self, batch: RowBatch, failures: list[FailedRow],
                  timestamp: int) -> tuple[list[FailedRow], dict[int, Cells]]:
        """Find what an earlier owner has decided, from the rows as they were just before its write."""
        leader = self.tablet.leader
        if not batch.conditions and not (
                failures and (leader.version_column_id is not None or leader.has_oversized_rows(batch))):
            return failures, {}
        try:
            decision = leader.decide_again(batch, timestamp)
        except (InvalidArgument, SchemaMismatch) as error:
            raise OutcomeUnknown("the owner of the shared directory ended after it applied a write, whose results "
                                 f"cannot be found: {error.detail}", path=self.tablet.path,
                                 advice="read the rows") from error
        return with_verdicts(failures, decision.failures), decision.values

    # -- transactions --------------------------------------------------------------------------------------------------
    def serve_begin(self, request: GuestRequest, handle: int, timeout: float | None) -> Aside:
        """The result is the schema's version."""
        self.tablet.rows.require_usable()
        staged = request.held[handle] = StagedWrite(self.tablet.leader, self.tablet.reader_of,
                                                    request.connection.peer_pid)

        def begin() -> int:
            staged.begin(timeout)
            return self.tablet.rows.view.schema_version

        return Aside(begin)

    def serve_stage(self, request: GuestRequest, handle: int, kind: int, encoded: tuple[int, bytes, bytes],
                    condition: Condition | None) -> dict[str, Any] | None:
        return _staged(request, handle).stage(kind, self.tablet.leader.new_batch().restored(*encoded), condition)

    def serve_get_staged(self, request: GuestRequest, handle: int, key: object) -> Row | None:
        return _staged(request, handle).get(key)

    def serve_scan_staged(self, request: GuestRequest, handle: int, keys: tuple[Any, ...],
                          predicates: list[Predicate]) -> Aside:
        return Aside(functools.partial(_staged(request, handle).scan, WantedRange(*keys), predicates))

    def serve_commit(self, request: GuestRequest, handle: int) -> AfterLog | None:
        if request.announcement is not None and self._is_applied(*request.announcement):
            return None
        operation = request.announcing(_staged(request, handle).append)
        return None if operation is None else AfterLog(lambda: self.tablet.leader.wait(operation).timestamp)

    # -- reading -------------------------------------------------------------------------------------------------------
    def serve_look_up(self, request: GuestRequest, name: str, keys: Any, at: int | None) -> object:
        if name not in _LOOKUPS:
            raise InvalidArgument(f"a shared tablet has no lookup {name!r}")
        run = functools.partial(getattr(self.tablet, name), keys, at, None)
        return Aside(run) if at is not None or (name == "get_many" and len(keys) > _QUICK_KEYS_MAX) else run()

    def serve_get(self, request: GuestRequest, key: object) -> tuple[object, ...]:
        """The result is empty, or the names and the values of the row, which are faster to send than the row."""
        return () if (row := self.tablet.get(key, None, None)) is None else (row._columns, tuple(row))

    def serve_short_range(self, request: GuestRequest, *fields: Any) -> tuple[object, ...]:
        """It takes the fields of a WantedRange. The result is the names and the rows, or empty if they need a scan."""
        rows, keys = self.tablet.rows, WantedRange(*fields)
        rows.require_usable()
        snapshot, view = rows.read_point(rows.latest)
        if (blocks := read_short_range(view, snapshot, keys)) is None:
            return ()
        return keys.names_in(view.schema), [row for block in blocks for row in block.to_tuples()]

    def serve_open_scan(self, request: GuestRequest, handle: int, wanted: ScanRequest) -> object:
        """The result is the tablet's schema, the scan's schema, its snapshot's time and the index that it needs."""
        def open_scan() -> tuple[Schema, Schema, int, int]:
            scan = request.held[handle] = self.tablet.scan_opener().open_scan(wanted)
            return scan.columns, scan.schema, scan.moment, scan.op_index

        return Aside(open_scan)

    def serve_count_scan(self, request: GuestRequest, handle: int) -> Aside | None:
        """The result is None if the scan was opened by another owner."""
        return None if (scan := request.held.get(handle)) is None else Aside(scan.count)

    def serve_scan(self, request: GuestRequest, handle: int, pass_handle: int, wanted: Wanted | None,
                   returned_count: int) -> Aside | None:
        """The result is the next blocks of a pass and whether it has ended, or None if this owner does not hold it.

        `wanted` begins the pass, after the `returned_count` rows that an earlier owner has returned.
        """
        if wanted is not None and (scan := request.held.get(handle)) is not None:
            request.held[pass_handle] = _Pass(scan, wanted, returned_count)
        parts = request.held.get(pass_handle)
        return None if parts is None else Aside(parts.take)

    def serve_step_changes(self, request: GuestRequest, handle: int, rounds: Rounds, timeout_s: float) -> Aside:
        """Run one step of a change stream. The result is its new state, with the events of the step."""
        if (stream := request.held.get(handle)) is None:
            stream = request.held[handle] = _HeldStream(self.tablet.changes(None, True, timeout_s))
        return Aside(functools.partial(stream.step, rounds))


def _staged(request: GuestRequest, handle: int) -> StagedWrite:
    staged: StagedWrite | None = request.held.get(handle)
    if staged is None:
        raise TransactionAborted("the owner of the shared directory ended during the transaction",
                                 intact="nothing was written", advice="run the transaction again")
    return staged


def _roots(directory: str, arguments: Arguments) -> ServerRoots:
    return server_roots(directory, arguments["fs_data_dirs"], arguments["fs_metadata_dir"])


def _empty_batch(client_schema: bytes) -> RowBatch:
    return RowBatch(decode(client_schema))


class _OutdatedBasis(Exception):
    def __init__(self, basis: tuple[Schema, int]) -> None:
        self.basis = basis


class _ComputedAlterer(SchemaAlterer):
    """Stands in for a guest's alterer, whose steps are functions and cannot be sent."""

    def __init__(self, basis: tuple[Schema, int] | None, result: Schema | None, table_name: str | None,
                 settings: dict[str, Any]) -> None:
        super().__init__()
        self._settings = settings
        self._basis, self._result, self._table_name = basis, result, table_name

    def schema(self, schema: Schema, next_id: int) -> Schema:
        if self._result is None or self._basis != (schema, next_id):
            raise _OutdatedBasis((schema, next_id))
        return self._result


class _Pass:
    """One pass over the rows of an ordered scan, without the first `returned_count`."""

    def __init__(self, scan: OpenScan, wanted: Wanted, returned_count: int) -> None:
        self._blocks = self._read(scan, wanted, returned_count)

    @staticmethod
    def _read(scan: OpenScan, wanted: Wanted, returned_count: int) -> Iterator[ColumnBlock]:
        if returned_count:
            keys = replace(wanted, names=[column.name for column in scan.columns.key_columns], limit=returned_count)
            wanted = replace(wanted, after=scan._last_key_of(keys),
                             limit=None if wanted.limit is None else wanted.limit - returned_count)
        yield from scan._blocks(scan._scan(wanted), True)

    def take(self) -> tuple[list[ColumnBlock], bool]:
        blocks, size_bytes = [], 0
        for block in self._blocks:
            blocks.append(block)
            size_bytes += block.cell_bytes + len(block)
            if size_bytes >= _PART_BYTES:
                return blocks, False
        return blocks, True

    def close(self) -> None:
        """Drop the pass. A thread that is reading it finishes its part."""
        self._blocks = iter(())


class _HeldStream:
    def __init__(self, stream: TabletChangeStream) -> None:
        self._stream = stream

    def step(self, rounds: Rounds) -> Rounds:
        self._stream._rounds = rounds
        self._stream._step()
        return rounds

    def close(self) -> None:
        """End a step that waits. ChangeStream.close() would wait for it."""
        self._stream._is_closed = True
