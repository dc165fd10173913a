"""Table alterations for commands, which give their values as JSON."""
from collections.abc import Callable, Sequence
from typing import Any, Final

from kudu_storage.client.admin.arguments import read_array, value_of
from kudu_storage.client.admin.ranges.policy import PREFIX
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN
lazy from kudu_storage.client.cluster.cluster import Cluster

DISABLE_COMPACTION: Final = "kudu.table.disable_compaction"


async def change_table(cluster: Cluster, name: str, note: Callable[[TableInfo, TableChanges], None],
                       deadline: Deadline, *, external_catalogs: bool = True) -> None:
    """Open a table, let `note` record alterations, and apply them. Raises InvalidArgument or ClusterError."""
    table = await cluster.open_table(name, deadline)
    changes = TableChanges(OpenTable(table))
    note(table, changes)

    def fill(request: pb.AlterTableRequestPB) -> Sequence[int]:
        request.modify_external_catalogs = external_catalogs
        return changes.put(request)

    await cluster.catalog.alter(table, fill, deadline)


async def set_properties(cluster: Cluster, name: str, deadline: Deadline, **fields: Any) -> None:
    """Alter a table by a request that has these fields and no steps. Raises ClusterError."""
    table = await cluster.open_table(name, deadline)

    def fill(request: pb.AlterTableRequestPB) -> Sequence[int]:
        request.MergeFrom(pb.AlterTableRequestPB(**fields))
        configs, stored = request.new_extra_configs, settable_configs(table).get(DISABLE_COMPACTION)
        if configs and stored is not None and DISABLE_COMPACTION not in configs:
            # Kudu's master would merge in its own spelling, "0" or "1", and then fail to parse it.
            configs[DISABLE_COMPACTION] = stored
        return ()

    await cluster.catalog.alter(table, fill, deadline)


def settable_configs(table: TableInfo) -> dict[str, str]:
    """Return a table's extra configuration as all masters accept it. They describe a switch as "0" or "1".

    The range policy, the version column and the ttl are left out; see policy_copy.py.
    """
    return {name: {"0": "false", "1": "true"}.get(value, value) if name == DISABLE_COMPACTION else value
            for name, value in table.extra_configs.items()
            if not name.startswith(PREFIX) and name not in (VERSION_COLUMN, TTL)}


def range_bound(table: TableInfo, text: str) -> dict[str, Any]:
    """Parse a range bound into values by column name; `[]` is unbounded. Raises InvalidArgument."""
    columns = [table.schema.columns[position] for position in table.partition_schema.range_columns]
    values = read_array(text)
    if values and len(values) != len(columns):
        raise InvalidArgument(f"wrong number of range columns specified: expected {len(columns)} but received "
                              f"{len(values)}", advice=f"a value each for {', '.join(c.name for c in columns)}")
    return {column.name: value_of(column, value) for column, value in zip(columns, values, strict=False)}


def default_of(column: ColumnSchema, text: str) -> Any:
    """Parse a default that is written as `[value]`. Raises InvalidArgument."""
    values = read_array(text)
    if len(values) != 1:
        raise InvalidArgument(f"We got {len(values)} value(s), you should provide one default value.", advice="[1]")
    return value_of(column, values[0])
