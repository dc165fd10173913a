"""The catalog manager: runs this master's replica of the system catalog, and reacts when it leads, follows or fails.

    no replica --created or copied--> follower <--> leader: one `Leader` for each term
        ^                                ^--reopened-- failed on a disk error
        └--set aside-- corrupt or diverged, once it is no voter (master/joining.py); a single master exits instead

- A leader serves requests only after it has applied and loaded everything that earlier terms wrote.
- A single master keeps serving lookups while its disk is full, since no other master can have changed the catalog.
- Only a member of the masters' configuration can write to the catalog or replace it by a copy.
- A leader serves a request about tables only once a majority has confirmed it. One that is cut off or was paused would
  otherwise deny the tables and ranges that its successor has created.
Runs on the event loop; an executor does the file I/O.
"""
import asyncio
import contextlib
import logging
from dataclasses import replace
from typing import Final

from consensus.transport.addresses import split_address
from consensus.transport.codes import AppStatus, CopyDenial, TabletRefusal
from consensus.transport.configs import config_from
from consensus.transport.ports import CopyRequest
from kudu_servers.base.access import Callers
from kudu_servers.base.flags import Flags
from kudu_servers.base.replica_flags import tablet_options
from kudu_servers.base.server import ServerBase
from kudu_servers.master.authorization import Authorizer
from kudu_servers.master.group import Group
from kudu_servers.master.joining import Joining
from kudu_servers.master.leader.auto_ranges import run_range_policies
from kudu_servers.master.leader.background_tasks import run_background_tasks
from kudu_servers.master.leader.signal import Signal
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.peers import PeerCheck
from kudu_servers.master.relocation import Relocation
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, not_leading
from kudu_servers.master.security import ClusterKeys
from kudu_servers.master.state.retention_clocks import RetentionClocks
from kudu_servers.master.state.sys_catalog import Entry, SysCatalog, new_superblock
from kudu_servers.master.state.tservers import TServers
from kudu_servers.tablet_copy.client import CopyOptions
from kudu_servers.tablet_copy.service import SourceOptions, TabletCopyService
from kudu_servers.tablet_manager.backoff import is_transient
from kudu_servers.tablet_manager.files import MASTERS_TABLET, ReplicaFiles, Stored
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tablet_manager.replica import Host
from kudu_servers.tablet_manager.scrub_setup import set_up_scrub
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import TabletOptions
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.lasting_executor import LastingExecutor
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import doubled_s
from kudu_storage.errors import InvalidArgument, KuduStorageError, NewerVersion
from kudu_storage.fs.consensus_metadata import write_consensus_metadata
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.rules import TOMBSTONED
from kudu_storage.tablet.replica.replicated.losses import LOSSES

_TICK_S: Final = 1.0
_CONFIRMATION_S: Final = 5.0        # The client then looks for another leader.
_log = logging.getLogger(__name__)


class CatalogManager:
    """The counterpart of Kudu's CatalogManager. It keeps a `Leader` for each term in which this master leads.

    It implements TabletCopier. `changed` is signalled when the replica's state or `leader` changes.
    """

    def __init__(self, base: ServerBase) -> None:
        self.base, self.group, self.tservers = base, Group(base), TServers(base)
        self.joining = Joining(base, self.group)
        self._relocation = Relocation(base, self.group)
        self.keys = ClusterKeys(base.flags, base.keyring)
        self.cluster_id = ""
        self.authorizer = Authorizer(base, self.tservers)
        self._peers = PeerCheck(self.group, self._members, lambda: self.cluster_id)
        self.changed = Signal()
        self._leader: Leader | None = None      # the latest that has served
        self._disk_error = ""                 # from a failure until the replica works again
        self._is_alone = False
        self._retention_clocks = RetentionClocks()
        self._role_task: asyncio.Task[None] | None = None
        self._cancelled_role_task: asyncio.Task[None] | None = None

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def tablet(self) -> ReplicatedTablet | None:
        return self.manager.find(MASTERS_TABLET)

    @property
    def leader(self) -> Leader | None:
        """The `Leader` that serves lookups on this master, or None."""
        leader = self._leader
        return leader if leader is not None and (leader.leads or self._is_alone) else None

    @property
    def is_settled(self) -> bool:
        """Whether this master serves as the leader, or knows which other master does."""
        tablet = self.tablet
        return self.leader is not None or (
            tablet is not None and tablet.member.raft.state.leader_id not in (None, self.base.uuid))

    @property
    def trouble(self) -> str | None:
        """Why this master has no running catalog or is kept out of the group, as far as it knows."""
        failure = self._failure()
        reasons = [None if failure is None else f"its catalog has failed: {failure}", self.joining.trouble,
                   self._relocation.trouble]
        return "; ".join(filter(None, reasons)) or None

    def running(self) -> ReplicatedTablet:
        """Return the catalog's replica. Raises MasterRefusal if it is not running."""
        tablet = self.tablet or (self.leader.rows.tablet if self.leader else None)
        if tablet is None:
            raise MasterRefusal(f"Catalog manager is not initialized. State: {self.trouble or 'Starting'}",
                                AppStatus.SERVICE_UNAVAILABLE, MasterError.CATALOG_MANAGER_NOT_INITIALIZED)
        return tablet

    def leading(self) -> Leader:
        """Return `leader`. Raises MasterRefusal if this master is not the leader, or is not ready yet."""
        if self.leader is not None:
            return self.leader
        if self.tablet is None or self.tablet.is_leader:
            raise not_leading(self._disk_error or "Leader not yet ready to serve requests")
        raise not_leading(f"Not the leader. Local UUID: {self.base.uuid}, leader: "
                          f"{self.tablet.member.raft.state.leader_id or 'not known'}", AppStatus.ILLEGAL_STATE)

    async def confirmed_leader(self) -> Leader:
        """Like leading(), but no other master has changed the catalog before this call."""
        leader = self.leading()
        if not self._is_alone:
            try:
                await leader.rows.tablet.member.read_barrier(_CONFIRMATION_S)
            except KuduStorageError as error:
                raise not_leading(f"no majority of the masters has confirmed this one as leader: {error}") from None
        return self.leading()

    def check_disk(self) -> None:
        """Raise MasterRefusal if the only master cannot write, so that clients do not look for another leader."""
        if self._disk_error and self._is_alone:
            raise MasterRefusal(self._disk_error, AppStatus.IO_ERROR)

    def _members(self) -> dict[str, str]:
        """Return the masters' addresses by uuid, from the committed and active configurations.

        Empty without a catalog.
        """
        replica = self.manager.replicas.get(MASTERS_TABLET)
        if self.tablet is not None:
            configs = self.tablet.member.raft.state.configs
            peers = configs.committed.peers + configs.active.peers
        elif replica is not None and replica.stored.consensus is not None:
            peers = config_from(replica.stored.consensus.committed_config, self.base.endpoint.names).peers
        else:
            return {}
        return {peer.peer_id: peer.address for peer in peers}

    # -- putting it together -------------------------------------------------------------------------------------------
    async def open(self, parts: contextlib.AsyncExitStack) -> None:
        """Find the replica before the server listens. Raises InvalidArgument for another server's directory."""
        base = self.base
        await in_thread(self.keys.open)
        files = ReplicaFiles(base.roots, base.tenant.blocks, disk=base.disk)
        found = await in_thread(self._find, files)
        await self.authorizer.open()
        shared = base.share(_catalog_options(base.flags))
        base.flags.watch(lambda: shared.set_options(_catalog_options(base.flags)))
        parts.callback(shared.close)
        executor = LastingExecutor(2, "catalog")
        parts.callback(executor.shutdown, wait=False)
        parts.push_async_callback(self._peers.close)
        self.manager = TabletManager(Host(shared, files, executor, self, self._replica_changed, self._release), found,
                                     opens_max=1, copies_max=1, copy_options=CopyOptions(), check_id=_check_id)
        set_up_scrub(base, self.manager, parts)
        base.endpoint.service.why_absent = self.manager.why_absent
        base.endpoint.service.why_refused = self._peers.refusal
        self._source = TabletCopyService(self.manager.find, base.uuid, SourceOptions(),
                                         on_damage=self.manager.report_corruption)
        parts.push_async_callback(self._source.close)
        parts.push_async_callback(self.manager.close)
        base.serve(self._source.service(), Callers.SERVERS)
        if self.group.are_seeds:
            base.serve(self._relocation.service(), Callers.SERVERS)

    def _find(self, files: ReplicaFiles) -> dict[str, Stored]:
        found = files.find_all()
        if set(found) - {MASTERS_TABLET}:
            raise InvalidArgument("this directory belongs to a tablet server", path=str(self.base.roots.wal_root),
                                  advice="a master's directory, or a new one")
        stored = found.get(MASTERS_TABLET, Stored())
        peer_count = len(self.group.listed if stored.consensus is None else stored.consensus.committed_config.peers)
        if stored.error is not None and not (peer_count > 1 and is_loss(stored.error)):
            raise stored.error
        if stored.consensus is not None:
            peers = stored.consensus.committed_config.peers
            self.group.check_stored(stored.consensus.committed_config)
            if self.group.listed and len(peers) == 1 and not peers[0].HasField("last_known_addr"):
                # A single master needs an address before a second can join it.
                peers[0].last_known_addr.host, peers[0].last_known_addr.port = split_address(self.group.listed[0])
                write_consensus_metadata(files.consensus_path(MASTERS_TABLET), stored.consensus, disk=self.base.disk)
        return found

    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        if self._is_alone or self._peers.refusal(request.source_uuid) is not None:
            raise InvalidArgument("the system catalog can be copied only from a master in this master's Raft "
                                  "configuration")      # Only a member may replace the catalog.
        if self._needs_admission() and not self.joining.is_admitted:
            return CopyDenial.UNDER_WAY
        return await self.manager.start_tablet_copy(request)

    def _replica_changed(self, _: str) -> None:
        if self.tablet is not None:
            self._is_alone = self.tablet.member.raft.state.configs.active.voters == (self.base.uuid,)
        elif self._failure() is not None:
            self._disk_error = f"the master cannot write its catalog: {self._failure()}"
        self.changed.notify()

    def _failure(self) -> BaseException | None:
        replica = self.manager.replicas.get(MASTERS_TABLET)
        return None if replica is None else replica.failure

    def _addresses(self) -> list[str]:
        stored = sorted(set(self._members().values()) - {""})
        return [*stored, *self.group.listed] if self.group.are_seeds else self.group.listed or stored

    def _needs_admission(self) -> bool:
        """Whether this master cannot vote by all that it has promised, and needs a copy."""
        replica = self.manager.replicas.get(MASTERS_TABLET)
        if replica is None:
            return True
        if replica.tablet is not None:
            return replica.tablet.has_diverged
        if replica.awaits_copy or is_transient(replica.failure):
            return False
        return replica.stored.consensus is None or self._has_lost_files()

    def _has_lost_files(self) -> bool:
        """Whether the replica has failed because a file is corrupt or missing, or a data directory was replaced."""
        replica = self.manager.replicas[MASTERS_TABLET]
        if not isinstance(replica.failure, InvalidArgument) or replica.superblock is None:
            return is_loss(replica.failure)
        present = {directory.uuid.encode() for directory in self.base.tenant.directories}
        return not present.issuperset(replica.superblock.data_dir_group.uuids)

    async def _release(self, tablet_id: str) -> None:
        await self._end_role_task()
        await self._source.drop_tablet(tablet_id)

    # -- its life ------------------------------------------------------------------------------------------------------
    async def run(self, *, has_new_uuid: bool) -> None:
        """Run until cancelled, or raise a fatal error. See Joining.first_config() for `has_new_uuid`."""
        self.manager.host.awaits_master = self._relocation.has_moved(self._members())
        self.manager.start()
        if not self.manager.replicas:
            config = await self.joining.first_config(has_new_uuid=has_new_uuid)
            if config is not None:
                await self.manager.create(new_superblock(), config)
        duties = [self._run_roles(), self._stay_a_member()]
        if self.group.are_seeds:
            duties.append(self._relocation.run(self.manager))
        await _run_together(*map(start_task, duties))

    async def _run_roles(self) -> None:
        while True:
            await self.changed.until(lambda: self.tablet or self._is_fatal(self._failure()), None)
            if self.tablet is not None:
                await self._run_role(self.tablet)
            elif (failure := self._failure()) is not None:
                raise failure

    def _is_fatal(self, failure: BaseException | None) -> bool:
        """The tablet manager reopens the replica after a transient failure, and other masters make up for a loss."""
        has_peers = not self._is_alone and len(self._members() or self.group.listed) > 1
        return failure is not None and not is_transient(failure) and not (has_peers and self._has_lost_files())

    async def _stay_a_member(self) -> None:
        """Have a lost catalog replaced, and return to a group that has given this master's place to another UUID."""
        while True:
            await asyncio.sleep(_TICK_S)
            replica, tablet = self.manager.replicas.get(MASTERS_TABLET), self.tablet
            if self._is_alone or (replica is not None and replica.transition is not None):
                continue
            if self._needs_admission():
                await self.joining.ask_for_copy(self._addresses())
                await self._discard_lost_catalog()
            elif tablet is not None and tablet.member.leader:
                self.joining.reset()
            else:
                await self.joining.reclaim_address(self._addresses(), lambda uuid: self._peers.refusal(uuid) is None)

    async def _discard_lost_catalog(self) -> None:
        """Leave a tombstone, to which the leader sends a copy. The files are set aside."""
        replica = self.manager.replicas.get(MASTERS_TABLET)
        if replica is not None and replica.stored.data_state in (READY, None) and self._needs_admission() \
                and self.joining.is_admitted:
            with contextlib.suppress(TabletRefusal, KuduStorageError, OSError):     # It is the replica's failure now.
                await self.manager.delete(MASTERS_TABLET, TOMBSTONED, reason="the leader master will send a copy")

    async def _run_role(self, tablet: ReplicatedTablet) -> None:
        """Act as the leader or a follower until the replica's role changes."""
        def role() -> tuple[bool, int]:
            return self.tablet is tablet, tablet.member.raft.state.term if tablet.is_leader else 0

        rows, first_role = SysCatalog(tablet, self.base.flags["max_cell_size_bytes"]), role()
        duty = self._role_task = start_task(self._lead(rows) if tablet.is_leader else self._follow(rows))
        duty.add_done_callback(lambda _: self.changed.notify())
        try:
            await self.changed.until(lambda: duty.done() or role() != first_role, None)
        finally:
            await self._end_role_task()
        error = None if duty.cancelled() else duty.exception()
        if isinstance(error, (MasterRefusal, TabletRefusal)):
            await self.changed.until(lambda: role() != first_role, _TICK_S)
        elif error is not None:
            tablet.fail(error)

    async def _end_role_task(self) -> None:
        if (task := self._role_task) is not None:
            # Once only, so that the duty can clean up. cancelling() would also count a timeout within the duty, which
            # takes its cancellation back.
            if task is not self._cancelled_role_task:
                self._cancelled_role_task = task
                task.cancel()
            await asyncio.wait([task])
            if task is self._role_task:     # an ended task keeps its replica, which may be closed, in memory
                self._role_task = self._cancelled_role_task = None

    async def _lead(self, rows: SysCatalog) -> None:
        leader = Leader(self.base, self.tservers, rows, self._retention_clocks)
        tasks: list[asyncio.Task[None]] = []
        try:
            await leader.load()
            await self.keys.refresh(rows, True)
            self._leader, self.cluster_id, self._disk_error = leader, leader.catalog.cluster_id, ""
            self.changed.notify()
            _log.info("this master is now the leader of cluster %s in term %d, with %d tables", self.cluster_id,
                      leader.term, len(leader.catalog.by_name))
            tasks = [start_task(run_background_tasks(leader)),
                     start_task(run_range_policies(leader)),
                     start_task(self._refresh_keys_forever(rows, True))]
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(leader.close(), *tasks, return_exceptions=True)

    async def _follow(self, rows: SysCatalog) -> None:
        if not self._is_alone:
            self._leader, self._disk_error = None, ""
        pause_s = 0.02
        while not self.cluster_id:
            await asyncio.sleep(pause_s := doubled_s(pause_s, _TICK_S))
            self.cluster_id = "".join(entry.cluster_id for entry in (await rows.read(Entry.CLUSTER_ID)).values())
        await _run_together(start_task(self._refresh_keys_forever(rows, False)),
                            start_task(self._retention_clocks.follow(rows)))

    async def _refresh_keys_forever(self, rows: SysCatalog, leads: bool) -> None:
        while True:
            with contextlib.suppress(MasterRefusal):        # the leadership is being handed over
                await self.keys.refresh(rows, leads)
            await self.keys.rest(_TICK_S)


def is_loss(error: BaseException | None) -> bool:
    """Whether a file is corrupt or missing. One that a later release has written must not be replaced."""
    return isinstance(error, LOSSES) and not isinstance(error, NewerVersion)


async def _run_together(*tasks: asyncio.Task[None]) -> None:
    """Wait until one of the tasks ends, and then end the others."""
    try:
        # gather() would cancel them too, and a second cancellation would end their wait for a reading thread.
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await done.pop()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _catalog_options(flags: Flags) -> TabletOptions:
    options = tablet_options(flags)
    return replace(options, timing=replace(options.timing, rest_us=0, copies_to_lagging_peers=True))


def _check_id(tablet_id: str) -> None:
    if tablet_id != MASTERS_TABLET:
        raise InvalidArgument(f"a master hosts only the system catalog tablet, {MASTERS_TABLET}")
