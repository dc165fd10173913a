"""What `Tablet` needs of its backend, which is local (local.py), read-only (view.py) or shared (shared/backend.py).

A member without a docstring does what the member of `Tablet` with the same name documents. All are thread-safe.
"""
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from typing import Any, Final, Protocol

from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduStorageError, Unsupported, WrongType
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.methods import At
from kudu_storage.table.operations import Record, WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.result import Row
from kudu_storage.table.transaction import Staging
from kudu_storage.tablet.maintenance.operations import Done
from kudu_storage.tablet.writes.leader import AnyLeader
from kudu_storage.wal.log import BaseLog
lazy from kudu_storage.table.changes.iterator import ChangeStream
lazy from kudu_storage.table.key_ranges import KeyRanges, RangeArguments
lazy from kudu_storage.tablet.scans.scanner import Scanner, ScanOpener

_NO_LIMIT: Final = nullcontext()


class TabletBackend(Protocol):
    path: str
    tablet_id: str
    roots: ServerRoots
    front: Callable[[], object] | None = None       # a weak reference to its Tablet
    _key_ranges: KeyRanges | None = None

    @property
    def schema(self) -> Schema: ...
    @property
    def table_name(self) -> str: ...
    @property
    def version_column(self) -> str | None: ...
    @property
    def log(self) -> BaseLog: ...
    @property
    def closed(self) -> bool: ...
    def stats(self) -> dict[str, Any]: ...
    def refresh(self) -> None: ...
    def get(self, key: Any, at: At, timeout: Duration | None) -> Row | None: ...
    def get_many(self, keys: Iterable[Any], at: At, timeout: Duration | None) -> list[Row | None]: ...
    def get_range(self, arguments: RangeArguments, at: At, timeout: Duration | None) -> list[Row]: ...
    def contains(self, key: Any, at: At, timeout: Duration | None) -> bool: ...
    def scanner(self, timeout: Duration | None) -> Scanner: ...
    def changes(self, since: str | None, follow: bool, timeout: Duration) -> ChangeStream: ...
    def now(self) -> int: ...
    def checksum(self, at: At) -> int: ...
    def count(self, at: At) -> int: ...

    @cached_property
    def identity(self) -> tuple[str, str]:
        """A backup has the tablet's id too, so the directory is part of it."""
        return self.tablet_id, os.path.realpath(self.path)

    def key_ranges(self, schema: Schema) -> KeyRanges:
        """Return what checks the arguments of get_range(), creating a new one after a schema change."""
        ranges = self._key_ranges
        if ranges is None or ranges.schema is not schema:
            ranges = self._key_ranges = KeyRanges(schema, self.identity)
        return ranges

    def scan_opener(self) -> ScanOpener:
        """Return what opens scans. Unlike scanner(), it does not wait for another process."""

    def estimate_rows(self) -> int:
        """Return the number of live rows on disk, plus that of the keys in memory, deleted or not."""

    def new_operation(self, kind: RowOp, record: Record, expect: Mapping[str, Any] | None = None) -> WriteOperation:
        """Match a record with the columns. A read-only tablet can do that too."""

    def writer(self) -> AnyLeader:
        """Return the leader that takes batches. Raises TabletClosed, TabletFailed or ReadOnly."""

    def close(self, left_by: str | None) -> None:
        """`left_by` is the name of the exception that ended the tablet's block."""

    @property
    def writable(self) -> WritableTabletBackend | None:
        """This backend, or None if it is read-only."""
        return None

    def keeping[T](self, made: T) -> T:
        """Keep the `Tablet` alive as long as this object. A program may close or delete it when it is dropped."""
        vars(made)["_kept_tablet"] = self.front and self.front()
        return made

    def refusal(self, what: str) -> KuduStorageError:
        """Return the error for a member of `Tablet` that this backend does not offer."""
        return Unsupported(f"{what} is not available", path=self.path)

    # -- what differs only if another process may own the tablet -------------------------------------------------------
    can_change_owner: bool = False

    @property
    def known_schema(self) -> Schema:
        """The schema as this process last saw it."""

    @property
    def known_name(self) -> str:
        """The table's name as this process last saw it."""
        return self.table_name

    def limited(self, timeout: Duration | None) -> AbstractContextManager[None]:
        """Return a block in which all waits for the owner share one timeout."""
        return _NO_LIMIT

    def arguments_to_pickle(self) -> tuple[Any, ...]:
        """Return the arguments with which another process opens the same backend."""
        raise WrongType("an open tablet cannot be pickled or copied", advice="send its rows or scan results instead")


class WritableTabletBackend(TabletBackend, Protocol):
    """A local or a shared backend. `Tablet` has validated the arguments."""

    def alter(self, alterer: SchemaAlterer, timeout: float | None) -> Schema: ...
    def set_history_seconds(self, history_seconds: int, timeout: float | None) -> None: ...
    def expire_rows(self, timeout: float | None) -> int: ...
    def flush(self) -> None: ...
    def compact(self, budget: int) -> list[Done]: ...

    def write_arrow(self, data: Any, op: str, timeout: float | None, error_limit: int,
                    **hooks: Callable[..., bool]) -> WriteReport:
        """Write a frame as tablet/writes/arrow_writes.py does."""

    def new_staging(self) -> Staging:
        """Return what holds the writes of a new transaction."""

    @property
    def writable(self) -> WritableTabletBackend:
        return self
