"""Executes DDL statements on a cluster. It sends only Kudu's own requests, and waits until they have taken effect."""
import asyncio
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from kudu_storage.client import sql_definitions as definitions
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.blocking_client import BlockingClient
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.masters import ADD_DROP_RANGE_PARTITIONS, RANGE_SPECIFIC_HASH_SCHEMA
from kudu_storage.client.cluster.partitioning import KeyRange, Partitions
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.tablets import TabletMap
from kudu_storage.client.open_table import OpenTable
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, InvalidArgument, KuduInvalidArgument, KuduNotFound
from kudu_storage.schema.partition import Partition
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.columns import ALTERED, record_changes
from kudu_storage.table.sql.ddl.listings import formatted_description, partition_listing
from kudu_storage.table.sql.ddl.names import find_name
from kudu_storage.table.sql.ddl.parser import parse_ddl
from kudu_storage.table.sql.ddl.table_text import (
    create_table_text,
    levels_text,
    partition_by_text,
    range_heading,
    range_texts,
)
from kudu_storage.table.sql.ddl.time_zones import Evaluator
from kudu_storage.table.sql.sql_text import script_of

# The default of --max_create_tablets_per_ts. A table with more tablets gets its further ranges by an alteration.
_NEW_TABLETS_MAX: Final = 60
# Masters have no error code for this.
_NO_SUCH_RANGE: Final = "no range partition to drop"


def run_ddl(client: BlockingClient, statement: ddl.Statement, time_zone: str,
            query_schema: Any = None) -> ddl.DdlResult | ddl.Listing:
    """Execute a statement for a connection in that time zone. Raises InvalidArgument, Unsupported or ClusterError.

    For a CreateTable with a `query`, `query_schema` is that query's `pyarrow.Schema`. The table `statement.table` is
    created empty, with the query's column names. The caller then inserts the rows, unless `has_changed` is False
    because the table existed.
    """
    return _Executor(client, Evaluator(time_zone)).run(statement, query_schema)


class _Executor:
    """Runs in the caller's thread, so that evaluating constants does not hold up the client's event loop."""

    def __init__(self, client: BlockingClient, evaluator: Evaluator) -> None:
        self._client, self._catalog, self._admin = client, client.cluster.catalog, client._admin
        self._evaluator = evaluator

    def run(self, statement: ddl.Statement, query_schema: Any) -> ddl.DdlResult | ddl.Listing:
        if isinstance(statement, ddl.CreateTable):
            return self._create(statement, query_schema)
        if isinstance(statement, ddl.DropTable):
            return self._drop(statement)
        table = self._open(statement.table)
        match statement:
            case ddl.ShowCreateTable():
                return ddl.DdlResult((self._text_of(table),), "result")
            case ddl.ShowPartitions():
                return partition_listing((one.partition, one.leader and str(one.leader.address), len(one.replicas))
                                         for one in self._current_map(table).tablets)
            case ddl.ShowRangePartitions():
                return self._ranges_of(table, has_hash_schemas=statement.has_hash_schemas)
            case ddl.DescribeFormatted():
                return self._description_of(table)
            case ddl.AddRange() | ddl.DropRange():
                return self._change_range(table, statement)
            case ddl.SetProperties():
                return self._set_properties(table, statement)
        return self._change(table, statement)

    # -- reading -------------------------------------------------------------------------------------------------------
    def _find(self, name: str) -> str | None:
        return find_name(name, self._client.list_tables())

    def _existing(self, name: str) -> str:
        """Return the name of a live table. The masters would also take that of a soft-deleted one, and purge it."""
        if (found := self._find(name)) is None:
            raise statuses.cluster_error(statuses.NOT_FOUND, f"table {name!r} does not exist", advice="SHOW TABLES")
        return found

    def _open(self, name: str) -> TableInfo:
        return self._client.open_table(self._existing(name)).info

    def _current_map(self, table: TableInfo) -> TabletMap:
        return self._admin(lambda deadline: self._client.cluster.locations.map_of(
            table, deadline, newer_than=asyncio.get_running_loop().time()))

    def _with_partitions(self, table: TableInfo) -> tuple[TableInfo, list[Partition]]:
        found = self._current_map(table)
        return found.table, [tablet.partition for tablet in found.tablets]

    def _ranges_of(self, table: TableInfo, *, has_hash_schemas: bool) -> ddl.DdlResult:
        _require_ranges(table)
        table, partitions = self._with_partitions(table)
        rules = table.partition_schema
        return ddl.DdlResult(range_texts(rules, partitions, has_hash_schemas=has_hash_schemas),
                             range_heading(rules) + " HASH SCHEMA" * has_hash_schemas)

    def _description_of(self, table: TableInfo) -> ddl.Listing:
        return formatted_description(
            table.schema, {"Partitioning": levels_text(table.partition_schema), "Owner": table.owner},
            {**definitions.properties_of(table), "comment": table.comment, "kudu.table_id": table.id,
             "kudu.table_name": table.name, "kudu.master_addresses": ",".join(self._client.master_addrs)})

    def _text_of(self, table: TableInfo) -> str:
        table, partitions = self._with_partitions(table)
        return create_table_text(table.name, table.schema, partition_by_text(table.partition_schema, partitions),
                                 table.comment, definitions.properties_of(table))

    # -- creating and dropping -----------------------------------------------------------------------------------------
    def _create(self, statement: ddl.CreateTable, query_schema: Any) -> ddl.DdlResult:
        if statement.comment is not None and "comment" in statement.properties:
            raise InvalidArgument("the table's comment is given twice: by COMMENT and in TBLPROPERTIES")
        name, evaluator = statement.table, self._evaluator
        if statement.like is None:
            schema = definitions.schema_of(statement, query_schema, evaluator)
        else:
            # The user has written no time to warn of, and the columns may have defaults that new ones must not.
            original, evaluator = self._open(statement.like), Evaluator()
            schema, model = original.schema, parse_ddl(script_of(self._text_of(original)).statements[0])
            assert isinstance(model, ddl.CreateTable)
            statement = replace(model, table=statement.table, if_not_exists=statement.if_not_exists,
                                comment=model.comment if statement.comment is None else statement.comment,
                                properties={**model.properties, **statement.properties})
        partitions = definitions.partitions_of(statement.partition_by, schema, evaluator)
        settings = definitions.settings_of(statement.properties, name, self._client.master_addrs)
        if settings.comment is None:
            settings.comment = statement.comment
        try:
            if (twin := self._find(name)) is not None:
                raise _already_exists(twin)
            self._create_table(name, schema, partitions, settings)
        except ClusterError as error:
            # The name may also be taken by a soft-deleted table, which no statement could use.
            if statement.if_not_exists and error.code == statuses.ALREADY_PRESENT and self._find(name):
                return ddl.DdlResult(("Table already exists.",))
            raise
        note = "" if statement.key else " Its partition columns are its non-unique primary key."
        return ddl.DdlResult((f"Table has been created.{note}",), has_changed=True)

    def _create_table(self, name: str, schema: Schema, partitions: Partitions,
                      settings: definitions.TableSettings) -> None:
        later = partitions.ranges[1:] if _tablet_count(partitions) > _NEW_TABLETS_MAX else ()
        # The extra configuration comes with the last ranges, because it may make the masters add ranges themselves.
        table_id = self._admin(lambda deadline: self._catalog.create(
            name, schema, replace(partitions, ranges=partitions.ranges[:1]) if later else partitions, deadline,
            num_replicas=settings.num_replicas, comment=settings.comment,
            extra_configs=None if later else settings.extra_configs))
        if not later:
            return
        try:
            table = self._client.open_table(name, table_id).info
            request = _range_request(table, added=later)
            request.new_extra_configs.update(settings.extra_configs)
            self._alter(table, request)
        except ClusterError as error:
            if error.repeated or error.code not in (statuses.INVALID_ARGUMENT, statuses.ALREADY_PRESENT,
                                                    statuses.NOT_SUPPORTED):
                error.advice = f"SHOW CREATE TABLE: {name!r} was created, but may lack ranges and properties"
            else:
                self._client.soft_delete_table(name, reserve_seconds=0)
            raise

    def _drop(self, statement: ddl.DropTable) -> ddl.DdlResult:
        try:
            name = self._existing(statement.table)
            self._admin(lambda deadline: self._catalog.delete(name, deadline, reserve_s=0 if statement.purge else None))
        except KuduNotFound:
            if statement.if_exists:
                return ddl.DdlResult(("Table does not exist.",))
            raise
        return ddl.DdlResult(("Table has been dropped.",), has_changed=True)

    # -- altering ------------------------------------------------------------------------------------------------------
    def _change(self, table: TableInfo, statement: ddl.Statement) -> ddl.DdlResult:
        changes, result = TableChanges(OpenTable(table)), ALTERED
        if isinstance(statement, ddl.RenameTable):
            if (twin := self._find(statement.new_name)) is not None and twin != table.name:
                raise _already_exists(twin)
            changes.rename(statement.new_name)
        elif isinstance(statement, ddl.SetOwner):
            changes.set_owner(statement.owner)
        else:
            assert isinstance(statement, ddl.ColumnStatement)
            result = record_changes(changes, statement, table.schema, self._evaluator)
        if result.has_changed:
            self._admin(lambda deadline: self._catalog.alter(table, changes.put, deadline))
        return result

    def _change_range(self, table: TableInfo, statement: ddl.AddRange | ddl.DropRange) -> ddl.DdlResult:
        _require_ranges(table)
        ranges = [definitions.key_range(statement.range, table.schema, table.partition_schema.range_columns,
                                        self._evaluator)]
        if isinstance(statement, ddl.AddRange):
            try:
                self._alter(table, _range_request(table, added=ranges))
            except ClusterError as error:
                if statement.if_not_exists and error.code == statuses.ALREADY_PRESENT:
                    return ddl.DdlResult(("Range partition already exists.",))
                raise
        else:
            try:
                self._alter(table, _range_request(table, dropped=ranges))
            except KuduInvalidArgument as error:
                if statement.if_exists and _NO_SUCH_RANGE in error.detail:
                    return ddl.DdlResult(("Range partition does not exist.",))
                raise
        return ALTERED

    def _set_properties(self, table: TableInfo, statement: ddl.SetProperties) -> ddl.DdlResult:
        settings = definitions.settings_of(statement.properties, table.name, self._client.master_addrs)
        if settings == definitions.TableSettings():
            return ddl.DdlResult(("The table already has these properties.",))
        configs, switch = settings.extra_configs, definitions.DISABLE_COMPACTION
        if configs and switch in table.extra_configs:
            # Kudu's master would merge in its own spelling, "0" or "1", and then fail to parse it.
            configs.setdefault(switch, definitions.properties_of(table)[switch])
        self._alter(table, pb.AlterTableRequestPB(
            num_replicas=settings.num_replicas, new_table_comment=settings.comment, new_extra_configs=configs))
        return ALTERED

    def _alter(self, table: TableInfo, changes: pb.AlterTableRequestPB) -> None:
        """Apply changes of ranges and properties."""
        def fill(request: pb.AlterTableRequestPB) -> list[int]:
            request.MergeFrom(changes)
            if any(step.add_range_partition.HasField("custom_hash_schema") for step in changes.alter_schema_steps):
                return [ADD_DROP_RANGE_PARTITIONS, RANGE_SPECIFIC_HASH_SCHEMA]
            return [ADD_DROP_RANGE_PARTITIONS] if changes.alter_schema_steps else []

        self._admin(lambda deadline: self._catalog.alter(table, fill, deadline))


def _range_request(table: TableInfo, *, added: Sequence[KeyRange] = (),
                   dropped: Sequence[KeyRange] = ()) -> pb.AlterTableRequestPB:
    """Unlike TableChanges, this takes raw cells, so that a bound is never truncated or rounded."""
    request, schema = pb.AlterTableRequestPB(), table.client_schema
    schema.to_pb(request.schema)
    steps = request.alter_schema_steps
    for one in dropped:
        one.put(schema, steps.add(type=request.DROP_RANGE_PARTITION).drop_range_partition.range_bounds)
    for one in added:
        step = steps.add(type=request.ADD_RANGE_PARTITION).add_range_partition
        one.put(schema, step.range_bounds)
        for level in one.hashed or ():
            level.put(step.custom_hash_schema.hash_schema.add())
    return request


def _tablet_count(partitions: Partitions) -> int:
    return sum(math.prod(level.buckets for level in (partitions.hashed if one.hashed is None else one.hashed))
               for one in partitions.ranges)


def _require_ranges(table: TableInfo) -> None:
    if not table.partition_schema.range_columns:
        raise InvalidArgument(f"table {table.name!r} is not partitioned by range")


def _already_exists(name: str) -> ClusterError:
    return statuses.cluster_error(statuses.ALREADY_PRESENT, f"table {name!r} already exists")
