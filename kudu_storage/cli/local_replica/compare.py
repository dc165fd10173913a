"""`kudu-storage local_replica compare`: checks that replicas have the same rows. The work is in replay/comparison.py.

Exit codes: 0 if all replicas were compared and are equal, 1 if they differ or one cannot be compared, 2 for usage
errors.
"""
import sys
from collections.abc import Iterator, Sequence
from typing import Final

import click

from kudu_storage.cli.flags import FlagCommand
from kudu_storage.cli.hybrid_time import HybridTime
from kudu_storage.cli.keys import with_keys
from kudu_storage.cli.progress import ProgressLine, StatusLine
from kudu_storage.cli.roots import with_history_age
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.replay.comparison import ComparedReplica, Comparison, compare_replicas
lazy from kudu_storage.replay.row_differences import Cells, Difference
lazy from kudu_storage.schema.cell_text import debug_text
lazy from kudu_storage.schema.schema import ColumnSchema

_CELL_CHARACTERS_MAX: Final = 100


@click.command("compare", cls=FlagCommand)
@click.argument("folders", metavar="DIR DIR...", nargs=-1, required=True)
@click.option("--tablet", metavar="ID",
              help="ID of the tablet to compare, if the directories have several tablets in common.")
@click.option("--at", type=HybridTime(), metavar="TIMESTAMP",
              help="Compare only operations before this hybrid time. Default: up to the last operation that all "
                   "replicas have applied.")
@with_history_age
@click.option("--quiet", is_flag=True, help="Do not show progress.")
@with_keys
def compare(folders: tuple[str, ...], tablet: str | None, at: int | None, history_seconds: int | None,
            quiet: bool) -> None:
    """Compare the rows of a tablet's replicas and report the first row that differs.

    Each DIR is the directory of a stopped server or of an embedded tablet. If the data directories are elsewhere, list
    them after commas: WAL_DIR,DATA_DIR,DATA_DIR. Everything is opened read-only. Columns that differ between the
    replicas are listed and left out. Consecutive differing rows are reported as one range, of at most 1000 rows. The
    checksums are those of `cluster ksck --checksum_scan`.
    """
    if len(folders) < 2:
        raise click.UsageError("specify the directories of at least two replicas")
    lines = _Lines(quiet=quiet)
    try:
        found = compare_replicas(folders, tablet, at=at, history_seconds=history_seconds, reading=lines.reading,
                                 comparing=lines.comparing)
    finally:
        lines.close()
    out = ByteExactOutput()
    for text in comparison_lines(found):
        out.write(text + "\n")
    sys.exit(0 if found.is_equal else 1)


class _Lines:
    """Prints progress: a line for each replica that is read, and then one for the comparison."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet
        self._line: StatusLine | None = None
        self._is_reading = False

    def reading(self, place: str) -> ProgressLine:
        self.close()
        line = ProgressLine(place, quiet=self._quiet)
        self._line, self._is_reading = line, True
        return line

    def comparing(self, rows: int) -> None:
        if self._line is None or self._is_reading:
            self.close()
            self._line, self._is_reading = StatusLine(quiet=self._quiet), False
        if self._line.is_due():
            self._line.show(f"{rows} rows compared, {rows / self._line.elapsed_s:,.0f}/s")

    def close(self) -> None:
        if self._line is not None:
            self._line.close()


def comparison_lines(found: Comparison) -> Iterator[str]:
    """Format the result as text. The last line is a summary."""
    yield f"Tablet {found.tablet_id}" + (f", rows as of {found.moment}" if found.compared else "")
    newest = max(replica.applied.index for replica in found.replicas)
    for replica in found.replicas:
        yield f"  {replica.place}: {_replica_text(replica, found, newest)}"
    if found.logs_differ:
        yield f"logs differ: {found.logs_differ}"
    for text in found.schema_differences:
        yield f"schemas differ: {text}"
    if not found.compared:
        yield "no rows were compared"
        return
    if found.difference is not None:
        yield from _difference_lines(found.difference, found.columns, found.compared)
        return
    where = "" if not found.schema_differences else " in the columns that all have"
    count = "all" if len(found.compared) == len(found.replicas) else f"the {len(found.compared)} that were compared"
    when = "" if all(replica.applied.index == newest for replica in found.compared) else f" as of {found.moment}"
    yield f"equal{when}: {count} have the same {found.compared[0].rows} rows{where}"


def _replica_text(replica: ComparedReplica, found: Comparison, newest: int) -> str:
    if replica.trouble is not None:
        return f"not compared: {replica.trouble}"
    text = f"{replica.rows} rows, checksum {replica.checksum}" if found.compared else "not compared"
    if replica.awaiting:
        text += f", with {replica.awaiting} of its log's operations that it has not applied yet"
    behind = newest - replica.applied.index
    return f"{text}; it ends at operation {replica.applied}, {behind} behind" if behind else text


def _difference_lines(difference: Difference, columns: Sequence[ColumnSchema],
                      replicas: Sequence[ComparedReplica]) -> Iterator[str]:
    first = difference.key_row
    differing = [i for i, column in enumerate(columns) if not column.is_key
                 and len({cells[i] for cells in difference.first if cells is not None}) > 1]
    if not differing:       # some lack the row, and it is the same in the others
        differing = [i for i, column in enumerate(columns) if not column.is_key]
    yield f"the first row that differs: {_cells_text(columns, first, _keys(columns))}"
    for replica, cells in zip(replicas, difference.first, strict=True):
        yield f"  {replica.place}: " + ("no such row" if cells is None else
                                        _cells_text(columns, cells, differing) or "the row is there")
    key = _cells_text(columns, first, _keys(columns))
    if difference.rows == 1:
        yield f"different: the row {key}, and equal up to there"
        return
    more = " or more" if difference.is_cut else ""
    yield (f"different: {difference.rows}{more} consecutive rows, from {key} to "
           f"{_cells_text(columns, difference.last, _keys(columns))}, and equal up to there")


def _keys(columns: Sequence[ColumnSchema]) -> list[int]:
    return [i for i, column in enumerate(columns) if column.is_key]


def _cells_text(columns: Sequence[ColumnSchema], cells: Cells, places: Sequence[int]) -> str:
    texts = [(columns[i].name, debug_text(columns[i], cells[i])) for i in places]
    return ", ".join(f"{name}={text[:_CELL_CHARACTERS_MAX]}{'...' if len(text) > _CELL_CHARACTERS_MAX else ''}"
                     for name, text in texts)
