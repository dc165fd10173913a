"""Tells when one query of DuckDB ends and the next begins, so that each has one snapshot of its own.

- DuckDB binds all tables of a query, which asks for their schemas, before it opens a stream, and it binds them again
  for every run. Unless more is known, a bind therefore begins a new snapshot.
- A call can bind more often: PIVOT first runs a query for the names of its columns. All streams that one call opens
  read the same snapshot.
- A call can bind without running, to make a relation, while an earlier query is still being fetched. That query keeps
  its snapshot.
- DuckDB binds a table once for each of its uses, and a stream does not say which it serves. So the streams of a table
  learn what the query needs of it from its first bind until its second.
"""
import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from kudu_storage.common import hybrid_time
from kudu_storage.table.sql.source import Moment, NeededRows, ReadPoint
lazy from kudu_storage.table.sql.evaluation import Evaluation


@dataclass(slots=True)
class _Call:
    thread_id: int
    at: ReadPoint
    has_bound: bool = False
    unbound_needs: dict[str, NeededRows] = field(default_factory=dict)
    filtered: Collection[str] = ()


class Snapshots:
    """The snapshots of queries that run one at a time: a new one for each or for a transaction, or `timestamp`."""

    def __init__(self, timestamp: int | None) -> None:
        self.restart(timestamp)

    def restart(self, timestamp: int | None) -> None:
        """Forget all earlier queries."""
        self._timestamp = timestamp
        self._transaction: Moment | None = None
        self.ordered: set[str] = set()      # see ReadPoint
        self.evaluation: Evaluation | None = None
        self._current = self._new()
        self._call: _Call | None = None

    def _new(self) -> ReadPoint:
        return ReadPoint(self._timestamp, self.ordered, self._transaction, self.evaluation)

    @property
    def is_in_transaction(self) -> bool:
        return self._transaction is not None

    def set_transaction(self, *, is_open: bool) -> None:
        """Record that DuckDB's transaction has begun or ended."""
        self._transaction = Moment(self._timestamp, hybrid_time.now()) if is_open else None

    @property
    def is_in_call(self) -> bool:
        return self._call is not None

    def expect(self, needs: dict[str, NeededRows], filtered: Collection[str] = ()) -> None:
        """Within a call, record what its next query needs of its tables and which it filters, by their IDs."""
        assert self._call is not None
        self._call.unbound_needs, self._call.at.needs, self._call.filtered = needs, {}, filtered
        if self.evaluation is not None:
            self.evaluation.use_count = 0

    def is_filtered(self, table_id: str) -> bool:
        """Whether the query that is being bound is expected to give the table's scan a filter (estimates.py)."""
        return (call := self._call) is not None and table_id in call.filtered

    def bind(self, table_id: str = "") -> None:
        """Record that DuckDB binds a table. It does so on the caller's thread."""
        if self.evaluation is not None:
            self.evaluation.use_count += table_id == self.evaluation.table_id
        if (call := self._call) is not None and call.thread_id == threading.get_ident():
            call.has_bound = True
            call.at.needs.pop(table_id, None)
            if table_id in call.unbound_needs:
                call.at.needs[table_id] = call.unbound_needs.pop(table_id)
        else:
            self._current = self._new()

    def current(self) -> ReadPoint:
        """Return the snapshot for a stream that DuckDB opens, on any thread."""
        if (call := self._call) is not None:
            self._current = call.at
        return self._current

    def call(self, function: Callable[[], Any], lazy_type: type) -> Any:
        """Call into DuckDB. Unless the result is a `lazy_type`, it may open further streams afterwards."""
        if self._call is not None:
            return function()
        try:
            call = self._call = _Call(threading.get_ident(), self._new())
            result = function()
            if call.has_bound and not isinstance(result, lazy_type):
                self._current = call.at
            return result
        finally:
            self._call = None
