"""Which privileges each request about a table needs. Pure.

These are Kudu's rules for Ranger, with a table's name in place of its database, and with one addition:

ALTER alone does not reveal a column. Renaming a column could give it a name that the user may select, and upserts
compare their values with those of a version column. So both changes also need SELECT on the whole table.
"""
from collections.abc import Iterator
from typing import Final

from google.protobuf.message import Message

from kudu_servers.base.generic import printable
from kudu_storage.client.admin.privileges.policy import Action, Resource
from kudu_storage.common.protos import pb
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN

type Need = tuple[Action, Resource]
_ACTIONS: Final[dict[type[Message], Action]] = {
    pb.GetTableSchemaRequestPB: Action.METADATA, pb.GetTableLocationsRequestPB: Action.METADATA,
    pb.IsCreateTableDoneRequestPB: Action.METADATA, pb.IsAlterTableDoneRequestPB: Action.METADATA,
    pb.GetTableStatisticsRequestPB: Action.SELECT, pb.AlterTableRequestPB: Action.ALTER,
    pb.DeleteTableRequestPB: Action.DROP, pb.RecallDeletedTableRequestPB: Action.DROP}


def resource_of(table: pb.SysTablesEntryPB) -> Resource:
    return Resource(printable(table.name), printable(table.owner), table.schema.columns)


def needs_to_create(request: pb.CreateTableRequestPB, user: str) -> Iterator[Need]:
    table = Resource(printable(request.name))
    yield Action.CREATE, table
    if request.HasField("owner") and request.owner != user:
        yield from _needs_to_give_away(table)


def needs_of(request: Message, table: Resource) -> Iterator[Need]:
    """Yield what a request about an existing table needs."""
    yield _ACTIONS[type(request)], table
    if isinstance(request, pb.AlterTableRequestPB | pb.RecallDeletedTableRequestPB) \
            and request.HasField("new_table_name") and request.new_table_name != table.name:
        yield Action.ALL, table
        yield Action.CREATE, Resource(printable(request.new_table_name))
    if isinstance(request, pb.AlterTableRequestPB):
        if request.HasField("new_table_owner") and request.new_table_owner != table.owner:
            yield from _needs_to_give_away(table)
        if request.new_extra_configs.get(VERSION_COLUMN) or any(map(_renames_column, request.alter_schema_steps)):
            yield Action.SELECT, table      # Either change could reveal a column's values.
        if request.new_extra_configs.get(TTL):
            yield Action.DELETE, table


def _needs_to_give_away(table: Resource) -> Iterator[Need]:
    yield Action.ALL, table
    yield Action.DELEGATE_ADMIN, table


def _renames_column(step: pb.AlterTableRequestPB.Step) -> bool:
    return step.HasField("rename_column") or step.alter_column.delta.HasField("new_name")
