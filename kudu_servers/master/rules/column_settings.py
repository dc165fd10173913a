"""Which changes of a table's version column and ttl are accepted. Pure.

The entry's `extra_config` has their columns' IDs, so tablets log the settings with their schema.
"""
from collections.abc import Mapping

from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import (
    TTL,
    VERSION_COLUMN,
    Ttl,
    altered_config,
    column_name,
    ttl_of,
    version_column_id,
)


def column_properties(table: pb.SysTablesEntryPB, schema: pb.SchemaPB) -> dict[str, str]:
    """Return the settings as extra configuration properties, with the names that their columns have in `schema`."""
    if not table.extra_config.ByteSize():
        return {}
    config, columns = table.extra_config, Schema.from_pb(schema)
    found = {VERSION_COLUMN: column_name(columns, version_column_id(config)), TTL: ttl_of(config, columns)}
    return {name: str(value) for name, value in found.items() if value}


def version_column_of(table: pb.SysTablesEntryPB) -> str | None:
    return column_properties(table, table.schema).get(VERSION_COLUMN)


def set_column_properties(table: pb.SysTablesEntryPB, given: Mapping[str, str], before: pb.SchemaPB) -> None:
    """Store a request's settings in an entry that has its new schema. Raises MasterRefusal."""
    if VERSION_COLUMN not in given and version_column_of(table) is None \
            and (name := column_properties(table, before).get(VERSION_COLUMN)):
        raise MasterRefusal(f"cannot drop column {name!r}: it is the table's version column; reset {VERSION_COLUMN} "
                            "first")
    try:
        settings = {name: Ttl.of_property(str(given[name])) if name == TTL else str(given[name]) or None
                    for name in (VERSION_COLUMN, TTL) if name in given}
        if (config := altered_config(table.extra_config, Schema.from_pb(table.schema), settings)) is not None:
            table.extra_config.CopyFrom(config)
    except InvalidArgument as error:
        raise MasterRefusal(f"{error.detail}; use {error.advice}" if error.advice else error.detail) from None
