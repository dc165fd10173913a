"""The tablet that `Tablet.open(shared=True)` returns. A call goes to this process's own tablet, or to the owner's."""
from __future__ import annotations

import contextlib
import datetime
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Self, TypeVar

from kudu_storage.common.arguments import seconds, values_in
from kudu_storage.common.hybrid_time import hybrid_time_of
from kudu_storage.common.refusals import refuse
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.time_limits import limited
from kudu_storage.common.times import Duration
from kudu_storage.embedded.shared.guest_rows import Description, GuestRows
from kudu_storage.embedded.shared.guest_scans import GuestChangeStream, GuestOpener, OwnerChangeStream
from kudu_storage.embedded.shared.guest_transaction import GuestStaging
from kudu_storage.embedded.shared.guest_writes import GuestLeader
from kudu_storage.embedded.shared.link import Link
from kudu_storage.embedded.shared.membership import Membership
from kudu_storage.embedded.shared.service import Arguments
from kudu_storage.embedded.shared.tablet_log import TabletLog
from kudu_storage.embedded.shared.tablet_service import TabletService
from kudu_storage.embedded.tablet import Tablet
from kudu_storage.embedded.transaction import Staging, abort_transactions
from kudu_storage.errors import KuduStorageError, TabletClosed, TransactionAborted, Unsupported, WrongType
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.missing_columns import Columns
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.result import Row, _row
from kudu_storage.table.row_changes import RowChange
from kudu_storage.table.row_writes import Operations, Outcomes
from kudu_storage.tablet.maintenance.operations import Done
from kudu_storage.tablet.scans.scanner import Scanner, ScanOpener
from kudu_storage.tablet.stores.history import checked_history_seconds
from kudu_storage.tablet.writes.leader import AnyLeader
from kudu_storage.tablet.writes.open_sessions import ClosingSessions
from kudu_storage.tablet.writes.open_transactions import require_no_transaction
from kudu_storage.tablet.writes.session import Session
from kudu_storage.wal.log import Log
from kudu_storage.wal.options import LogOptions

if TYPE_CHECKING:
    from kudu_storage.changes import ChangeStream

_At = int | datetime.datetime | None
_T = TypeVar("_T")


class SharedTablet(Tablet):
    """A tablet that any number of processes have open. It has the methods of `Tablet`, and can be used after a fork.

    Args:
        directory: The WAL root, without symbolic links.
        arguments: What the owner opens; see TabletService.
    """

    def __init__(self, roots: ServerRoots, directory: str, arguments: Arguments, log_options: LogOptions,
                 cell_bytes_max: int, timeout_s: float | None) -> None:
        self._roots = roots
        self.path = str(roots.wal_root)
        self._membership = membership = Membership(Link(directory, TabletService, arguments, TabletClosed), timeout_s)
        self._finalizer = membership.close_when_dropped(self, functools.partial(_close_quietly, membership))
        self._log_options = log_options
        service = membership.local
        try:        # An owner describes the tablet before it responds to a greeting.
            found = service.describe() if service else membership.link.description or membership.link.call(
                "describe", -1, timeout=timeout_s)
        except BaseException:
            self._finalizer()
            raise
        self._known = GuestRows(membership.link, Description(*found), cell_bytes_max)
        self.tablet_id = self._known.tablet_id

    def __reduce__(self) -> tuple[Any, ...]:        # type: ignore[override]
        return SharedTablet, (self._roots, self._membership.link.directory, self._membership.arguments_to_pickle(),
                              self._log_options, self._known.cell_bytes_max, None)

    @property
    def _own(self) -> Tablet | None:
        """The tablet, if this process owns it."""
        service = self._membership.local
        return None if service is None else service.tablet

    @property
    def _guest(self) -> GuestRows:
        rows, link = self._known, self._membership.link
        if rows.link is not link:       # in a forked child
            rows = self._known = GuestRows(link, rows.description, rows.cell_bytes_max)
        return rows

    def _keeping(self, made: _T) -> _T:
        """Keep this tablet open while something that it has made lives, as an unshared one is."""
        vars(made)["_shared_tablet"] = self
        return made

    def _call(self, name: str, **options: Any) -> Any:
        if (own := self._own) is not None:
            return getattr(own, name)(**options)
        with limited(options.get("timeout")):
            return self._membership.link.call("tablet", name, options)

    # -- opening and closing -------------------------------------------------------------------------------------------
    @property
    def closed(self) -> bool:
        return self._membership.link.is_closed

    def refresh(self) -> None:
        self._guest.require_usable()

    def _close(self, left_by: str | None) -> None:
        if self.closed:
            return
        self._finalizer.detach()
        abort_transactions(self)
        if (service := self._membership.local) is not None:
            self._guest.description = Description(*service.describe())
        sessions = ClosingSessions(self._guest, left_by)
        try:
            try:
                sessions.flush()
            finally:
                self._membership.link.close(left_by)
        except BaseException:
            sessions.end(may_raise=False)
            raise
        sessions.end(may_raise=True)

    # -- what it is ----------------------------------------------------------------------------------------------------
    @property
    def schema(self) -> Schema:
        return self._describe().schema if (own := self._own) is None else own.schema

    @property
    def table_name(self) -> str:
        return self._describe().table_name if (own := self._own) is None else own.table_name

    def _version_column(self) -> str | None:
        name: str | None = self._call("_version_column")
        return name

    def _describe(self) -> Description:
        return self._guest.description if self.closed else self._guest.describe()

    @property
    def log(self) -> Log:
        given, real = (f"{root}/wals/{self.tablet_id}" for root in (self.path, self._membership.link.directory))
        return self._keeping(TabletLog(self._membership, given, real, self._log_options))

    def stats(self) -> dict[str, Any]:
        return {**self._call("stats"), "path": self.path, "sharing": self._membership.status()}

    def _refusal(self, what: str) -> KuduStorageError:
        return Unsupported(f"{what} is not available with shared=True, because another process may own the tablet",
                           path=self.path)

    def __repr__(self) -> str:
        role = "closed" if self.closed else "shared" if self._own is None else "shared, owned by this process"
        return f"<Tablet {self.tablet_id} in {self.path!r}, {role}>"

    # -- writing -------------------------------------------------------------------------------------------------------
    def _writer(self) -> AnyLeader:
        if (own := self._own) is not None:
            return own._writer()
        rows = self._guest
        rows.require_usable()
        return GuestLeader(rows)

    def new_session(self, *arguments: Any, **options: Any) -> Session:
        return self._keeping(super().new_session(*arguments, **options))

    def _new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        if (service := self._membership.link.local) is not None:
            return WriteOperation(kind, service.tablet._rows.schema, record, expect)
        return self._guest.with_schema(lambda schema: WriteOperation(kind, schema, record, expect))

    @property
    def _write_schema(self) -> Schema:
        return self._guest.schema if (own := self._own) is None else own.schema

    @property
    def _known_name(self) -> str:
        return self._guest.description.table_name if (own := self._own) is None else own.table_name

    def _write_operations(self, operations: Operations, timeout: Duration | None) -> Outcomes:
        with limited(seconds(timeout)):
            while operations.is_atomic:
                # A change of owner aborts the batch's transaction, which has then written nothing.
                with contextlib.suppress(TransactionAborted):
                    return super()._write_operations(operations, timeout)
            return super()._write_operations(operations, timeout)

    def _write_arrow(self, data: Any, op: str, timeout: Duration | None, error_limit: int,
                     **hooks: Callable[..., bool]) -> WriteReport:
        with limited(seconds(timeout)):
            if self._own is None:
                self._describe()
            return super()._write_arrow(data, op, timeout, error_limit, **hooks)

    def _change(self, change_of: Callable[[Schema], RowChange], timeout: Duration | None) -> int:
        with limited(seconds(timeout)):
            return super()._change(lambda _: change_of(self.schema), timeout)

    def _new_staging(self) -> Staging:
        return GuestStaging(self._guest) if (own := self._own) is None else own._new_staging()

    def alter(self, alterer: SchemaAlterer, *, timeout: Duration | None = None) -> Schema:
        if (service := self._membership.local) is not None:
            return service.alter(alterer, seconds(timeout))
        if not isinstance(alterer, SchemaAlterer):
            raise WrongType(f"{alterer!r:.80} is not a table alterer", advice="new_table_alterer()")
        require_no_transaction(self.tablet_id)
        link, timeout = self._membership.link, seconds(timeout)
        with limited(timeout):
            basis = link.call("alter", None, None, None, timeout)
            while basis is not None:
                schema = alterer.schema(*basis)
                basis = link.call("alter", basis, schema, alterer.table_name, timeout, *alterer._version_columns)
            self._describe()
        return schema

    def _with_columns(self, columns: Columns, timeout: Duration | None) -> Self:
        with limited(seconds(timeout)):
            return super()._with_columns(columns, timeout)

    def set_history_seconds(self, history_seconds: int | str, *, timeout: Duration | None = None) -> None:
        require_no_transaction(self.tablet_id)
        self._call("set_history_seconds", history_seconds=checked_history_seconds(history_seconds),
                   timeout=seconds(timeout))

    def expire_rows(self, *, timeout: Duration | None = None) -> int:
        require_no_transaction(self.tablet_id)
        return int(self._call("expire_rows", timeout=seconds(timeout)))

    def flush(self) -> None:
        require_no_transaction(self.tablet_id)
        self._call("flush")

    def compact(self, *, budget: int | str = "256MiB") -> list[Done]:
        require_no_transaction(self.tablet_id)
        return list(self._call("compact", budget=parse_bytes(budget)))

    # -- reading -------------------------------------------------------------------------------------------------------
    def scanner(self, timeout: Duration | None = None) -> Scanner:
        if self._own is None:
            with limited(seconds(timeout)):
                self._guest.describe()
        return self._keeping(super().scanner(timeout))

    def _scan_opener(self) -> ScanOpener:
        return GuestOpener(self._guest) if (own := self._own) is None else own._scan_opener()

    def get(self, key: Any, *, at: _At = None, timeout: Duration | None = None) -> Row | None:
        link = self._membership.link
        if link.local is None and at is None and timeout is None \
                and (found := link.ask("get", self._plain(key))) is not None:
            return _row(*found) if found else None
        if (service := self._membership.local) is not None:
            return service.tablet.get(key, at=at, timeout=timeout)
        row: Row | None = self._look_up("get", self._plain(key), at, timeout)
        return row

    def get_many(self, keys: Iterable[Any], *, at: _At = None, timeout: Duration | None = None) -> list[Row | None]:
        if (own := self._own) is not None:
            return own.get_many(keys, at=at, timeout=timeout)
        rows = self._guest
        wanted = values_in(keys, "keys", "get_many([key])", rows.schema.primary_keys())
        return list(self._look_up("get_many", [rows.plain_key(key) for key in wanted], at, timeout))

    def contains(self, key: Any, *, at: _At = None, timeout: Duration | None = None) -> bool:
        if (service := self._membership.local) is not None:
            return service.tablet.contains(key, at=at, timeout=timeout)
        key = self._plain(key)
        found = self._membership.link.ask("look_up", "contains", key, None) if at is None and timeout is None else None
        return bool(self._look_up("contains", key, at, timeout) if found is None else found)

    def _plain(self, key: Any) -> object:
        return key if type(key) is int or type(key) is str else self._guest.plain_key(key)

    def _look_up(self, name: str, keys: object, at: _At, timeout: Duration | None) -> Any:
        with limited(seconds(timeout)):
            return self._membership.link.call("look_up", name, keys, _hybrid_time(at))

    def changes(self, since: str | None = None, *, follow: bool = True, timeout: Duration = 30.0) -> ChangeStream:
        if (own := self._own) is not None:
            return self._keeping(OwnerChangeStream(own, self._guest, since, follow, timeout))
        self._guest.require_usable()
        return self._keeping(GuestChangeStream(self._guest, since, follow, timeout))

    def now(self) -> int:
        return int(self._call("now"))

    def checksum(self, at: _At = None) -> int:
        return int(self._call("checksum", at=_hybrid_time(at)))

    def count(self, at: _At = None) -> int:
        return int(self._call("count", at=_hybrid_time(at)))

    def _estimate_rows(self) -> int:
        return int(self._call("_estimate_rows"))


refuse(SharedTablet, methods=("hold_files",), properties=("maintenance", "maintained"))


def _hybrid_time(at: _At) -> int | None:
    return None if at is None else hybrid_time_of(at)


def _close_quietly(membership: Membership[TabletService]) -> None:
    with contextlib.suppress(KuduStorageError):
        membership.link.close("the end of the tablet's use")
