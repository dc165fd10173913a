"""A node's master and tablet server, while this process holds the directory's lock.

- Each server is started again, with a backoff, for as long as it fails. So the node goes on as soon as the cause is
  gone, as after the command that the error names.
- A node that has replicas founds no group. Its master gets the catalog from its peers or, without any, rebuilds it.
- A node that a recovery has given up sets its files aside before a server starts: its logs may contradict the group's
  under the same terms.
- A lone node that has moved sends no client to its former address, although its Raft configurations still have it. It
  may be a copy, whose original would take the writes and give the status.
Runs on the servers' event loop; an executor does the file I/O.
"""
import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from kudu_servers.base.access import Callers
from kudu_servers.base.directories import is_formatted
from kudu_servers.base.lifecycle import Server
from kudu_servers.master.catalog_manager import is_loss
from kudu_servers.master.group import host_port, placeholder_of
from kudu_servers.master.joining import SAME_LIST
from kudu_servers.master.server import Master
from kudu_servers.node.descriptions import Description, describe_all, node_service, replicas_of
from kudu_servers.node.directory import Record, read_record, write_record
from kudu_servers.node.local_reads import LocalReplicas
from kudu_servers.node.lone_catalog import rebuild_catalog
from kudu_servers.node.replication import Replication
from kudu_servers.node.settings import Settings
from kudu_servers.tserver.server import TabletServer
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.common.process.descriptors import allow_descriptors
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.fs import Disk
from kudu_storage.fs.erasure import erase_command
from kudu_storage.fs.file_system import contents, server_instance
from kudu_storage.fs.files.kinds import CLOCK_BOUND
from kudu_storage.fs.files.layout import NODE_MASTER, NODE_TSERVER, TABLET_META
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.set_aside import set_aside

_TICK_S: Final = 0.2
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.05, 2.0
_ASK_S: Final = 1.0
# A replica has about three. The rest is for the program, and for the replicas that a new table adds at once.
_DESCRIPTORS_PER_REPLICA: Final = 16
_log = logging.getLogger(__name__)


class NodeServers:
    """Runs once. `started` gets the error of the first attempt to start the servers, or None."""

    def __init__(self, directory: str, settings: Settings, record: Record, replicas: LocalReplicas,
                 started: Callable[[Exception | None], None]) -> None:
        self._directory, self._settings, self._replicas, self._started = directory, settings, replicas, started
        self._record = record
        self._master: Master | None = None
        self._tserver: TabletServer | None = None
        self._replication: Replication | None = None
        self._troubles: dict[str, str] = {}         # by the name of the server's directory
        self._unstarted = {NODE_MASTER, NODE_TSERVER}
        self._should_end = asyncio.Event()

    def end(self) -> None:
        self._should_end.set()

    async def run(self, may_go_on: Callable[[], bool]) -> None:
        """Serve until end(), until `may_go_on()` is false in a thread, or until a server's files are gone."""
        if await self._is_given_up():       # Its logs may contradict the group's.
            paths = [os.path.join(self._directory, name) for name in (NODE_TSERVER, NODE_MASTER)]
            copy = await in_thread(set_aside, self._directory, "node", paths, Disk())
            _log.warning("the group was recovered without this node, which now refills itself; its files, with any "
                         "writes that the recovery has lost, are in %s", copy)
        await in_thread(self._clear_emptied)
        if await in_thread(self._needs_own_catalog):        # A node that has replicas must found no new group.
            await in_thread(rebuild_catalog, self._directory)
        tasks = [start_task(self._keep(NODE_TSERVER, self._run_tserver)),
                 start_task(self._keep(NODE_MASTER, self._run_master))]
        try:
            while not self._should_end.is_set() and await in_thread(lambda: may_go_on() and self._has_files()):
                await self._publish()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_TICK_S):
                        await self._should_end.wait()
        finally:
            for task in tasks:
                task.cancel()
                await asyncio.wait([task])

    def _roots(self, name: str) -> ServerRoots:
        return server_roots(os.path.join(self._directory, name), "", "")

    def _has_files(self) -> bool:
        """A server whose files were deleted would go on acknowledging writes. Blocks."""
        running = [name for name, server in ((NODE_MASTER, self._master), (NODE_TSERVER, self._tserver)) if server]
        return all(is_formatted(self._roots(name)) for name in running)

    def _clear_emptied(self) -> None:
        """A server whose files were deleted while it ran may have written its clock's bound once more. Blocks."""
        for root in (self._roots(name).wal_root for name in (NODE_MASTER, NODE_TSERVER)):
            if contents(root) == [CLOCK_BOUND.name]:
                Disk().unlink(CLOCK_BOUND.path(root))

    @property
    def _is_alone(self) -> bool:
        return set(self._record.members or self._settings.peers.values()) <= {self._record.address}

    def _is_lone_loss(self, name: str, error: KuduStorageError) -> bool:
        """Whether a server has lost a file that no peer has. Without its instance file, it refuses the other ones."""
        roots = self._roots(name)
        is_refusal = isinstance(error, InvalidArgument) and bool(contents(roots.wal_root)) and not is_formatted(roots)
        return self._is_alone and (is_loss(error) or is_refusal)

    def _has_replicas(self) -> bool:
        return any(self._roots(NODE_TSERVER).wal_root.glob(f"{TABLET_META}/*"))

    def _needs_own_catalog(self) -> bool:
        return self._is_alone and self._has_replicas() and not contents(self._roots(NODE_MASTER).wal_root)

    async def _stored_uuid(self, name: str) -> str | None:
        try:
            return (await in_thread(server_instance, self._roots(name))).uuid
        except (KuduStorageError, OSError):
            return None

    async def _is_given_up(self) -> bool:
        if (uuid := await self._stored_uuid(NODE_MASTER)) is None:
            return False
        servers = Servers(connection_options(tls=self._settings.tls))
        try:
            others = {*self._record.members, *self._settings.peers.values()} - {self._record.address}
            found = await describe_all(servers, others, _ASK_S)
        finally:
            await servers.close()
        return any(isinstance(one, Description) and one.catalog and placeholder_of(uuid) in one.catalog.peers
                   for one in found.values())

    # -- the two servers -----------------------------------------------------------------------------------------------
    async def _keep(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Run a server, and start it again after each failure, because the cause may pass."""
        pause_s = _PAUSE_S_MIN
        while True:
            try:
                await run()
            except Exception as error:
                trouble = f"its {'master' if name == NODE_MASTER else 'tablet server'} does not run: {error}"
                self._started(error)
                if self._troubles.get(name) != trouble:
                    _log.error("node %s: %s", self._record.name, trouble,
                               exc_info=None if isinstance(error, KuduStorageError) else error)
                self._troubles[name] = trouble
                if name == NODE_MASTER and await self._is_given_up():
                    self.end()
            await asyncio.sleep(pause_s := doubled_s(pause_s, _PAUSE_S_MAX))

    async def _until_failure(self, name: str, server: Server) -> None:
        self._troubles.pop(name, None)
        self._unstarted.discard(name)
        if not self._unstarted:
            self._started(None)
        while not server.should_stop.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_PAUSE_S_MAX):
                    await server.should_stop.wait()
            server.check_directories()      # It has only one.
        if server.failure is not None:
            raise server.failure

    async def _run_tserver(self) -> None:
        record = self._record
        flags = self._settings.tserver_flags(self._directory, record.name, record.address, record.members)
        try:
            async with TabletServer(**flags) as self._tserver:
                try:
                    await self._until_failure(NODE_TSERVER, self._tserver)
                finally:
                    self._tserver = None
                    self._replicas.clear()
        except KuduStorageError as error:
            self._advise_repair(error)
            raise

    def _advise_repair(self, error: BaseException) -> BaseException:
        """A tablet server's own advice counts on other replicas."""
        if isinstance(error, KuduStorageError) and self._is_lone_loss(NODE_TSERVER, error):
            root = self._roots(NODE_TSERVER).wal_root
            error.advice = f"stop the node, and run {command('repair', root)}, or restore a backup"
        return error

    async def _run_master(self) -> None:
        if await in_thread(self._needs_own_catalog):        # The tablet server has to stop for that.
            return self.end()
        record = self._record
        master = Master(**self._settings.master_flags(self._directory, record.address, record.members))
        master.catalog_manager.joining.may_found = self._settings.may_found and not await in_thread(self._has_replicas)
        # It may have moved, and must send no client to its former address.
        if (uuid := await self._stored_uuid(NODE_TSERVER)) is not None:
            master.tservers.expected[uuid.encode()] = pb.HostPortPB(**host_port(record.address))
        replication = Replication(master)
        try:
            async with master:
                # A description names all tables, including those that a policy hides from a user.
                callers = Callers.SERVERS if master.flags["authz_policy_file"] else Callers.USERS | Callers.SERVERS
                master.base.serve(node_service(self._describe), callers)
                self._master, self._replication, task = master, replication, start_task(replication.run())
                try:
                    await self._until_failure(NODE_MASTER, master)
                finally:
                    self._master = self._replication = None
                    task.cancel()
        except KuduStorageError as error:
            if error.advice == SAME_LIST:
                error.advice = "the same peers on all nodes of a new group"
            elif self._is_lone_loss(NODE_MASTER, error):
                error.advice = (f"run {erase_command(master.base.roots, force=True)}; the node then rebuilds its "
                                "catalog from its tablets")
            raise

    # -- what others learn ---------------------------------------------------------------------------------------------
    async def _publish(self) -> None:
        before, record = self._record, replace(self._record, trouble=self._troubles.get(NODE_MASTER, ""))
        if self._replication is not None and (members := self._replication.members()):
            given = {address: name for name, address in self._settings.peers.items()}
            names = given | {address: name for address, name in record.members.items() if name} \
                | self._replication.names()
            record = replace(record, members={address: names.get(address, "") for address in members})
        self._record = record
        if self._tserver is not None:
            self._replicas.publish(self._tserver.manager)
            allow_descriptors(_DESCRIPTORS_PER_REPLICA * len(self._tserver.manager.replicas))
            if record.members.keys() != before.members.keys():
                self._tserver.send_heartbeats()     # It learns of the other masters from this node's.
        with contextlib.suppress(KuduStorageError, OSError):        # The servers report a disk that fails or is full.
            await in_thread(self._store, record)

    def _store(self, record: Record) -> None:
        if self._settings.tls is not None:
            self._settings.tls.refresh()        # for its warning
        if read_record(self._directory) != record:
            write_record(self._directory, record)

    def _describe(self) -> Description:
        master, tserver = self._master, self._tserver
        assert master is not None and self._replication is not None
        callers = list(self._replication.names())
        manager, leader = master.catalog_manager, master.leader
        replicas, troubles = replicas_of(master.manager, master.uuid), list(self._troubles.values())
        troubles += filter(None, [manager.trouble and f"its master is not ready: {manager.trouble}",
                                  master.base.space.shortage,
                                  self._settings.tls.warning if self._settings.tls else None])
        if manager.tablet is None and not self._settings.may_found:
            troubles.append("it was opened by from_tablet(), which founds no group; a new one needs Node.open()")
        if tserver is not None:
            self._replicas.publish(tserver.manager)
            replicas |= replicas_of(tserver.manager, tserver.uuid)
            troubles += [f"its replica of {one} has failed: {self._advise_repair(one.failure)}"
                         for one in tserver.manager.replicas.values() if one.failure is not None]
        tablets = None if leader is None else {tablet.id.decode(): table.name
                                               for table in leader.catalog.by_name.values() for tablet in table.tablets}
        return Description(self._record.name, self._record.address, dict(self._record.members), manager.cluster_id,
                           troubles, callers, replicas, tablets, is_full=master.base.space.shortage is not None,
                           outsiders=self._replication.outsiders())
