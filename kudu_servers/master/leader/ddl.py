"""DDL and operators' changes of the catalog. Each is one write, and the caller holds the leader's lock.

All functions raise MasterRefusal. May not touch: files, sockets.
"""
import logging
import time
from collections.abc import Iterable

from google.protobuf.message import Message

from consensus.transport.codes import AppStatus
from kudu_servers.base.generic import printable
from kudu_servers.master.leader.catalog import Table, Tablet
from kudu_servers.master.leader.term import Leader, new_id
from kudu_servers.master.rules import tables
from kudu_servers.master.rules.entries import (
    MAINTENANCE_MODE,
    TableState,
    TabletState,
    ended,
    in_state,
    is_soft_deleted,
    with_forgotten_before,
)
from kudu_servers.master.rules.flags import limits_of
from kudu_servers.master.rules.placement import Candidate, machine_count
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, table_not_found
from kudu_servers.master.state.sys_catalog import Change, Entry, entry_class
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.majority import is_majority
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import CallRefused
from kudu_storage.schema.rules import NAME_BYTES_MAX
from kudu_storage.table.column_settings import VERSION_COLUMN

_log = logging.getLogger(__name__)


async def create_table(leader: Leader, message: pb.CreateTableRequestPB, response: pb.CreateTableResponsePB,
                       user: str) -> None:
    servers = leader.tasks.candidates()
    plan = await in_thread(tables.create, message, user, limits_of(leader.flags), len(servers), _now(),
                           leader.cache_s)
    _check_machines(leader, plan.table.num_replicas, servers, "create")
    if message.extra_configs.get(VERSION_COLUMN):
        _check_versions_enforced(leader, ())
    _check_free(leader, plan.table.name)
    if plan.tablets and _may_hold_back(leader, message):
        check_tablets_can_start(leader, plan.table.num_replicas, "create a table")
    if leader.flags["enable_metadata_cleanup_for_deleted_tables_and_tablets"]:
        plan.table.CopyFrom(with_forgotten_before(plan.table, 0))
    response.table_id = new_id()
    await leader.commit(await _planned(leader, response.table_id, plan))
    _log.info("user %r created %s with %d tablets", user, leader.catalog.tables[response.table_id], len(plan.tablets))


async def alter_table(leader: Leader, message: pb.AlterTableRequestPB, response: pb.AlterTableResponsePB,
                      user: str) -> None:
    table = _find(leader, message)
    _check_not_soft_deleted(table, "altered")
    before = table.entry
    ranges = {tablet.partition.range_bounds for tablet in table.tablets}
    servers = leader.tasks.candidates()
    plan = await in_thread(tables.alter, before, ranges, message, limits_of(leader.flags), len(servers), _now(),
                           leader.cache_s, table.newest_label, _defers_policy(leader, table))
    if plan.tablets or message.HasField("num_replicas"):
        _check_machines(leader, plan.table.num_replicas, servers, "alter")
    if message.new_extra_configs.get(VERSION_COLUMN):
        _check_versions_enforced(leader, table.tablets)
    if message.HasField("new_table_name"):
        _check_free(leader, plan.table.name)
    if plan.tablets and _may_hold_back(leader, message) \
            and leader.flags["catalog_manager_check_ts_count_for_alter_table"]:
        check_tablets_can_start(leader, plan.table.num_replicas, "add a range", frees_space=bool(plan.dropped))
    dropped = await commit_alteration(leader, table, plan)
    response.table_id = table.id
    _log.info("user %r altered %s: version %d, %d tablets added, %d dropped", user, table, plan.table.version,
              len(plan.tablets), len(dropped))


def _defers_policy(leader: Leader, table: Table) -> bool:
    """Ranges that cannot start would make the table unavailable, and a change such as a longer `keep` cannot wait."""
    try:
        check_tablets_can_start(leader, table.entry.num_replicas, "add a range")
    except MasterRefusal:
        return bool(leader.flags["catalog_manager_check_ts_count_for_alter_table"])
    return False


def _may_hold_back(leader: Leader, message: pb.CreateTableRequestPB | pb.AlterTableRequestPB) -> bool:
    """A caller that does not wait for its tablets may rely on a prompt success, and on their starting later."""
    return bool(leader.flags["catalog_manager_check_ts_count_for_create_table"]
                and pb.AlterationExtrasPB.FromString(message.SerializeToString()).waits_for_tablets)


def check_tablets_can_start(leader: Leader, factor: int, action: str, *, frees_space: bool = False) -> None:
    """Refuse new tablets for now if they could not start. Until they did, all lookups of their table would fail.

    Our clients retry after this status, so their request outlasts the restart of a server. A request that frees space
    does not wait for any, because nothing else may ever free it.
    """
    servers = leader.tasks.candidates()
    roomy = [one for one in servers if frees_space or not leader.tservers.by_uuid[one.server].lacks_space]
    if (count := machine_count(servers)) < factor:
        shortage = "can take replicas"
    elif not is_majority(count := machine_count(roomy), factor):
        shortage = "have disk space for replicas"
    else:
        return
    raise MasterRefusal(f"not enough live tablet servers to {action}: the replication factor is {factor}, and the "
                        f"number of machines that {shortage} is {count}", AppStatus.SERVICE_UNAVAILABLE)


async def commit_alteration(leader: Leader, table: Table, plan: tables.Plan) -> list[Tablet]:
    """Write a table's plan, and return the tablets that it has dropped."""
    dropped = [tablet for tablet in table.tablets if tablet.partition.range_start in plan.dropped]
    await leader.commit([*await _planned(leader, table.id, plan), *_deleted(dropped, "Partition dropped")])
    return dropped


async def delete_table(leader: Leader, message: pb.DeleteTableRequestPB, _: Message, user: str) -> None:
    table = _find(leader, message)
    reserve_s = message.reserve_seconds if message.HasField("reserve_seconds") else \
        leader.flags["default_deleted_table_reserve_seconds"]
    if reserve_s:
        _check_not_soft_deleted(table, "soft deleted again")
        await leader.commit([(Entry.TABLE, table.id, tables.soft_delete(table.entry, reserve_s, _now())),
                             *_moved(table, TabletState.RUNNING, TabletState.SOFT_DELETED, "table soft-deleted")])
    else:
        await leader.commit(removal(table))
    _log.info("user %r deleted %s%s", user, table, f"; it can be recalled for {reserve_s} s" if reserve_s else "")


async def recall_table(leader: Leader, message: pb.RecallDeletedTableRequestPB, _: Message, user: str) -> None:
    table = leader.catalog.find(message.table, or_removed=True)
    if not is_soft_deleted(table.entry):
        raise table_not_found(f"the table {printable(table.id)} soft-deleted state false, expired state false, "
                              "can't recall")
    entry = tables.recall(table.entry, message, limits_of(leader.flags))
    if leader.catalog.by_name.get(entry.name) is not table:
        _check_free(leader, entry.name)
    await leader.commit([(Entry.TABLE, table.id, entry),
                         *_moved(table, TabletState.SOFT_DELETED, TabletState.RUNNING, "Table recalled")])
    _log.info("user %r recalled %s", user, table)


async def replace_tablet(leader: Leader, message: pb.ReplaceTabletRequestPB, response: pb.ReplaceTabletResponsePB,
                         user: str) -> None:
    tablet, name = leader.catalog.tablets.get(message.tablet_id), printable(message.tablet_id[:80])
    if tablet is None or tablet.is_gone:
        raise MasterRefusal(f"Unknown tablet {name}" if tablet is None else f"Tablet {name} already deleted",
                            AppStatus.NOT_FOUND)
    changes = await replacement(leader, [tablet], TabletState.DELETED)
    await leader.commit(changes)
    response.replacement_tablet_id = changes[0][1]
    _log.warning("user %r replaced %s with an empty tablet", user, tablet)


async def change_tserver_state(leader: Leader, message: pb.ChangeTServerStateRequestPB, _: Message, user: str) -> None:
    """Enter or leave maintenance mode. Like Kudu, this rejects a bad request with an RPC error (CallRefused)."""
    change, name = message.change, printable(message.change.uuid)
    server, enters = name.encode(), change.change == change.ENTER_MAINTENANCE_MODE
    if not 0 < len(server) <= NAME_BYTES_MAX or not change.change:
        raise CallRefused("Invalid argument: the request must have a state change and a UUID of at most "
                          f"{NAME_BYTES_MAX} bytes")
    if enters == (server in leader.catalog.in_maintenance):
        return
    if enters and server not in leader.tservers.by_uuid and \
            message.handle_missing_tserver != message.ALLOW_MISSING_TSERVER:
        raise CallRefused(f"Not found: Requested tserver {name} has not been registered")
    entry = entry_class(Entry.TSERVER_STATE)(state=MAINTENANCE_MODE, timestamp_secs=_now()) if enters else None
    await leader.commit([(Entry.TSERVER_STATE, server, entry)])
    leader.tasks.rereplicate_all()
    _log.info("user %r %s maintenance mode for tablet server %r", user, "enabled" if enters else "disabled", name)


def removal(table: Table) -> list[Change]:
    entry = ended(table.entry, TableState.REMOVED, "Table deleted", _now())
    entry.ClearField("fully_applied_schema")
    return [(Entry.TABLE, table.id, entry), *_deleted(table.tablets, "Table deleted")]


async def replacement(leader: Leader, tablets: list[Tablet], state: TabletState) -> list[Change]:
    """Return the changes that replace tablets of one table by empty ones. The old ones come last, in `state`."""
    new, old = [], []
    for tablet in tablets:
        tablet_id, entry = new_id(), in_state(tablet.entry, TabletState.PREPARING, "Replacement")
        entry.ClearField("consensus_state")
        new.append((tablet_id, entry))
        old.append((Entry.TABLET, tablet.id, ended(tablet.entry, state, f"Replaced by {tablet_id.decode()}", _now())))
    shunned = {server for tablet in tablets for server in tablet.shunned | tablet.failed}
    return [*await leader.placed(new, tablets[0].table.entry, shunned), *old]


async def _planned(leader: Leader, table_id: bytes, plan: tables.Plan) -> list[Change]:
    leader.rows.check_entry_size(plan.table)
    for entry in plan.tablets:
        entry.table_id = table_id
    return [(Entry.TABLE, table_id, plan.table),
            *await leader.placed(((new_id(), entry) for entry in plan.tablets), plan.table)]


def _deleted(tablets: Iterable[Tablet], why: str) -> list[Change]:
    return [(Entry.TABLET, tablet.id, ended(tablet.entry, TabletState.DELETED, why, _now())) for tablet in tablets]


def _moved(table: Table, before: TabletState, after: TabletState, why: str) -> list[Change]:
    return [(Entry.TABLET, tablet.id, in_state(tablet.entry, after, why)) for tablet in table.tablets
            if tablet.entry.state == before]


def _find(leader: Leader, message: pb.AlterTableRequestPB | pb.DeleteTableRequestPB) -> Table:
    table = leader.catalog.find(message.table, or_removed=True)
    if table.is_removed:
        raise table_not_found(f"the table was deleted: {printable(table.entry.state_msg)}")
    return table


def _check_free(leader: Leader, name: bytes) -> None:
    other = leader.catalog.by_name.get(name)
    if other is not None:
        raise MasterRefusal(f"table {other.name} already exists with id {printable(other.id)}",
                            AppStatus.ALREADY_PRESENT, MasterError.TABLE_ALREADY_PRESENT)


def _check_machines(leader: Leader, factor: int, servers: list[Candidate], verb: str) -> None:
    """Refuse tablets for which there are enough servers, but too few machines. The text begins as for too few servers.
    """
    count = machine_count(servers)
    if count < factor <= len(servers) and leader.flags[f"catalog_manager_check_ts_count_for_{verb}_table"]:
        raise MasterRefusal(
            f"not enough live tablet servers to {verb} a table with the replication factor {factor}: each replica "
            f"needs a machine of its own, and the {len(servers)} servers that can take replicas are on {count} "
            f"machine{'s' * (count > 1)} (see their --machine_name)", code=MasterError.REPLICATION_FACTOR_TOO_HIGH)


def _check_versions_enforced(leader: Leader, tablets: Iterable[Tablet]) -> None:
    """Refuse a version column unless all live servers, and all that have one of these tablets, enforce it."""
    members = {uuid for tablet in tablets for uuid in tablet.known.members}
    for uuid in sorted(members | {one.server for one in leader.tservers.candidates()}):
        server = leader.tservers.by_uuid.get(uuid)
        if server is None or not server.enforces_versions:
            why = "has not registered with this master" if server is None else "would ignore it"
            may_register = server is None and leader.tservers.may_lack_live_servers
            raise MasterRefusal("a version column needs tablet servers of kudu-storage 0.4 or newer, and tablet server "
                                f"{printable(uuid)} {why}",
                                AppStatus.SERVICE_UNAVAILABLE if may_register else AppStatus.NOT_SUPPORTED)


def _check_not_soft_deleted(table: Table, verb: str) -> None:
    if is_soft_deleted(table.entry):
        raise MasterRefusal(f"soft_deleted table {table.name} should not be {verb}",
                            code=MasterError.TABLE_SOFT_DELETED)


def _now() -> int:
    return int(time.time())
