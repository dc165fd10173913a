"""Table DDL through the master: create, list, alter and drop. Each method waits for the operation to finish."""
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import (
    ADD_DROP_RANGE_PARTITIONS,
    AUTO_INCREMENTING_COLUMN,
    IMMUTABLE_COLUMN,
    RANGE_PARTITION_BOUNDS,
    RANGE_SPECIFIC_HASH_SCHEMA,
)
from kudu_storage.client.cluster.partitioning import Partitions
from kudu_storage.client.cluster.state import ClusterState
from kudu_storage.client.cluster.table_changes import TableChange
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, KuduNotAuthorized, KuduNotFound
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN
from kudu_storage.table.evolution import Alterations

_log = logging.getLogger(__name__)
# Between two questions whether the masters are done.
_POLL_S_MAX: Final = 0.25


@dataclass(frozen=True, slots=True)
class ListedTable:
    """One table of a cluster."""

    id: str
    name: str
    live_row_count: int | None = None
    tablet_count: int | None = None
    num_replicas: int | None = None


@dataclass(frozen=True, slots=True)
class ListedServer:
    """One tablet server that is registered with the master."""

    uuid: str
    addresses: tuple[Address, ...]
    seconds_since_heartbeat: float
    location: str = ""
    version: str = ""


class Catalog:
    """One client's operations on the master's catalog."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._masters = cluster.masters

    # -- reading -------------------------------------------------------------------------------------------------------
    async def tables(self, deadline: Deadline, *, containing: str = "",
                     soft_deleted: bool = False) -> list[ListedTable]:
        """Return the tables whose names contain a text."""
        request = pb.ListTablesRequestPB(show_soft_deleted=soft_deleted)
        if containing:
            request.name_filter = containing
        response: pb.ListTablesResponsePB = await self._masters.call("ListTables", request, deadline)
        return [ListedTable(
            table.id.decode(), table.name, table.live_row_count if table.HasField("live_row_count") else None,
            table.num_tablets if table.HasField("num_tablets") else None,
            table.num_replicas if table.HasField("num_replicas") else None) for table in response.tables]

    async def tablet_servers(self, deadline: Deadline) -> list[ListedServer]:
        response: pb.ListTabletServersResponsePB = await self._masters.call(
            "ListTabletServers", pb.ListTabletServersRequestPB(), deadline)
        return [ListedServer(
            server.instance_id.permanent_uuid.decode(),
            tuple(Address(a.host, a.port) for a in server.registration.rpc_addresses),
            server.millis_since_heartbeat / 1000, server.location, server.registration.software_version)
            for server in response.servers]

    async def has_table(self, name: str, deadline: Deadline) -> bool:
        """Return whether the table exists. A soft-deleted table does."""
        request = pb.GetTableSchemaRequestPB()
        request.table.table_name = name
        try:
            await self._masters.call("GetTableSchema", request, deadline)
        except KuduNotFound:
            return False
        return True

    # -- making and dropping -------------------------------------------------------------------------------------------
    async def create(self, name: str, schema: Schema, partitions: Partitions, deadline: Deadline, *,
                     num_replicas: int | None = None, owner: str | None = None, comment: str | None = None,
                     extra_configs: Mapping[str, str] | None = None, dimension_label: str | None = None) -> str:
        """Create a table, and return its id once its tablets have leaders. `dimension_label` guides their placement."""
        request = pb.CreateTableRequestPB(name=name)
        without_column_ids(schema).to_pb(request.schema)
        # The master derives a new column's write default from its read default. The two differ in the schema of a
        # table whose default was altered, and the write default is the current one.
        for column in request.schema.columns:
            column.ClearField("read_default_value")
            if column.HasField("write_default_value"):
                column.read_default_value = column.write_default_value
                column.ClearField("write_default_value")
        partitions.put(schema, request)
        for field, value in (("num_replicas", num_replicas), ("owner", owner), ("comment", comment),
                             ("dimension_label", dimension_label)):
            if value is not None:
                setattr(request, field, value)
        for config, setting in (extra_configs or {}).items():
            request.extra_configs[config] = setting
        _announce_waiting(request)
        try:
            table_id = await TableChange(self._masters, deadline).create(request, _features(schema, partitions))
        except ClusterError as error:
            raise _advised(_with_context(error, f"Error creating table {name} on the master")) from None
        await self._until_done("IsCreateTableDone", table_id, deadline)
        return table_id

    async def delete(self, name: str, deadline: Deadline, *, reserve_s: int | None = None,
                     external_catalogs: bool = True) -> None:
        """Drop a table, also from a Hive Metastore. With `reserve_s`, it can be recalled for that long."""
        request = pb.DeleteTableRequestPB(modify_external_catalogs=external_catalogs)
        request.table.table_name = name
        if reserve_s is not None:
            request.reserve_seconds = reserve_s
        await TableChange(self._masters, deadline).delete(request)

    async def recall(self, table_id: str, deadline: Deadline, *, new_name: str | None = None) -> None:
        """Restore a soft-deleted table."""
        request = pb.RecallDeletedTableRequestPB()
        request.table.table_id = table_id.encode()
        if new_name is not None:
            request.new_table_name = new_name
        await TableChange(self._masters, deadline).recall(request)

    async def alter(self, table: TableInfo, fill: Callable[[pb.AlterTableRequestPB], Sequence[int]],
                    deadline: Deadline) -> None:
        """Alter a table. `fill` adds the steps to the request, and returns the master features that they require."""
        request = pb.AlterTableRequestPB()
        request.table.table_id, request.table.table_name = table.id.encode(), table.name
        try:
            features = fill(request)
            if any(step.HasField("add_range_partition") for step in request.alter_schema_steps):
                _announce_waiting(request)
            await TableChange(self._masters, deadline).alter(request, features)
        except ClusterError as error:
            if getattr(error, "repeated", False):
                await self.until_altered(table.id, deadline)
                self._cluster.locations.forget(table.id)
                error.advice = "open the table again: an earlier attempt got no response, and may have altered it"
            _advised(error)
            raise
        try:
            await self.until_altered(table.id, deadline)
        except KuduNotAuthorized as error:      # under its new name or owner
            error.intact = "the table was altered, but this user may no longer look it up"
            raise
        self._cluster.locations.forget(table.id)

    async def alter_as_needed(self, table: TableInfo, plan: Callable[[Schema], Alterations],
                              deadline: Deadline) -> TableInfo:
        """Alter a table until `plan` is content, although others may alter it too. Returns the table as it is then."""
        while True:
            table = await self._cluster.open_table(table.name, deadline, table_id=table.id)
            if (needed := plan(table.schema)).is_empty:
                return table
            try:
                await self.alter(table, partial(_put_alterations, needed), deadline)
            except ClusterError as error:
                if error.code != statuses.ALREADY_PRESENT:
                    raise
                # The master shows the old schema until all tablets have the new one.
                await deadline.pause(error, f"adding columns to {table.name}")
                await self.until_altered(table.id, deadline)
            else:
                for warning in needed.warnings:
                    _log.warning("table %s: %s", table.name, warning)

    async def until_altered(self, table_id: str, deadline: Deadline) -> int:
        """Wait until no alteration of the table is in progress. Returns its schema version, which each one raises."""
        return int((await self._until_done("IsAlterTableDone", table_id, deadline)).schema_version)

    async def statistics(self, table_id: str, deadline: Deadline) -> pb.GetTableStatisticsResponsePB:
        """Return the table's size on disk and its live row count."""
        request = pb.GetTableStatisticsRequestPB()
        request.table.table_id = table_id.encode()
        response: pb.GetTableStatisticsResponsePB = await self._masters.call("GetTableStatistics", request, deadline)
        return response

    # -- how -----------------------------------------------------------------------------------------------------------
    async def _until_done(self, method: str, table_id: str, deadline: Deadline) -> Any:
        request = self._masters.request(method)
        request.table.table_id = table_id.encode()
        while not (response := await self._masters.call(method, request, deadline)).done:
            await deadline.pause("the tablets are not ready", method, at_most_s=_POLL_S_MAX)
        return response


def _announce_waiting(request: pb.CreateTableRequestPB | pb.AlterTableRequestPB) -> None:
    """Let the master hold the request back while its new tablets could not start."""
    request.MergeFromString(pb.AlterationExtrasPB(waits_for_tablets=True).SerializeToString())


def _with_context(error: ClusterError, context: str) -> ClusterError:
    """Return a copy of the error with `context` between its status and its message, as Kudu's clients word it."""
    word = f"{error.status}: "
    text = error.detail.removeprefix(word)
    return type(error)(f"{word if text != error.detail else ''}{context}: {text}", status=error.status,
                       code=error.code, advice=error.advice)


def _features(schema: Schema, partitions: Partitions) -> list[int]:
    """Return the master feature flags that creating this table requires."""
    wanted = {
        RANGE_PARTITION_BOUNDS: bool(partitions.ranges) and not partitions.has_own_levels,
        RANGE_SPECIFIC_HASH_SCHEMA: partitions.has_own_levels,
        IMMUTABLE_COLUMN: any(column.immutable for column in schema),
        AUTO_INCREMENTING_COLUMN: any(column.auto_incrementing for column in schema),
    }
    return [feature for feature, is_needed in wanted.items() if is_needed]


__all__ = ["ADD_DROP_RANGE_PARTITIONS", "Catalog", "ListedServer", "ListedTable"]


def _put_alterations(needed: Alterations, request: pb.AlterTableRequestPB) -> list[int]:
    for column in needed.changed:
        delta = request.alter_schema_steps.add(type="ALTER_COLUMN").alter_column.delta
        delta.name, delta.new_comment = column.name, column.comment
        if column.write_default is not None:
            delta.default_value = column.write_default
    for column in needed.added:
        step = request.alter_schema_steps.add(type="ADD_COLUMN")
        replace(column, id=None, write_default=None).to_pb(step.add_column.schema)
    return [IMMUTABLE_COLUMN] if any(column.immutable for column in needed.added) else []


def _advised(error: ClusterError) -> ClusterError:
    """Add what is needed to the refusal of a master that does not know version columns or a ttl."""
    if error.detail.endswith(f"invalid extra configuration property: {VERSION_COLUMN}"):
        error.advice = "masters and tablet servers of kudu-storage 0.4 or newer, which a version column needs"
    elif error.detail.endswith(f"invalid extra configuration property: {TTL}"):
        error.advice = "masters and tablet servers of kudu-storage 0.8 or newer, which a ttl needs"
    return error
