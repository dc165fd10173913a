"""The readiness and leader checks of a local cluster. Each makes one attempt, and raises `Pending` to be retried."""
import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from kudu_servers.local.layout import LocalServer
from kudu_servers.local.supervisor import HOST
from kudu_storage.client.admin.placement import tablets_of
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.shared_loop import SharedLoop
from kudu_storage.common.majority import majority_size
from kudu_storage.common.protos import enum_name
from kudu_storage.errors import ClusterError, KuduNotAuthorized, Timeout

CATALOG_TABLET: Final = "0" * 32
_MASTER: Final = "kudu.master.MasterService"
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.005, 0.1
_CALL_S: Final = 5.0
_ACCESS_OPTIONS: Final = frozenset(inspect.signature(connection_options).parameters)
_OPENING: Final = ("NOT_INITIALIZED", "INITIALIZED", "BOOTSTRAPPING")


class Pending(Exception):
    """The awaited condition does not hold yet. The message says what is missing."""


class Probe:
    """Connections for one wait."""

    def __init__(self, masters: Sequence[LocalServer], client_options: Mapping[str, Any], timeout_s: float) -> None:
        access = {name: value for name, value in client_options.items() if name in _ACCESS_OPTIONS}
        self.cluster = Cluster([Address(HOST, master.port) for master in masters], connection_options(**access))
        self._deadline = Deadline(timeout_s)

    def server(self, server: LocalServer) -> SingleServer:
        return SingleServer(self.cluster.servers, Address(HOST, server.port), _CALL_S)

    async def listening(self, servers: Sequence[LocalServer]) -> None:
        if late := [server.name for server in servers if not server.read_info()]:
            raise Pending(f"these servers are not listening yet: {', '.join(late)}")

    async def joined(self, masters: Sequence[LocalServer], tservers: Sequence[LocalServer]) -> None:
        """Check that there is a leader master, and that every master knows these tablet servers and can place a table.
        """
        await self.listening([*masters, *tservers])
        for master in masters:
            reply = await _of(master, self.server(master).call(_MASTER, "ListTabletServers"))
            known = {(one.instance_id.permanent_uuid.decode(), one.instance_id.instance_seqno) for one in reply.servers}
            if missing := [one.name for one in tservers if (one.uuid, one.instance) not in known]:
                raise Pending(f"{master.name} has not received a heartbeat from {', '.join(missing)}")
        responses = [await _of(master, self.server(master).call(_MASTER, "ConnectToMaster")) for master in masters]
        if all(enum_name("kudu.consensus.RaftPeerPB.Role", response.role) != "LEADER" for response in responses):
            raise Pending("no master is the leader")

    async def opened(self, tserver: LocalServer) -> None:
        """Check that the tablet server has bootstrapped its replicas."""
        await self.listening([tserver])
        for replica in await _of(tserver, self.server(tserver).replicas()):
            if (enum_name("kudu.tablet.TabletDataState", replica.tablet_data_state) == "TABLET_DATA_READY"
                    and enum_name("kudu.tablet.TabletStatePB", replica.state) in _OPENING):
                raise Pending(f"{tserver.name} is opening tablet {replica.tablet_id}")

    async def tablet_ids(self, table: str, table_id: str | None) -> list[str]:
        table_id = table_id or (await self.cluster.open_table(table, self._deadline)).id
        return [tablet.id for tablet in await tablets_of(self.cluster.masters, table_id, self._deadline)]

    async def leader(self, tablet_id: str, servers: Sequence[LocalServer], sides: Mapping[str, int]) -> LocalServer:
        """Return the leader that a majority follows and reaches. A master's view, or a leader's own, may be stale."""
        by_uuid, followers = {server.uuid: server for server in servers}, Counter[tuple[int, str]]()
        needed = {}
        for server in servers:
            for tablet in (await _of(server, self.server(server).consensus(server.uuid, [tablet_id]))).tablets:
                state, leader = tablet.cstate, by_uuid.get(tablet.cstate.leader_uuid)
                voters = [peer.permanent_uuid.decode() for peer in state.committed_config.peers
                          if peer.member_type == peer.VOTER]
                if leader is None or server.uuid not in voters:
                    continue
                if len({sides[one.name] for one in (server, leader) if one.name in sides}) < 2:
                    followers[state.current_term, leader.uuid] += 1
                if leader is server:
                    needed[state.current_term, leader.uuid] = majority_size(len(voters))
        for reign, majority in needed.items():
            if followers[reign] >= majority:
                return by_uuid[reign[1]]
        raise Pending(f"tablet {tablet_id} has no leader that a majority follows")


async def _of[Result](server: LocalServer, call: Awaitable[Result]) -> Result:
    try:
        return await call
    except KuduNotAuthorized as error:
        error.advice = "client_options with the credentials that the servers' flags ask for"
        raise
    except ClusterError as error:
        raise Pending(f"{server.name}: {error}") from error


def until[Result](question: Callable[[Probe], Awaitable[Result]], new_probe: Callable[[], Probe],
                  check: Callable[[], None], timeout_s: float) -> Result:
    """Repeat `question` until it does not raise Pending. `check` raises if waiting is pointless. Raises Timeout."""
    async def ask() -> Result:
        probe, clock = new_probe(), asyncio.get_running_loop().time
        began = clock()
        try:
            while True:
                check()
                try:
                    return await question(probe)
                except Pending as pending:
                    if clock() - began >= timeout_s:
                        raise Timeout(f"after {timeout_s:g} s, {pending}") from None
                await asyncio.sleep(min(_PAUSE_S_MAX, _PAUSE_S_MIN + (clock() - began) / 50))
        finally:
            await probe.cluster.close()

    loop = SharedLoop()     # unlike asyncio.run, it works in a thread that runs a loop already
    try:
        return loop.run(ask())
    finally:
        loop.close()
