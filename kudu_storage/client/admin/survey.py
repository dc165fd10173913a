"""Concurrent collection of the server state that ksck checks (health.py). An unresponsive server costs one timeout."""
import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from kudu_storage.client.admin.health import (
    TIME_SOURCE,
    UNUSUAL,
    Flag,
    Quiescing,
    ServerHealth,
    Survey,
    SurveyedServer,
    SurveyedTable,
    TabletReport,
    Trouble,
    judge_tablet,
)
from kudu_storage.client.admin.placement import PlacedTablet, started_tablets_of, tablet_of, tablets_of
from kudu_storage.client.admin.rebalancing.machines import machine_of
from kudu_storage.client.admin.single_server import SingleServer, is_unauthorized
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import ClusterError, KuduNotAuthorized, KuduNotFound, KuduStorageError, KuduTimedOut
lazy from kudu_storage.client.cluster.cluster import Cluster

BRIEF_START_WAIT_S: Final = 10.0        # for commands that need only the tablets that can have rows
_TRANSACTIONS: Final = "kudu_system.kudu_transactions"
_NO_STATE: Final = 1            # kudu.master.TServerStatePB
# The names and tags by which each category of flags is requested.
_NAMES: Final = {TIME_SOURCE: ("time_source", "builtin_ntp_servers"), UNUSUAL: ()}
_TAGS: Final = {TIME_SOURCE: (), UNUSUAL: ("experimental", "hidden", "unsafe")}


@dataclass(frozen=True, slots=True)
class SurveySettings:
    """What to collect.

    Args:
        timeout_s: The timeout of each RPC.
        categories: The categories of flags to fetch.
        takes_table, takes_tablet: Filters by table name and by tablet id.
        with_soft_deleted: Whether to include soft-deleted tables, which ksck leaves out.
        with_disks: Whether to ask the tablet servers for their free space.
        start_wait_s: The time after which new tablets that have not started are only counted. With None, they stop the
            survey after its timeout, as in Kudu.
    """

    timeout_s: float = 60.0
    at_once: int = 20
    categories: Sequence[str] = (TIME_SOURCE,)
    check_consensus: bool = True
    quiescing: bool = True
    takes_table: Callable[[str], bool] = lambda name: True
    takes_tablet: Callable[[str], bool] = lambda tablet_id: True
    with_soft_deleted: bool = False
    with_disks: bool = False
    start_wait_s: float | None = None


def trouble_of(error: KuduStorageError) -> Trouble:
    """Convert an error to a Kudu status."""
    if isinstance(error, ClusterError):
        return Trouble(error.code, error.detail.removeprefix(f"{error.status}: "))
    return Trouble(statuses.RUNTIME_ERROR, error.detail)


async def survey(cluster: Cluster, settings: SurveySettings) -> Survey:
    """Collect the state of all servers. Their errors are recorded in the survey, not raised."""
    asking = _Asking(cluster, settings)
    leader = start_task(cluster.masters.leader(Deadline(settings.timeout_s)))
    try:
        found = Survey(await asking.each(cluster.masters.addresses, asking.master))
        await leader
    except ClusterError as error:
        found.stopped_by = trouble_of(error).within("leader master liveness check error")
        return found
    finally:
        leader.cancel()
    try:
        await asking.all_tables(found)
    except KuduStorageError as error:
        found.stopped_by = trouble_of(error).within("error fetching the cluster metadata from the leader master")
    return found


async def survey_tablet(cluster: Cluster, tablet_id: str, settings: SurveySettings) -> TabletReport:
    """Check one tablet by asking only its servers. Raises ClusterError if it is unknown, or cannot be checked."""
    masters, deadline, asking = cluster.masters, Deadline(settings.timeout_s), _Asking(cluster, settings)
    placed = await tablet_of(masters, tablet_id, deadline)
    response: pb.ListTabletServersResponsePB = await masters.call(
        "ListTabletServers", pb.ListTabletServersRequestPB(), deadline)
    uuids = {replica.uuid for replica in placed.replicas}
    servers = {server.uuid: server for server in await asking.each(
        [entry for entry in response.servers if entry.instance_id.permanent_uuid.decode() in uuids],
        asking.tablet_server)}
    if servers and all(server.health is ServerHealth.UNAUTHORIZED for server in servers.values()):
        raise statuses.cluster_error(statuses.NOT_AUTHORIZED, f"only a superuser may check tablet {tablet_id}")
    name = next((server.replicas[tablet_id].table_name for server in servers.values() if tablet_id in server.replicas),
                None)
    table = None if name is None else await asking.table(name)
    return judge_tablet(placed, table or SurveyedTable("", name or "", len(placed.replicas), [placed]), servers.get)


class _Asking:
    """Sends the survey's RPCs, a limited number at a time."""

    def __init__(self, cluster: Cluster, settings: SurveySettings) -> None:
        self._cluster, self._settings = cluster, settings
        self._turns = asyncio.Semaphore(settings.at_once)
        self._has_more_tablets = False

    async def each[Item, Result](self, items: Iterable[Item], ask: Callable[[Item], Awaitable[Result]]) -> list[Result]:
        """Return the results in the order of the items. Raises the first error after all have finished."""
        async def one(item: Item) -> Result:
            async with self._turns:
                return await ask(item)

        results = await asyncio.gather(*map(one, items), return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return [result for result in results if not isinstance(result, BaseException)]

    def _single(self, address: Address) -> SingleServer:
        return SingleServer(self._cluster.servers, address, self._settings.timeout_s)

    # -- servers -------------------------------------------------------------------------------------------------------
    async def master(self, address: Address) -> SurveyedServer:
        found = SurveyedServer(f"<unknown> ({address})", str(address))
        server = self._single(address)
        try:
            status = await server.status()
            found.uuid = status.node_instance.permanent_uuid.decode()
            found.version = status.version_info.version_string
            response = await server.consensus(found.uuid)
            found.consensus = {one.tablet_id.decode(): one.cstate for one in response.tablets}
        except ClusterError as error:
            _note_trouble(found, error)
        await self._ask_flags(server, found)
        return found

    async def tablet_server(self, entry: pb.ListTabletServersResponsePB.Entry) -> SurveyedServer:
        """Survey one of the tablet servers that the master listed."""
        response = entry.registration.rpc_addresses[0]
        address = Address(response.host, response.port)
        found = SurveyedServer(entry.instance_id.permanent_uuid.decode(), str(address), entry.location,
                               machine=machine_of(entry.registration))
        server = self._single(address)
        try:
            await self._ask_tablet_server(server, found)
        except ClusterError as error:
            _note_trouble(found, error)
        await self._ask_flags(server, found)
        return found

    async def _ask_tablet_server(self, server: SingleServer, found: SurveyedServer) -> None:
        status = await _within("could not get status from server", server.status())
        found.version = status.version_info.version_string
        uuid = status.node_instance.permanent_uuid.decode()
        if uuid != found.uuid:
            found.health = ServerHealth.WRONG_SERVER_UUID
            found.trouble = Trouble(statuses.REMOTE_ERROR, f"ID reported by tablet server ({uuid}) doesn't match the "
                                                           f"expected ID: {found.uuid}")
            return
        replicas = await _within("could not list tablets", server.replicas())
        if self._settings.with_disks:
            with suppress(ClusterError):        # Kudu has no such RPC
                health = await server.health((), with_disks=True)
                found.disks, found.lacks_space = list(health.disks), bool(health.space_shortage)
        if self._settings.quiescing:
            found.quiescing = await _quiescing(server)
        found.clock_offset_us = await _clock_offset_us(server)
        found.replicas = {replica.tablet_id: replica for replica in replicas}
        found.has_listed_replicas = True
        if self._settings.check_consensus:
            response = await _within("could not fetch all consensus info", server.consensus(found.uuid))
            found.consensus = {one.tablet_id.decode(): one.cstate for one in response.tablets}

    async def _ask_flags(self, server: SingleServer, found: SurveyedServer) -> None:
        if found.version is None:       # it did not respond to GetStatus
            return
        for category in {UNUSUAL, *self._settings.categories}:
            with suppress(ClusterError):        # the report counts those that did not tell
                response = await server.flags(names=_NAMES[category], tags=_TAGS[category])
                found.flags[category] = [Flag(flag.name, flag.value, ",".join(flag.tags)) for flag in response]

    # -- tables --------------------------------------------------------------------------------------------------------
    async def all_tables(self, found: Survey) -> None:
        """Raises ClusterError."""
        masters, settings = self._cluster.masters, self._settings
        deadline = Deadline(settings.timeout_s)
        # Listing the live tables again finds one that was recalled between the first two lists.
        all_tables = {table.id: (table.name, table.id, soft)
                      for soft in ((False, True, False) if settings.with_soft_deleted else (False,))
                      for table in await self._cluster.catalog.tables(deadline, soft_deleted=soft)}
        listed = [table for table in all_tables.values() if settings.takes_table(table[0])]
        found.has_more = len(listed) < len(all_tables)
        response: pb.ListTabletServersResponsePB = await masters.call(
            "ListTabletServers", pb.ListTabletServersRequestPB(include_states=True), deadline)
        found.states = dict(sorted(
            (entry.instance_id.permanent_uuid.decode(), enum_name("kudu.master.TServerStatePB", entry.state))
            for entry in response.servers if entry.HasField("state") and entry.state != _NO_STATE))
        try:
            found.system_tables = [table for table in await self.each([_TRANSACTIONS], self.table) if table is not None]
        except KuduNotAuthorized:
            # A policy hides even whether that table exists. The report says that its user is no administrator.
            if not any(master.health is ServerHealth.UNAUTHORIZED for master in found.masters):
                raise
        found.tables = [table for table in await self.each(listed, lambda one: self.table(*one)) if table is not None]
        found.has_more |= self._has_more_tablets
        servers = await self.each([entry for entry in response.servers if entry.HasField("registration")],
                                  self.tablet_server)
        found.tablet_servers = {server.uuid: server for server in sorted(servers, key=lambda server: server.uuid)}

    async def table(self, name: str, table_id: str | None = None,
                    is_soft_deleted: bool = False) -> SurveyedTable | None:
        """Return a table with its tablets, or None if it does not exist any more. Its ID finds it after a rename."""
        masters, deadline = self._cluster.masters, Deadline(self._settings.timeout_s)
        request = pb.GetTableSchemaRequestPB(
            table={"table_name": name} if table_id is None else {"table_id": table_id.encode()})
        try:
            response: pb.GetTableSchemaResponsePB = await masters.call("GetTableSchema", request, deadline)
            tablets, unstarted_count = await self._tablets(response.table_id.decode(), is_soft_deleted)
        except KuduNotFound:
            return None
        wanted = [tablet for tablet in tablets if self._settings.takes_tablet(tablet.id)]
        self._has_more_tablets |= len(wanted) < len(tablets)
        return SurveyedTable(response.table_id.decode(), name, response.num_replicas, wanted, response.schema.columns,
                             response.authz_token if response.HasField("authz_token") else None,
                             response.partition_schema, is_soft_deleted, unstarted_count)

    async def _tablets(self, table_id: str, is_soft_deleted: bool) -> tuple[list[PlacedTablet], int]:
        masters, timeout_s, wait_s = self._cluster.masters, self._settings.timeout_s, self._settings.start_wait_s
        try:
            return await tablets_of(masters, table_id, Deadline(min(timeout_s, wait_s or timeout_s))), 0
        except KuduTimedOut:
            if wait_s is None:
                raise
        return await started_tablets_of(masters, table_id, Deadline(timeout_s), is_soft_deleted=is_soft_deleted)


async def _within[Result](what: str, asked: Awaitable[Result]) -> Result:
    try:
        return await asked
    except ClusterError as error:
        trouble = trouble_of(error).within(what)
        raise statuses.cluster_error(*trouble) from error.__cause__


async def _quiescing(server: SingleServer) -> Quiescing | None:
    """Fetch the server's quiescing state, or return None if the request fails."""
    try:
        response = await server.quiescing()
    except ClusterError:
        return None
    return Quiescing(response.is_quiescing, response.num_leaders, response.num_active_scanners)


async def _clock_offset_us(server: SingleServer) -> tuple[int, int] | None:
    """See SurveyedServer. None: the server does not tell its time."""
    now = asyncio.get_running_loop().time
    asked_us = int(now() * 1e6)
    try:
        clock_us = to_micros(await server.timestamp())
    except ClusterError:
        return None
    return clock_us - int(now() * 1e6), clock_us - asked_us


def _note_trouble(found: SurveyedServer, error: ClusterError) -> None:
    found.trouble, found.error_kind = trouble_of(error), getattr(error.__cause__, "kind", "")
    found.health = ServerHealth.UNAUTHORIZED if is_unauthorized(error) else ServerHealth.UNAVAILABLE
