"""What sessions and other writers need of a tablet's leader, which is in this process or in a shared tablet's owner.

sole_leader.py documents the methods.
"""
from __future__ import annotations

from typing import Any, Protocol, TypeVar

from kudu_storage._native.applying.commit_writer import FailedRow
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Cells
from kudu_storage.tablet.stores.ports import LogToken


class WrittenRows(Protocol):
    @property
    def schema(self) -> Schema: ...
    @property
    def closed(self) -> bool: ...
    @property
    def is_of_this_process(self) -> bool: ...
    @property
    def applied_timestamp(self) -> int | None: ...
    def require_usable(self) -> None: ...


class SentBatch(Protocol):
    """A batch between its append and its outcome."""

    batch: RowBatch | None
    timestamp: int
    failed_count: int
    failures: list[FailedRow]

    @property
    def token(self) -> LogToken: ...
    @property
    def values(self) -> dict[int, Cells]: ...
    @property
    def error(self) -> BaseException | None: ...
    @property
    def acknowledged(self) -> bool: ...
    @property
    def settled(self) -> bool: ...
    @property
    def is_lost(self) -> bool: ...


_Sent = TypeVar("_Sent", bound=SentBatch)


class BatchLeader(Protocol[_Sent]):
    """It takes back only the batches that it has returned itself."""

    @property
    def rows(self) -> WrittenRows: ...
    @property
    def has_room(self) -> bool: ...
    def new_batch(self, schema: Schema | None = None) -> RowBatch: ...
    def wait_for_room(self, timeout: float | None = None) -> None: ...
    def append(self, batch: RowBatch, after: _Sent | None = None) -> _Sent: ...
    def write(self, batch: RowBatch, timeout: float | None = None, after: _Sent | None = None) -> _Sent: ...
    def oldest(self) -> _Sent | None: ...
    def wait_oldest(self, timeout: float | None = None) -> None: ...
    def wait(self, operation: _Sent, timeout: float | None = None) -> _Sent: ...
    def settle(self, operation: _Sent) -> _Sent: ...


AnyLeader = BatchLeader[Any]
