"""Restarts a cluster's servers one at a time, each only while all of its Raft groups can do without it.

- A server counts as restarted once it has the same UUID, another instance number, and has caught up. That the
  operator's command has succeeded proves nothing.
- The last check comes after a tablet server has begun to quiesce, and a quiescing voter does not count. So two
  concurrent runs cannot stop two replicas of one tablet.
- However a run ends, it takes back the maintenance mode and the quiescing that it began, or says that it could not.
"""
import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from kudu_storage.client.admin.advice import listed
from kudu_storage.client.admin.doctor.examination import examine_for_restart
from kudu_storage.client.admin.doctor.findings import Evidence
from kudu_storage.client.admin.health import SurveyedServer, TabletHealth, require_complete
from kudu_storage.client.admin.restarts.majorities import Majorities
from kudu_storage.client.admin.server_states import all_masters
from kudu_storage.client.admin.single_server import CATALOG, CONSENSUS, SingleServer
from kudu_storage.client.admin.withdrawal import QUIESCING, Withdrawal
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address, parse_addresses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.common.report_text import counted
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.admin.undo import UndoLog
lazy from kudu_storage.client.cluster.cluster import Cluster


# -- names -------------------------------------------------------------------------------------------------------------
async def servers_named(names: Iterable[str], servers: Iterable[SurveyedServer]) -> set[str]:
    """Return the UUIDs of the servers with these UUIDs, addresses, hosts or machine names. Raises KuduNotFound."""
    servers = list(servers)
    hosts = list(zip(await asyncio.gather(*map(_host_aliases, servers)), servers, strict=True))
    found: set[str] = set()
    for name in names:
        wanted = name.lower()
        by_host = {alias for aliases, _ in hosts if wanted in aliases for alias in aliases}
        # Masters have no machine name, so a machine includes those on the hosts of its tablet servers.
        by_machine = {alias for aliases, server in hosts if server.machine.lower() == wanted for alias in aliases}
        matches = {server.uuid for aliases, server in hosts
                   if wanted in (server.uuid, server.address.lower(), server.machine.lower())
                   or aliases & by_host or (aliases & by_machine and not server.machine)}
        if not name or not matches:
            raise statuses.cluster_error(
                statuses.NOT_FOUND, f"no server has the UUID, address, host or machine name {name!r:.80}",
                advice="a tablet server as `tserver list` prints it, or a master as it is written in MASTERS")
        found |= matches
    return found


async def _host_aliases(server: SurveyedServer) -> set[str]:
    """Return the host's name and IP addresses. A master is often written `db1` beside the tablet server `db1.lan`."""
    aliases = {host := parse_addresses(server.address)[0].host.lower()}
    with suppress(OSError, UnicodeError):       # such a server does not respond, so it counts as down anyway
        resolved = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        aliases.update(str(entry[4][0]) for entry in resolved)
    return aliases


# -- restarts ----------------------------------------------------------------------------------------------------------
_POLL_S: Final = 0.2
_REPORT_EVERY_S: Final = 10.0


class Target(NamedTuple):
    """A server to restart. `kind` is "master" or "tserver"."""

    kind: str
    uuid: str
    address: Address

    def __str__(self) -> str:
        return f"{'master' if self.kind == 'master' else 'tablet server'} {self.address}"


@dataclass(frozen=True, slots=True)
class RestartSettings:
    """How to restart.

    Attributes:
        timeout_s: The timeout of each RPC.
        wait_s: The longest wait for a server to become safe to stop, to come back, or to catch up.
        quiesce_s: The longest wait for a tablet server's leaders and scanners to leave. It is then restarted anyway.
    """

    timeout_s: float
    wait_s: float
    quiesce_s: float
    allow_unreplicated: bool


class RollingRestart:
    """One run. `say` gets a sentence for each step, and `left` has the servers that are still to be restarted."""

    def __init__(self, cluster: Cluster, settings: RestartSettings, undo_log: UndoLog,
                 say: Callable[[str], None]) -> None:
        self._cluster, self._settings, self._undo_log, self._say = cluster, settings, undo_log, say
        self.left: list[Target] = []

    async def plan(self, names: Sequence[str] | None) -> None:
        """Fill `left` with the named servers, or with all. Raises ClusterError, and changes nothing."""
        evidence = await self._examine()
        require_complete(evidence.report)
        await all_masters(self._cluster, self._settings.timeout_s)
        uuids = set(evidence.servers) if names is None else await servers_named(names, evidence.servers.values())
        servers = [evidence.servers[uuid] for uuid in uuids]
        if down := [server.address for server in servers if server.trouble is not None]:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"only running servers can be restarted, but there is no response from "
                f"{listed(down)}", advice="kudu-storage cluster doctor, or --servers with the others")
        if not self._settings.allow_unreplicated and (obstacles := Majorities(evidence).unreplicated(uuids)):
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, " ".join(obstacles))
        self.left = sorted((Target("tserver" if server.uuid in evidence.report.survey.tablet_servers else "master",
                                   server.uuid, parse_addresses(server.address)[0]) for server in servers),
                           key=self._rank)

    def _rank(self, target: Target) -> tuple[str, bool, bool, Address]:
        """Masters come first and their leader last. A quiescing server would hold up its peers, so it goes early."""
        server = self._evidence.servers.get(target.uuid)
        return (target.kind, server is self._evidence.leader_master, not (server and server.is_quiescing),
                target.address)

    async def run(self, restart: Callable[[Target], Awaitable[None]]) -> None:
        """Restart the planned servers. Raises ClusterError, or what `restart` raises."""
        healthy = {tablet.id for tablet in self._evidence.report.tablets if tablet.health is TabletHealth.HEALTHY}
        total = len(self.left)
        while self.left:
            target = min(self.left, key=self._rank)
            self._say(f"[{total - len(self.left) + 1}/{total}] Restarting {target} ({target.uuid}).")
            await self._restart(target, restart)
            self.left.remove(target)
            self._say(f"It is back and has caught up. It runs {self._evidence.servers[target.uuid].version}.")

        def degraded() -> list[str]:       # a replica that fell too far behind is copied again
            if (trouble := self._evidence.report.survey.stopped_by) is not None:
                return [str(trouble)]
            return [f"Tablet {one.id} is {one.health.value}." for one in self._evidence.report.tablets
                    if one.id in healthy and one.health is not TabletHealth.HEALTHY][:1]

        if degraded():
            await self._examine_until("all tablets to recover", degraded)

    async def _restart(self, target: Target, restart: Callable[[Target], Awaitable[None]]) -> None:
        def obstacles() -> list[str]:
            return Majorities(self._evidence).against_stopping(
                {target.uuid}, allow_unreplicated=self._settings.allow_unreplicated)

        server = SingleServer(self._cluster.servers, target.address, self._settings.timeout_s)
        # New tablets may have waited for the previous server's maintenance to end. The survey gives them time to start.
        if obstacles() or any(table.unstarted_count for table in self._evidence.tables.values()):
            await self._examine_until(f"{target} to be safe to stop", obstacles)
        async with self._undo_log.undoing():        # However the run ends, the server returns to service.
            if target.kind == "tserver":
                await self._withdraw(target, server)
            elif (leader := self._evidence.leader_master) is not None and leader.uuid == target.uuid:
                await self._step_down(target, server)
            # A quiescing voter does not count, so two runs cannot stop two replicas of one tablet.
            await self._examine_until(f"{target} to be safe to stop", obstacles)
            before = (await server.status()).node_instance
            await restart(target)
            await self._until(f"{target} to restart", lambda: _against_restarted(server, before))
            self._undo_log.forget(target.uuid, QUIESCING)       # it has ended with the process
            await self._examine_until(f"{target} to catch up",
                                      lambda: Majorities(self._evidence).against_relying_on(target.uuid))

    async def _withdraw(self, target: Target, server: SingleServer) -> None:
        withdrawal = Withdrawal(self._cluster, self._undo_log, target.uuid, str(target.address),
                                self._settings.timeout_s)
        if is_in_it := target.uuid in self._evidence.report.survey.states:
            self._say("It is in maintenance mode already, and stays in it until `tserver state exit_maintenance`.")
        await withdrawal.enter_maintenance(is_in_it=is_in_it)
        staying_count = sum(len(one.master_members.voters) == 1 for one in self._evidence.voted_on(target.uuid))
        deadline, state = Deadline(self._settings.quiesce_s), await withdrawal.quiesce()
        while state.num_leaders > staying_count or state.num_active_scanners:
            if deadline.is_over:
                self._say(f"It still has {counted(state.num_leaders, 'leader')} and "
                          f"{counted(state.num_active_scanners, 'open scanner')} after {deadline.timeout_s:g} s. "
                          "Scans that are not fault-tolerant will fail.")
                return
            await asyncio.sleep(_POLL_S)
            state = await server.quiescing()

    async def _step_down(self, target: Target, server: SingleServer) -> None:
        if len(self._evidence.report.master_members[target.uuid].voters) > 1:
            with suppress(ClusterError):        # its restart causes an election anyway
                await server.call(CONSENSUS, "LeaderStepDown", pb.LeaderStepDownRequestPB(
                    dest_uuid=target.uuid.encode(), tablet_id=CATALOG.encode(), mode="GRACEFUL"))

    async def _examine(self) -> Evidence:
        self._evidence: Evidence = await examine_for_restart(self._cluster, self._settings.timeout_s)
        return self._evidence

    async def _examine_until(self, what: str, obstacles: Callable[[], list[str]]) -> None:
        async def look() -> list[str]:
            await self._examine()
            return obstacles()

        await self._until(what, look)

    async def _until(self, what: str, look: Callable[[], Awaitable[list[str]]]) -> None:
        deadline, quiet, said = Deadline(self._settings.wait_s), Deadline(_REPORT_EVERY_S), ""
        while obstacles := " ".join(await look()):
            if quiet.is_over and obstacles != said:
                self._say(f"Waiting for {what}. {obstacles}")
                quiet, said = Deadline(_REPORT_EVERY_S), obstacles
            await deadline.pause(obstacles, f"waiting for {what}")


async def _against_restarted(server: SingleServer, before: pb.NodeInstancePB) -> list[str]:
    """Return why the server does not count as restarted. The command's success proves nothing."""
    try:
        now = (await server.status()).node_instance
    except ClusterError as error:
        return [f"It does not respond: {error.detail}."]
    if now.permanent_uuid != before.permanent_uuid:
        raise statuses.cluster_error(
            statuses.ILLEGAL_STATE, f"the server at {server.address} has come back with another UUID, so it has not "
            "found its data", advice="check its --fs_wal_dir and --fs_data_dirs, and that their disks are mounted")
    return ["The same process is still running."] if now.instance_seqno == before.instance_seqno else []
