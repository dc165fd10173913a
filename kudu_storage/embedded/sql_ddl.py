"""Executes DDL statements on an embedded tablet, which can alter its columns and show its definition."""
from typing import Final

from kudu_storage.errors import NotFound, Unsupported
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.columns import record_changes
from kudu_storage.table.sql.ddl.listings import formatted_description, partition_listing
from kudu_storage.table.sql.ddl.names import find_name
from kudu_storage.table.sql.ddl.table_text import create_table_text
from kudu_storage.table.sql.ddl.time_zones import Evaluator
lazy from kudu_storage.embedded.ports import PublicTablet

_NO_RANGES: Final = "an embedded tablet has no range partitions"
# The reason and the advice for each statement that needs a cluster.
_REFUSALS: Final[dict[type[ddl.Statement], tuple[str, str | None]]] = {
    ddl.CreateTable: ("an embedded tablet holds exactly one table, so SQL cannot create another",
                      "Tablet.create() in another directory, or CREATE TEMP TABLE"),
    ddl.DropTable: ("an embedded tablet holds exactly one table, so SQL cannot drop it",
                    "DELETE FROM for its rows, or close the tablet and remove its directory"),
    ddl.AddRange: (_NO_RANGES, None),
    ddl.DropRange: (_NO_RANGES, "DELETE FROM ... WHERE"),
    ddl.ShowRangePartitions: (_NO_RANGES, None),
    ddl.RenameTable: ("SQL alters only the columns of an embedded tablet", "rename() of new_table_alterer()"),
    ddl.SetOwner: ("an embedded tablet has no owner, because a cluster's masters store that", None),
    ddl.SetProperties: ("an embedded tablet has no table properties or comment, which a cluster's masters store",
                        "set_history_seconds(), or the arguments of Tablet.open()"),
}


def run_ddl(tablet: PublicTablet, statement: ddl.Statement, time_zone: str = "UTC") -> ddl.DdlResult | ddl.Listing:
    """Execute a statement. Raises Unsupported if it needs a cluster, NotFound, and the errors of Tablet.alter()."""
    is_own = find_name(statement.table, [tablet.table_name]) is not None
    if not is_own and not isinstance(statement, ddl.CreateTable):
        if isinstance(statement, ddl.DropTable) and statement.if_exists:
            return ddl.DdlResult(("Table does not exist.",))
        raise NotFound(f"table {statement.table!r} does not exist; this tablet's table is {tablet.table_name!r}")
    if isinstance(statement, ddl.ShowCreateTable):
        return ddl.DdlResult((create_table_text(tablet.table_name, tablet.schema),), "result")
    if isinstance(statement, ddl.ShowPartitions):       # a tablet in a server's directory may be one of several
        path = tablet._backend.roots.tablet(tablet.tablet_id).superblock_path
        assert path is not None
        return partition_listing([(read_superblock(path).partition, None, 1)])
    if isinstance(statement, ddl.DescribeFormatted):
        return formatted_description(tablet.schema, {"Location": tablet.path}, {"kudu.table_name": tablet.table_name})
    if not isinstance(statement, ddl.ColumnStatement):
        reason, advice = _REFUSALS[type(statement)]
        raise Unsupported(reason, advice=advice)
    alterer = tablet.new_table_alterer()
    result = record_changes(alterer, statement, tablet.schema, Evaluator(time_zone))
    if result.has_changed:
        alterer.alter()
    return result
