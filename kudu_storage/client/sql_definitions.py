"""Converts the clauses of DDL statements into the schemas, partitions and properties that masters take."""
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions, Row
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.schema import for_a_cluster, schema_builder
from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.rules import AUTO_INCREMENTING_NAME
from kudu_storage.schema.schema import Schema
from kudu_storage.table.schemas import schema_builder_from
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.columns import define, key_of
from kudu_storage.table.sql.ddl.names import column_name
from kudu_storage.table.sql.ddl.time_zones import Evaluator

DISABLE_COMPACTION: Final = "kudu.table.disable_compaction"
_REPLICAS: Final = "kudu.num_tablet_replicas"
_EXTRA_CONFIG_PREFIXES: Final = ("kudu.table.", "kudu_storage.")


# -- columns -----------------------------------------------------------------------------------------------------------
def schema_of(table: ddl.CreateTable, query_schema: Any, evaluator: Evaluator) -> Schema:
    """Return the schema of a new table, from its columns or its query's Arrow schema. Raises InvalidArgument."""
    builder = schema_builder()
    if table.query is None:
        key = key_of(table, [column.name for column in table.columns])
        for column in table.columns:
            define(builder.add_column(column.name, nullable=column.name not in key.columns), column, evaluator)
    else:
        if AUTO_INCREMENTING_NAME in query_schema.names:        # Impala leaves this column out of SELECT *
            if table.key is not None and table.key.is_unique:
                raise InvalidArgument(f"the query has the column {AUTO_INCREMENTING_NAME!r}, whose name is reserved",
                                      advice=f"SELECT * EXCLUDE ({AUTO_INCREMENTING_NAME}), or another name with AS")
            query_schema = query_schema.remove(query_schema.names.index(AUTO_INCREMENTING_NAME))
        key = key_of(table, query_schema.names)
        try:
            derived = schema_builder_from(query_schema, key.columns).build()
        except InvalidArgument as error:
            error.advice = "other columns or a CAST in the query"       # the builder's advice is for Python
            raise
        for name in derived.names:
            builder.copy_column(derived[name])
    set_keys = builder.set_primary_keys if key.is_unique else builder.set_non_unique_primary_keys
    return for_a_cluster(set_keys(key.columns).build())


# -- partitions --------------------------------------------------------------------------------------------------------
def partitions_of(clause: ddl.PartitionBy, schema: Schema, evaluator: Evaluator) -> Partitions:
    """Return the partitioning of a new table. Raises InvalidArgument."""
    columns = () if clause.range_columns is None else _key_names(clause.range_columns, schema)
    positions = [schema.names.index(name) for name in columns]
    return Partitions(_hash_levels(clause.hashes, schema), columns,
                      tuple(key_range(one, schema, positions, evaluator) for one in clause.ranges),
                      has_none_yet=bool(columns) and not clause.ranges)


def key_range(given: ddl.Range, schema: Schema, positions: Sequence[int], evaluator: Evaluator) -> KeyRange:
    """Return a range over the columns at these positions. Raises InvalidArgument."""
    lower = _bound_row(given.lower, schema, positions, evaluator)
    upper = lower if given.upper is given.lower else _bound_row(given.upper, schema, positions, evaluator)
    found = KeyRange(lower, upper, given.lower is None or given.lower.is_included,
                     given.upper is not None and given.upper.is_included,
                     None if given.hashes is None else _hash_levels(given.hashes, schema))
    # A master appends a zero byte to these bounds. Kudu's then truncates it, and so moves the bound without an error.
    last = schema.columns[positions[-1]]
    for row, is_extended in ((lower, not found.lower_included), (upper, found.upper_included)):
        if is_extended and 0 < last.length <= len(row[positions[-1]].decode(errors="replace")):
            raise Unsupported(f"column {last.name!r}: Kudu cannot place a bound just after a value that has the full "
                              f"length of VARCHAR({last.length})", advice="the form 'a' <= VALUES < 'b'")
    return found


def _bound_row(bound: ddl.Bound | None, schema: Schema, positions: Sequence[int], evaluator: Evaluator) -> Row:
    if bound is None:
        return {}
    if len(bound.values) != len(positions):
        raise InvalidArgument(f"the bound ({', '.join(map(str, bound.values))}) must have one value for each range "
                              f"column ({', '.join(schema.names[position] for position in positions)})")
    row = {}
    for position, constant in zip(positions, bound.values, strict=True):
        # A bound may lie just outside the column's values, as 100 does for DECIMAL(2).
        column = replace(schema.columns[position], precision=0)
        if (value := evaluator.value_of(column, constant)) is None:
            raise InvalidArgument(f"column {column.name!r}: the bound of a range partition cannot be NULL")
        row[position] = cell_of(column, value)
    return row


def _hash_levels(hashes: Sequence[ddl.Hash], schema: Schema) -> tuple[HashLevel, ...]:
    return tuple(HashLevel(_key_names(one.columns, schema), one.buckets, one.seed) for one in hashes)


def _key_names(written: Sequence[str], schema: Schema) -> tuple[str, ...]:
    names = tuple(column_name(name, schema.names) for name in written)
    for name in names:
        if name not in schema.primary_keys():
            raise InvalidArgument(f"the table cannot be partitioned by {name!r}, which is not a primary key column")
    return names or tuple(column.name for column in schema.key_columns if not column.auto_incrementing)


# -- properties --------------------------------------------------------------------------------------------------------
@dataclass(slots=True)
class TableSettings:
    """What TBLPROPERTIES sets. None leaves a setting as it is."""

    num_replicas: int | None = None
    comment: str | None = None
    extra_configs: dict[str, str] = field(default_factory=dict)


def settings_of(properties: Mapping[str, str], table_name: str, masters: Sequence[str]) -> TableSettings:
    """Interpret properties. The masters validate the extra configuration. Raises InvalidArgument or Unsupported."""
    settings = TableSettings()
    for name, value in properties.items():
        if name.startswith(_EXTRA_CONFIG_PREFIXES):
            settings.extra_configs[name] = value
        elif name == "comment":
            settings.comment = value
        elif name == _REPLICAS:
            if not re.fullmatch("[1-9][0-9]{0,8}", value):
                raise InvalidArgument(f"the table property {name!r} must be a positive integer, not {value!r}")
            settings.num_replicas = int(value)
        else:
            _require_true(name, value, table_name, masters)
    return settings


def _require_true(name: str, value: str, table_name: str, masters: Sequence[str]) -> None:
    """Accept one of Impala's own properties only if it states what is so anyway."""
    if name == "kudu.table_name":
        is_true, reason = value == table_name, "a table has the same name in SQL as in Kudu"
    elif name == "external.table.purge":
        is_true, reason = value.lower() == "true", "DROP TABLE always drops the Kudu table"
    elif name == "kudu.master_addresses":
        is_true = set(parse_addresses(value)) == set(parse_addresses(masters))
        reason = f"the masters of this connection are {','.join(masters)}"
    else:
        raise Unsupported(f"the table property {name!r} is not supported: Kudu has no place to store it",
                          advice=f"{_REPLICAS}, comment, kudu.table.* or kudu_storage.*")
    if not is_true:
        raise Unsupported(f"the table property {name!r} cannot be {value!r}: {reason}")


def properties_of(table: TableInfo) -> dict[str, str]:
    """Return the properties that give a new table this one's replication factor and extra configuration."""
    properties = {_REPLICAS: str(table.num_replicas), **table.extra_configs}
    if (switch := properties.get(DISABLE_COMPACTION)) in ("0", "1"):        # Kudu's masters reject their own spelling
        properties[DISABLE_COMPACTION] = "true" if switch == "1" else "false"
    return properties
