"""RPCs that change a table, and what an error means when it follows an attempt whose response was lost.

Masters do not recognize a retried RPC. "Already present" may be the result of this client's earlier attempt, or the
name may have been taken for years while that attempt never arrived.

- The table is looked up before the first attempt. An error counts as success only if an attempt may have been executed,
  and the table has since gone from the state that was seen to the one that was requested.
- A retry changes the table that the first attempt meant, never another one that has its name by then.
- An alteration that could succeed twice, with a different result, is not retried once the table has changed.
"""
from collections.abc import Sequence
from typing import Any

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, KuduNotAuthorized, KuduNotFound


class TableChange:
    """One change. Each method takes the request of its RPC, and raises ClusterError."""

    def __init__(self, masters: Masters, deadline: Deadline) -> None:
        self._masters, self._deadline = masters, deadline

    async def create(self, request: pb.CreateTableRequestPB, flags: Sequence[int]) -> str:
        """Create the table, and return its id."""
        try:
            before, is_known = await self._describe(table_name=request.name), True
        except KuduNotAuthorized:       # a user may be allowed to create tables that it may not look up
            before, is_known = None, False
        try:
            return str((await self._masters.call("CreateTable", request, self._deadline, flags)).table_id.decode())
        except ClusterError as error:
            if error.repeated and error.code == statuses.ALREADY_PRESENT and is_known:
                now = await self._describe(table_name=request.name)
                if now is not None and (before is None or before.table_id != now.table_id) and _matches(now, request):
                    return str(now.table_id.decode())
            raise

    async def delete(self, request: pb.DeleteTableRequestPB) -> None:
        """Delete the table that the request names. The request or the masters' default may make it a soft deletion."""
        name = request.table.table_name
        before = await self._describe(table_name=name)
        if before is None:
            await self._masters.call("DeleteTable", request, self._deadline)        # for the master's own refusal
            return
        table_id = request.table.table_id = before.table_id
        was_soft_deleted = await self._is_soft_deleted(table_id, name)
        try:
            await self._masters.call("DeleteTable", request, self._deadline)
        except ClusterError as error:
            if error.repeated and error.code == statuses.NOT_FOUND and await self._describe(table_id=table_id) is None:
                return
            if error.repeated and error.code == statuses.INVALID_ARGUMENT and not was_soft_deleted \
                    and await self._is_soft_deleted(table_id, name):
                return
            raise

    async def recall(self, request: pb.RecallDeletedTableRequestPB) -> None:
        """Restore the soft-deleted table whose id the request has."""
        table_id = request.table.table_id
        was_soft_deleted = await self._is_soft_deleted(table_id)
        try:
            await self._masters.call("RecallDeletedTable", request, self._deadline)
        except ClusterError as error:
            if error.repeated and error.code == statuses.NOT_FOUND and was_soft_deleted \
                    and not await self._is_soft_deleted(table_id):
                now = await self._describe(table_id=table_id)
                if now is not None and request.new_table_name in ("", now.table_name):
                    return
            raise

    async def alter(self, request: pb.AlterTableRequestPB, flags: Sequence[int]) -> None:
        """Alter the table whose id the request has. After an error with `repeated`, the outcome is unknown."""
        table_id = request.table.table_id
        version = await self._schema_version(table_id)

        async def require_unchanged() -> None:
            if await self._schema_version(table_id) != version:
                error = statuses.cluster_error(statuses.ABORTED, f"table {request.table.table_name} has been altered, "
                                               "and repeating this request could rename its columns a second time")
                error.repeated = True
                raise error

        await self._masters.call("AlterTable", request, self._deadline, flags,
                                 before_repeating=require_unchanged if _may_reuse_a_column_name(request) else None)

    # -- the state of a table ------------------------------------------------------------------------------------------
    async def _describe(self, **table: str | bytes) -> Any:
        """Return the table's GetTableSchemaResponsePB, or None if there is no such table."""
        return await self._ask_about("GetTableSchema", table)

    async def _schema_version(self, table_id: bytes) -> int | None:
        """Return the table's schema version, or None if there is no such table. It rises as soon as an alter begins."""
        response = await self._ask_about("IsAlterTableDone", {"table_id": table_id})
        return None if response is None else int(response.schema_version)

    async def _ask_about(self, method: str, table: dict[str, str | bytes]) -> Any:
        try:
            return await self._masters.call(method, self._masters.request(method, table=table), self._deadline)
        except KuduNotFound:
            return None

    async def _is_soft_deleted(self, table_id: bytes, name: str = "") -> bool:
        request = pb.ListTablesRequestPB(show_soft_deleted=True, name_filter=name)
        response: pb.ListTablesResponsePB = await self._masters.call("ListTables", request, self._deadline)
        return any(table.id == table_id for table in response.tables)


def _matches(described: pb.GetTableSchemaResponsePB, request: pb.CreateTableRequestPB) -> bool:
    """Whether this CreateTable request would have made such a table. Masters do not describe the bounds of ranges."""
    asked, found = request.partition_schema, described.partition_schema
    names = {column.id: column.name for column in described.schema.columns}

    def columns_of(rule: pb.PartitionSchemaPB.HashBucketSchemaPB | pb.PartitionSchemaPB.RangeSchemaPB) -> list[str]:
        return [column.name or names.get(column.id, "") for column in rule.columns]

    def levels_of(partition_schema: pb.PartitionSchemaPB) -> list[tuple[list[str], int, int]]:
        return [(columns_of(level), level.num_buckets, level.seed) for level in partition_schema.hash_schema]

    return (_definitions(described.schema) == _definitions(request.schema) and levels_of(found) == levels_of(asked)
            and (not asked.HasField("range_schema") or columns_of(found.range_schema) == columns_of(asked.range_schema))
            and all(getattr(described, field) == getattr(request, field)
                    for field in ("num_replicas", "owner") if request.HasField(field))
            and described.comment == request.comment)


def _definitions(schema: pb.SchemaPB) -> list[tuple[object, ...]]:
    """Return the attributes of each column that a master stores unchanged."""
    return [(column.name, column.type, column.is_key, column.is_nullable, column.read_default_value, column.immutable,
             column.type_attributes.precision, column.type_attributes.scale, column.type_attributes.length,
             column.comment) for column in schema.columns]


def _may_reuse_a_column_name(request: pb.AlterTableRequestPB) -> bool:
    """Whether one step renames a column, and another may give its old name to a second column."""
    steps = request.alter_schema_steps
    return len(steps) > 1 and any(step.HasField("rename_column") or step.alter_column.delta.HasField("new_name")
                                  for step in steps)
