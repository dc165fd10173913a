"""The load generator: several threads write natively generated rows, each from its own sequence of numbers.

The numbers are those of `kudu perf loadgen`, so runs with the same start collide, and a run can delete its own rows.
"""
import threading
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final
from uuid import uuid4

from kudu_storage._native.base import uninterrupted
from kudu_storage._native.rows import ArrowStream, ColumnBlock, generated_block
from kudu_storage.client.arrow_writes import Connected, write_frame
from kudu_storage.client.cluster.partitioning import HashLevel, Partitions
from kudu_storage.client.schema import INT32, INT64, STRING, schema_builder
from kudu_storage.errors import KuduStorageError, RowError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.outcomes import WriteReport
lazy from kudu_storage.client.cluster.deadlines import Deadline
lazy from kudu_storage.client.cluster.tables import TableInfo

_BLOCK_ROWS: Final = 20_000
_SIGNALS_S: Final = 0.5
_SPAN_MAX: Final = 2**63 - 1
_KEY: Final = "key"


@dataclass(frozen=True, slots=True)
class Load:
    """The rows to write. If `rows_per_thread` is None, there is no limit."""

    threads: int = 2
    rows_per_thread: int | None = 1000
    first_number: int = 0
    random_keys: bool = False
    random_values: bool = False
    text_bytes: int = 32
    text: bytes = b""

    def span(self, key_columns: int) -> int:
        """Return how many numbers one thread uses for its keys."""
        most = _SPAN_MAX // self.threads
        return most if self.rows_per_thread is None else min(self.rows_per_thread * key_columns, most)

    def blocks(self, schema: Schema, thread: int, stop: threading.Event) -> Iterator[ColumnBlock]:
        """The rows of one thread."""
        seed = (thread * self.span(schema.key_column_count) + self.first_number) % 2**64
        row = 0
        while not stop.is_set() and (self.rows_per_thread is None or row < self.rows_per_thread):
            count = _BLOCK_ROWS if self.rows_per_thread is None else min(_BLOCK_ROWS, self.rows_per_thread - row)
            yield generated_block(schema, row, count, seed=seed, random_keys=self.random_keys,
                                  random_values=self.random_values, text_bytes=self.text_bytes, text=self.text)
            row += count


@dataclass(slots=True)
class Loaded:
    """The result of a run."""

    seconds: float
    is_interrupted: bool = False        # before its end
    reports: list[WriteReport] = field(default_factory=list)
    failures: list[KuduStorageError] = field(default_factory=list)

    @property
    def rows(self) -> int:
        """The number of rows that were written or rejected."""
        return sum(report.rows + report.refused for report in self.reports)

    @property
    def refused(self) -> int:
        return sum(report.refused for report in self.reports)

    def errors(self) -> Iterator[tuple[int, tuple[RowError, ...]]]:
        """Iterate over the threads that had row errors, with those errors."""
        return ((thread, report.errors) for thread, report in enumerate(self.reports) if report.errors)


def write_load(client: Connected, table: TableInfo, load: Load, kind: str, timeout_s: float,
               errors_max: int) -> Loaded:
    """Write the load, or delete it if `kind` is "delete". After Ctrl-C, the rows in flight are still reported."""
    schema = table.client_schema
    names = [column.name for column in (schema.key_columns if kind == "delete" else schema)
             if not column.auto_incrementing]
    written = schema.project(names)
    done, stop = Loaded(0.0), threading.Event()

    def write(thread: int) -> None:
        try:
            stream = ArrowStream(written, load.blocks(written, thread, stop))
            reports[thread] = write_frame(client, table, stream, kind, timeout_s=timeout_s, error_limit=errors_max)
        except KuduStorageError as error:
            done.failures.append(error)
        except Exception as error:      # Otherwise the load would count as complete without this thread's rows.
            done.failures.append(KuduStorageError(f"writer thread {thread} failed: {error!r}"))

    reports: dict[int, WriteReport] = {}
    threads = [threading.Thread(target=write, args=(thread,), name=f"load {thread}", daemon=True)
               for thread in range(load.threads)]
    began = time.monotonic()
    try:
        with uninterrupted:             # else a thread might be started that is never joined
            for one in threads:
                one.start()
        _wait_for(threads)
    except KeyboardInterrupt:
        stop.set()
        done.is_interrupted = load.rows_per_thread is not None
        _wait_for(threads)
    done.seconds = time.monotonic() - began
    done.reports = [reports.get(thread, WriteReport(0)) for thread in range(load.threads)]
    return done


def _wait_for(threads: Iterable[threading.Thread]) -> None:
    """Wait for all threads to end. This polls, because a signal just before a wait would not interrupt it."""
    for one in threads:
        while one.is_alive():
            one.join(_SIGNALS_S)


async def make_load_table(client: Connected, load: Load, database: str, buckets: int, ranges: int, replicas: int,
                          timeout_s: float) -> str:
    """Create a table whose ranges the load's threads fill in parallel, and return its name."""
    builder = schema_builder()
    builder.add_column(_KEY, INT64, primary_key=True)
    builder.add_column("int_val", INT32)
    builder.add_column("string_val", STRING)
    name = f"{database and database + '.'}loadgen_auto_{uuid4().hex}"
    width = load.span(1) * load.threads // ranges
    splits = tuple({0: (load.first_number + number * width).to_bytes(8, "little")} for number in range(1, ranges))
    await client.cluster.catalog.create(
        name, builder.build(), Partitions((HashLevel((_KEY,), buckets),) if buckets > 1 else (), (_KEY,), (), splits),
        Deadline(timeout_s), num_replicas=replicas or None)
    return name
