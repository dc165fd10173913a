"""The scan interface between query engines and whatever holds rows: a cluster's table, a tablet, a server's files.

- A scan returns exactly the rows that satisfy all of its predicates. NULL and NaN satisfy no comparison.
- All scans that are given the same Moment read the same snapshot.
- A scan may be started in one thread and continued in others, one at a time. Dropping it releases what it holds.
- Rows come in any order, unless the ReadPoint lists the table as ordered. Then they come tablet by tablet in key order,
  which depends neither on the projection, nor on the replica, nor on flushes and compactions.
"""
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from kudu_storage._native.base import StepLock
from kudu_storage._native.rows import ColumnBlock
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
lazy from kudu_storage.table.sql.ddl import DdlResult, Listing, Statement
lazy from kudu_storage.table.trial import TrialTarget

# Writes an Arrow stream to a table with the named row operation, and reports the rejected rows.
type Sink = Callable[[Any, str], WriteReport]


@dataclass(slots=True)
class NeededRows:
    """The rows of a table without which a query's result would change.

    Attributes:
        predicates: They all satisfy these.
        limit: Any so many of the matching rows suffice.
        rankings: The rows of these suffice.
        is_counted: Beside the rankings, the query needs the number of matching rows.
        unproven: `limit` and `rankings` hold only if the engine gives the scan its filters on these columns.
    """

    predicates: tuple[Predicate, ...] = ()
    limit: int | None = None
    rankings: tuple[Ranking, ...] = ()
    is_counted: bool = False
    unproven: set[str] = field(default_factory=set)


class Moment:
    """The time of a snapshot. Unless it is given, the first scan chooses it while holding `lock`."""

    def __init__(self, timestamp: int | None = None, began: int | None = None) -> None:
        self.timestamp = timestamp      # a hybrid time
        self.began = began              # the hybrid time of a transaction's BEGIN, for a source that has no server
        self.lock = StepLock("the choice of a query's snapshot", held_long=True)


class ScanWatcher(Protocol):
    """Learns of each scan of a query, and may replace its rows. The query of a write has one (evaluation.py)."""

    moment: Moment

    def opened(self, source: Source, columns: Sequence[str], predicates: Sequence[Predicate],
               at: ReadPoint) -> Iterator[ColumnBlock] | None:
        """Return the scan's rows if they are not the stored ones."""


class ReadPoint:
    """What one query reads. The queries of a transaction share a Moment."""

    def __init__(self, timestamp: int | None = None, ordered: Collection[str] = (),
                 shared: Moment | None = None, evaluation: ScanWatcher | None = None) -> None:
        self.moment = evaluation.moment if evaluation else shared or Moment(timestamp)
        self.evaluation = evaluation    # if the query is that of a write
        self.ordered = ordered          # the IDs of the tables whose rows the query matches by position
        self.needs: dict[str, NeededRows] = {}      # by table ID; a table without an entry is needed whole
        self.lock = self.moment.lock

    @property
    def timestamp(self) -> int | None:
        return self.moment.timestamp

    @timestamp.setter
    def timestamp(self, chosen: int | None) -> None:
        self.moment.timestamp = chosen

    def __reduce__(self) -> tuple[type[ReadPoint], tuple[int | None]]:
        return ReadPoint, (self.timestamp,)


class Source(Protocol):
    """Rows that an engine can scan. It is thread-safe."""

    @property
    def schema(self) -> Schema:
        """The columns."""

    @property
    def origin(self) -> object:
        """The client, tablet or directories. Only sources of the same origin may share a ReadPoint."""

    @property
    def table_id(self) -> str:
        """What identifies the table within its origin."""

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        """Yield the matching rows. Without columns, the blocks only count rows. A limit is positive."""

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        """Yield the rows of the rankings, and perhaps other matching rows (table/rankings.py), in any order."""

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        """Return a source for each tablet that may have matching rows, for engines that read them in parallel."""

    def estimate_rows(self) -> int | None:
        """Return the approximate number of rows without reading them, or None. Engines order joins by it."""


class Catalog(Protocol):
    """Sources by name. Both methods are called for every statement, so that it sees the current tables."""

    def names(self) -> Sequence[str]:
        """Return the names of all tables."""

    def open(self, name: str) -> Source:
        """Return the table with one of these names."""


class Target(NamedTuple):
    """A table that a statement writes to. `destination` tells a dry run which rows the table would reject."""

    table: Any                  # a blocking table
    timeout_s: float | None     # of each of its requests
    source: Source
    write: Sink
    destination: "Callable[[RowOp], TrialTarget]"


class WritableCatalog(Catalog, Protocol):
    """A catalog whose connections may have `writable=True`."""

    def open_for_writing(self, name: str) -> Target:
        """Return the table with one of the names."""

    def run_ddl(self, statement: Statement, time_zone: str, query_schema: Any = None) -> DdlResult | Listing:
        """Execute a statement. CREATE TABLE ... AS gets the Arrow schema of its query, and leaves the table empty."""
