"""Which changes of a table's version column are accepted. Pure.

The entry's `extra_config` has the column's ID, so tablets log the setting with their schema, and a rename keeps it.
"""
from collections.abc import Mapping

from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import store_version_column_id, version_column_id, version_column_in
from kudu_storage.table.wire_conditions import VERSION_COLUMN


def version_column_of(table: pb.SysTablesEntryPB, schema: pb.SchemaPB | None = None) -> str | None:
    """Return the name of the table's version column in `schema`, which is by default the table's newest."""
    if (wanted := version_column_id(table.extra_config)) is None:
        return None
    return next((column.name for column in (schema or table.schema).columns if column.id == wanted), None)


def set_version_column(table: pb.SysTablesEntryPB, request_configs: Mapping[str, str], before: str | None) -> None:
    """Store a request's version column in an entry that has its new schema. Raises MasterRefusal."""
    name = str(request_configs[VERSION_COLUMN]) if VERSION_COLUMN in request_configs else version_column_of(table)
    if name is None:
        if before is not None:
            raise MasterRefusal(f"cannot drop column {before!r}: it is the table's version column; reset "
                                f"{VERSION_COLUMN} first")
        return
    try:
        column_id = version_column_in(Schema.from_pb(table.schema), name).id if name else None
    except InvalidArgument as error:
        raise MasterRefusal(f"{error.detail}; use {error.advice}" if error.advice else error.detail) from None
    store_version_column_id(table.extra_config, column_id)
