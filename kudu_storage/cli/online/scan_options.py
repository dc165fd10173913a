"""The options that select which rows of a table a command reads, and how. All commands that read tables share them."""
import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import click

from kudu_storage.cli.units import Bytes
lazy from kudu_storage.cli.online.connection import Connection
lazy from kudu_storage.client.admin.arguments import read_predicates
lazy from kudu_storage.client.admin.table_reader import TableReading, Wanted, reading_of
lazy from kudu_storage.client.cluster.cluster import Cluster
lazy from kudu_storage.client.cluster.consistency import ReadLevel
lazy from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, LATEST

# The values are those of kudu.ReplicaSelection.
_SELECTIONS: Final = {"leader": 1, "closest": 2, "first": 3}


@dataclass(frozen=True, slots=True)
class ScanOptions:
    """The parsed scan options. Predicates are parsed once the table's columns are known."""

    predicates: str
    tablets: frozenset[str]
    batch_bytes: int | None
    at_once: int
    fault_tolerant: bool
    fill_cache: bool
    selection: int

    async def begin(self, cluster: Cluster, table_name: str, connection: Connection,
                    columns: tuple[str, ...] | None = None, *, at_snapshot: bool = False,
                    snapshot: int | None = None, is_local: bool = False) -> TableReading:
        """Open the table, and find the tablets to read. Raises InvalidArgument, ClusterError.

        With `is_local`, a scan of the leaders settles for any replica of a tablet that has no leader.
        """
        table = await cluster.open_table(table_name, connection.deadline())
        return await reading_of(cluster, table, Wanted(
            columns, read_predicates(table.schema, self.predicates), self.tablets, self.batch_bytes, self.at_once,
            self.fault_tolerant, self.fill_cache, self.selection, AT_SNAPSHOT if at_snapshot else LATEST, snapshot,
            ReadLevel.LOCAL if is_local else ReadLevel.CONFIRMED), connection.timeout_s)


def column_names(text: str) -> tuple[str, ...] | None:
    """Parse --columns. None means all columns."""
    return None if text in ("", "*") else tuple(name for name in text.split(",") if name)


def with_scan_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options; the command gets them as `scan`."""
    @functools.wraps(command)
    def run(*, predicates: str, tablets: str, scan_batch_size: int, num_threads: int, fault_tolerant: bool,
            fill_cache: bool, replica_selection: str, **others: Any) -> Any:
        return command(scan=ScanOptions(
            predicates, frozenset(part.strip() for part in tablets.split(",") if part.strip()),
            None if scan_batch_size < 0 else scan_batch_size, num_threads, fault_tolerant, fill_cache,
            _SELECTIONS[replica_selection.lower()]), **others)

    for decorate in (
        click.option("--replica_selection", type=click.Choice(["CLOSEST", "LEADER", "FIRST"], case_sensitive=False),
                     default="LEADER", show_default=True,
                     help="Which replica of each tablet to scan. Only the leader is sure to have all acknowledged "
                          "writes, and it needs a majority."),
        click.option("--fill_cache/--nofill_cache", default=True,
                     help="Let tablet servers cache the blocks that the scan reads."),
        click.option("--fault_tolerant", is_flag=True,
                     help="Resume at another replica if a server fails. Each tablet's rows come in primary key order."),
        click.option("--num_threads", type=click.IntRange(1), default=2, show_default=True, metavar="NUMBER",
                     help="Number of tablets to scan concurrently. With 1, tablets are scanned in partition order."),
        click.option("--scan_batch_size", type=Bytes(), default=-1, metavar="BYTES",
                     help="Maximum size of a scan batch, in bytes. Default: the tablet servers' setting."),
        click.option("--tablets", default="", metavar="IDS",
                     help="Comma-separated IDs of the tablets to scan. Default: all tablets."),
        click.option("--predicates", default="", metavar="JSON",
                     help='Scan only rows that match these predicates, such as ["AND", [">=", "id", 10], ["IN", '
                          '"city", ["Oslo", "Rome"]], ["NOTNULL", "note"]]. The operators are =, <, <=, >, >=, IN, '
                          'NULL and NOTNULL.'),
    ):
        run = decorate(run)
    return run
