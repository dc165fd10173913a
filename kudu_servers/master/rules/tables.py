"""How creating, altering, deleting and recalling change a table's entry. Pure: the given entries are not modified.

Each change that tablets must learn of increments the version. Until all have it the table is ALTERING, and clients get
`fully_applied_schema`. Only an ALTERING table has that field: Kudu's master crashes on any other that does.
`now` is in seconds since 1970, and `server_count` is the number of tablet servers that can take replicas.
`cache_s` is the time for which clients may cache locations, and `label` the dimension label for a policy's ranges.
"""
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from google.protobuf.message import Message

from consensus.transport.codes import AppStatus
from kudu_servers.master.rules import partitions, schemas
from kudu_servers.master.rules.column_settings import column_properties, set_column_properties
from kudu_servers.master.rules.entries import (
    NOT_RESERVED,
    TableEntry,
    TableState,
    TabletEntry,
    TabletState,
    copy_of,
    ended,
    in_state,
    is_soft_deleted,
)
from kudu_servers.master.rules.range_policies import set_policy, stored_policy
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, as_invalid_schema, quoted
from kudu_servers.master.rules.schemas import Limits
from kudu_storage.client.admin.ranges.planner import Bounds
from kudu_storage.client.admin.ranges.policy import PREFIX, UNIT
from kudu_storage.common.protos import pb
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.coverage import partitions_of
from kudu_storage.schema.partition import PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import Schema
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN

STEPS_MAX: Final = 2 * partitions.NEW_TABLETS_MAX
_CONFIGS: Final = {f"kudu.table.{name}": name
                   for name in ("history_max_age_sec", "maintenance_priority", "disable_compaction")}
_RANGE_STEPS: Final = (partitions.ADD_RANGE, partitions.DROP_RANGE)


@dataclass(frozen=True, slots=True)
class Plan:
    """A table's new entry, the entries of its new tablets (without the table id), and the dropped ranges' lower bounds.
    """

    table: "pb.SysTablesEntryPB"
    tablets: "list[pb.SysTabletsEntryPB]"
    dropped: Collection[bytes] = ()


def create(request: pb.CreateTableRequestPB, user: str, limits: Limits, server_count: int, now: int,
           cache_s: float = 0) -> Plan:
    """Validate a CreateTable request and return its plan. Raises MasterRefusal."""
    if request.table_type:
        raise MasterRefusal("this master does not support multi-row transactions", AppStatus.NOT_SUPPORTED)
    schemas.check_name("table", request.name, limits)
    table = TableEntry(name=request.name.encode(), version=0, state=TableState.RUNNING, create_timestamp=now)
    _set_texts(table, _given(request, "owner", user), _given(request, "comment"), limits)
    schema = schemas.new_schema(request.schema, limits)
    rules, ranges = partitions.new_ranges(request, schema, has_policy=bool(request.extra_configs.get(UNIT)))
    _set_layout(table, rules, len(schema))
    table.num_replicas = limits.default_num_replicas if limits.force_default_num_replicas else \
        _given(request, "num_replicas", limits.default_num_replicas)
    _check_replicas(table.num_replicas, limits, server_count, "create")
    bounds = [(one.lower, one.upper) for one in ranges]
    ranges += [RangeHashSchema(lower, upper, rules.hash_dimensions)
               for lower, upper in set_policy(table, request.extra_configs, rules, bounds, now, cache_s)]
    replicas_max = limits.max_create_tablets_per_ts * server_count
    if table.num_replicas > 1 and 0 < replicas_max < table.num_replicas * partitions.count_tablets(ranges):
        raise MasterRefusal("the requested number of tablet replicas is over the maximum permitted at creation time "
                            f"({replicas_max}), additional tablets may be added by adding range partitions to the "
                            "table post-creation", code=MasterError.TOO_MANY_TABLETS)
    _set_configs(table.extra_config, request.extra_configs)
    set_column_properties(table, request.extra_configs, table.schema)
    return Plan(table, _new_tablets(dict.fromkeys(ranges, _given(request, "dimension_label")), limits))


def alter(before: pb.SysTablesEntryPB, ranges: Collection[tuple[bytes, bytes]], request: pb.AlterTableRequestPB,
          limits: Limits, server_count: int, now: int, cache_s: float = 0, label: str | None = None,
          defers_policy: bool = False) -> Plan:
    """Validate an AlterTable request and return its plan. `ranges` are the table's current bounds.

    With `defers_policy`, the ranges that a changed range policy needs are left to its background task.
    """
    _check_kinds(request)
    table, schema = copy_of(before), Schema.from_pb(before.schema)
    column_steps = [step for step in request.alter_schema_steps if step.type in schemas.COLUMN_STEPS]
    next_id = max(before.next_column_id, *(column.id + 1 for column in before.schema.columns))
    with as_invalid_schema():
        new_schema, next_id = schemas.altered_schema(schema, next_id, column_steps, limits)
    _rename(table, request, limits)
    _set_texts(table, _given(request, "new_table_owner"), _given(request, "new_table_comment"), limits)
    changes = _range_changes(PartitionSchema.from_pb(before.partition_schema, schema), ranges, request)
    missing = set_policy(table, request.new_extra_configs, changes.rules, changes.bounds, now, cache_s)
    changes.take_bounds([] if defers_policy else missing, (), label)
    _set_layout(table, replace(changes.rules, schema=new_schema), next_id)
    if request.HasField("num_replicas"):
        _check_replicas(request.num_replicas, limits, server_count, "alter")
        table.num_replicas = request.num_replicas
    _set_configs(table.extra_config, request.new_extra_configs)
    set_column_properties(table, request.new_extra_configs, before.schema)
    table.alter_timestamp = now
    if column_steps or request.new_extra_configs or table.num_replicas != before.num_replicas or \
            request.HasField("new_table_name") or request.HasField("new_table_owner") or \
            request.HasField("new_table_comment"):
        _next_version(table, before, has_tablets=len(ranges) > len(changes.dropped))
    if changes.added:
        table.state = TableState.ALTERING
    return Plan(table, _new_tablets(changes.added, limits), changes.dropped)


def change_ranges(before: pb.SysTablesEntryPB, ranges: Collection[Bounds], added: list[Bounds], dropped: list[Bounds],
                  limits: Limits, now: int, label: str | None) -> Plan:
    """Return the plan of a range policy's step. It is that of a request to add and drop these ranges."""
    table, rules = copy_of(before), PartitionSchema.from_pb(before.partition_schema, Schema.from_pb(before.schema))
    changes = partitions.RangeChanges(rules, ranges)
    changes.take_bounds(added, dropped, label)
    table.partition_schema.CopyFrom(partitions.rules_message(changes.rules))
    table.alter_timestamp = now
    if added:
        table.state = TableState.ALTERING
    return Plan(table, _new_tablets(changes.added, limits), changes.dropped)


def applied(before: pb.SysTablesEntryPB) -> pb.SysTablesEntryPB:
    """Return the entry of a table whose tablets all have its version."""
    table = in_state(before, TableState.SOFT_DELETED if is_soft_deleted(before) else TableState.RUNNING,
                     f"current schema version={before.version}")
    table.ClearField("fully_applied_schema")
    return table


def soft_delete(before: pb.SysTablesEntryPB, reserve_s: int, now: int) -> pb.SysTablesEntryPB:
    table = ended(before, TableState.SOFT_DELETED, "table soft-deleted", now)
    table.soft_deleted_reserved_seconds = min(reserve_s, NOT_RESERVED - 1)
    table.extra_config.disable_compaction = True
    _next_version(table, before)
    return table


def recall(before: pb.SysTablesEntryPB, request: pb.RecallDeletedTableRequestPB, limits: Limits) -> pb.SysTablesEntryPB:
    """Return the entry of a soft-deleted table that is restored."""
    table = in_state(before, TableState.RUNNING, "Table recalled")
    table.delete_timestamp, table.soft_deleted_reserved_seconds = 0, NOT_RESERVED
    table.extra_config.disable_compaction = False
    _rename(table, request, limits)
    _next_version(table, before)
    return table


def for_clients(table: pb.SysTablesEntryPB) -> tuple[pb.SchemaPB, pb.PartitionSchemaPB]:
    """Return the schema that all tablets have, and a partition schema whose bounds are rows of that schema."""
    if not table.HasField("fully_applied_schema"):
        return table.schema, table.partition_schema
    rules = PartitionSchema.from_pb(table.partition_schema, Schema.from_pb(table.schema))
    return table.fully_applied_schema, partitions.rules_message(
        replace(rules, schema=Schema.from_pb(table.fully_applied_schema)))


def configs_of(table: pb.SysTablesEntryPB) -> dict[str, str]:
    config: Message = table.extra_config
    kudus = {name: str(int(getattr(config, field))) for name, field in _CONFIGS.items() if config.HasField(field)}
    schema = table.fully_applied_schema if table.HasField("fully_applied_schema") else table.schema
    return {**kudus, **stored_policy(table).configs, **column_properties(table, schema)}


def _given(request: Message, field: str, otherwise: Any = None) -> Any:
    return getattr(request, field) if request.HasField(field) else otherwise


def _check_kinds(request: pb.AlterTableRequestPB) -> None:
    if len(request.alter_schema_steps) > STEPS_MAX:
        raise MasterRefusal(f"an AlterTable request may have at most {STEPS_MAX} steps")
    for step in request.alter_schema_steps:
        if step.type not in (*schemas.COLUMN_STEPS, *_RANGE_STEPS):
            raise MasterRefusal(f"Invalid alter step type: {quoted(step)}".removesuffix(": "))
    if request.HasField("disk_size_limit") or request.HasField("row_count_limit"):
        raise MasterRefusal("altering table limit is not supported because --enable_table_write_limit is not enabled",
                            AppStatus.NOT_SUPPORTED)


def _range_changes(rules: PartitionSchema, ranges: Collection[tuple[bytes, bytes]],
                   request: pb.AlterTableRequestPB) -> partitions.RangeChanges:
    changes = partitions.RangeChanges(rules, ranges)
    steps = [step for step in request.alter_schema_steps if step.type in _RANGE_STEPS]
    try:
        client = Schema.from_pb(request.schema) if steps else rules.schema
    except KuduStorageError as error:
        raise MasterRefusal(error.detail) from None
    for step in steps:
        changes.take(step, client)
    return changes


def _next_version(table: pb.SysTablesEntryPB, before: pb.SysTablesEntryPB, *, has_tablets: bool = True) -> None:
    """Raise the schema version; the table is ALTERING until all tablets have it."""
    table.version += 1
    if has_tablets:
        table.state = TableState.ALTERING
        if not table.HasField("fully_applied_schema"):
            table.fully_applied_schema.CopyFrom(before.schema)


def _rename(table: pb.SysTablesEntryPB, request: pb.AlterTableRequestPB | pb.RecallDeletedTableRequestPB,
            limits: Limits) -> None:
    if request.HasField("new_table_name"):
        schemas.check_name("table", request.new_table_name, limits)
        table.name = request.new_table_name.encode()


def _set_texts(table: pb.SysTablesEntryPB, owner: str | None, comment: str | None, limits: Limits) -> None:
    if owner is not None:
        schemas.check_text("owner name", owner, limits.max_owner_length, "empty string is not a valid owner")
        table.owner = owner
    if comment is not None:
        schemas.check_text("table comment", comment, limits.max_table_comment_length)
        table.comment = comment


def _set_layout(table: pb.SysTablesEntryPB, rules: PartitionSchema, next_column_id: int) -> None:
    table.schema.CopyFrom(schemas.schema_message(rules.schema))
    table.partition_schema.CopyFrom(partitions.rules_message(rules))
    table.next_column_id = next_column_id


def _set_configs(config: Message, given: Mapping[str, str]) -> None:
    """Store extra configuration properties in `config`. An empty value resets a property. Raises MasterRefusal."""
    config.SetInParent()
    for name in given:
        if str(name).startswith(PREFIX) or name in (VERSION_COLUMN, TTL):     # see set_policy() and column_settings.py
            continue
        field = _CONFIGS.get(name)
        if field is None:
            raise MasterRefusal(f"invalid extra configuration property: {name}")
        text, is_switch = str(given[name]), field == "disable_compaction"
        if not text:
            config.ClearField(field)
        elif is_switch and text.lower() in ("true", "false", "1", "0"):     # configs_of() gives numbers, as Kudu does
            setattr(config, field, text.lower() in ("true", "1"))
        elif not is_switch and re.fullmatch(r"[-+]?[0-9]{1,20}", text.strip(" ")) and -(1 << 31) <= int(text) < 1 << 31:
            setattr(config, field, int(text))
        else:
            raise MasterRefusal(f"unable to parse {name}: {text}")


def _check_replicas(count: int, limits: Limits, server_count: int, verb: str) -> None:
    illegal = f"illegal replication factor {count}"
    if count > limits.max_num_replicas:
        raise MasterRefusal(f"{illegal}: maximum allowed replication factor is {limits.max_num_replicas} "
                            "(controlled by --max_num_replicas)", code=MasterError.REPLICATION_FACTOR_TOO_HIGH)
    if count < limits.min_num_replicas:
        raise MasterRefusal(f"{illegal}: minimum allowed replication factor is {limits.min_num_replicas} "
                            "(controlled by --min_num_replicas)", code=MasterError.ILLEGAL_REPLICATION_FACTOR)
    if count % 2 == 0 and not limits.allow_unsafe_replication_factor:
        raise MasterRefusal(f"{illegal}: replication factor must be odd", code=MasterError.EVEN_REPLICATION_FACTOR)
    if count > server_count and getattr(limits, f"catalog_manager_check_ts_count_for_{verb}_table"):
        raise MasterRefusal(f"not enough live tablet servers to {verb} a table with the requested replication factor "
                            f"{count}; {server_count} tablet servers are alive",
                            code=MasterError.REPLICATION_FACTOR_TOO_HIGH)


def _new_tablets(labels: Mapping[RangeHashSchema, str | None], limits: Limits) -> list[pb.SysTabletsEntryPB]:
    partitions.check_count(partitions.count_tablets(labels))
    for label in set(labels.values()):
        schemas.check_text("dimension label", label or "", limits.max_identifier_length)
    return [TabletEntry(state=TabletState.PREPARING, dimension_label=label, partition={
                "hash_buckets": part.hash_buckets, "partition_key_start": part.start, "partition_key_end": part.end})
            for one, label in labels.items() for part in partitions_of(one)]
