"""Counts rows for a caller that shows progress, and writes rows that must all be accepted."""
from collections.abc import Callable
from dataclasses import dataclass

from kudu_storage.client.arrow_writes import Connected, write_frame
from kudu_storage.client.cluster import statuses
lazy from kudu_storage.client.cluster.tables import TableInfo

Progress = Callable[[int], object]


@dataclass(slots=True)
class RowCount:
    """The rows that are done."""

    progress: Progress | None = None
    rows: int = 0

    def add(self, rows: int) -> None:
        self.rows += rows
        if self.progress is not None:
            self.progress(self.rows)


def write_all(client: Connected, table: TableInfo, data: object, kind: str, timeout_s: float, count: RowCount) -> None:
    """Write an Arrow stream. Raises ClusterError, and KuduInvalidArgument if the table rejects a row."""
    before = count.rows
    report = write_frame(client, table, data, kind, timeout_s=timeout_s, error_limit=1,
                         progress=lambda rows: count.add(before + rows - count.rows))
    if report.refused:
        raise statuses.cluster_error(statuses.INVALID_ARGUMENT, f"table {table.name!r} rejected {report.refused} rows; "
                                                                f"the first: {report.errors[0]}")
