"""The tablet server: starts its components and shuts them down in order.

    async with TabletServer(fs_wal_dir="t1", tserver_master_addrs="127.0.0.1:7051") as server:
        await server.ready()

- It listens only after it has found all its replicas: a leader that got TABLET_NOT_FOUND would start a tablet copy.
- It serves RPCs from then on, while replicas are still bootstrapping.
Runs on the event loop.
"""
import asyncio
import contextlib
import itertools
import logging
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from consensus.transport.addresses import join_address, split_address
from consensus.transport.codes import CopyDenial
from consensus.transport.ports import CopyRequest
from kudu_servers.base.access import Callers
from kudu_servers.base.common_flags import addresses_of
from kudu_servers.base.directories import is_formatted
from kudu_servers.base.flags import Flags
from kudu_servers.base.lifecycle import Server
from kudu_servers.base.replica_flags import tablet_options
from kudu_servers.base.server import VERSION, ServerBase
from kudu_servers.tablet_copy.client import CopyOptions
from kudu_servers.tablet_copy.service import SourceOptions, TabletCopyService
from kudu_servers.tablet_copy.throttler import Throttler
from kudu_servers.tablet_manager.files import MASTERS_TABLET, ReplicaFiles
from kudu_servers.tablet_manager.manager import CREATIONS_MAX, TabletManager
from kudu_servers.tablet_manager.replica import Host
from kudu_servers.tablet_manager.scrub_setup import set_up_scrub
from kudu_servers.tablet_replica.shared import TabletOptions
from kudu_servers.tserver.authorization import ENFORCES, TableAccess, withheld
from kudu_servers.tserver.change_service import ChangeService
from kudu_servers.tserver.clock_check import ClockCheck
from kudu_servers.tserver.flags import FLAGS, MASTER_PORT, PORT, scan_options
from kudu_servers.tserver.heartbeats import Heartbeater
from kudu_servers.tserver.log_archive import archive_failures, archive_of, with_archive
from kudu_servers.tserver.masters import Masters
from kudu_servers.tserver.relocation import Relocation, check_not_duplicate
from kudu_servers.tserver.reports import Reports
from kudu_servers.tserver.scans import ScanService
from kudu_servers.tserver.services import TabletServices
from kudu_servers.tserver.tablet_service import TabletService
from kudu_servers.tserver.vitals import VitalsMonitor
from kudu_storage.client.admin.rebalancing.machines import MACHINE_NAME
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.lasting_executor import LastingExecutor
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.errors import CorruptionError, InvalidArgument, NewerVersion, NotFound, Timeout
from kudu_storage.fs import Disk
from kudu_storage.fs.erasure import erase_command, is_erasable
from kudu_storage.fs.file_system import all_roots
lazy from kudu_servers.tserver.pages import TabletServerPages

_log = logging.getLogger(__name__)


# Ten for each of 1,000 servers. Kudu has no limit, and its servers abandon a tablet copy that is refused for long.
_SESSIONS_MAX: Final = 10_000
_ACCESS_FLAGS: Final = (ENFORCES, "tserver_inject_invalid_authz_token_ratio")


class TabletServer(Server):
    """A tablet server that runs in this process, on the current asyncio event loop.

    An instance can be started only once. To restart the server, create a new one with the same directories.

    The server installs no signal handlers, and changes neither the umask nor the limit on open files. It logs to the
    loggers `kudu_servers.*`, and Raft and the storage below it to `consensus.*` and `kudu_storage.*`.

    Args:
        *arguments: Flags as on the command line of `kudu-storage tserver run`.
        disk: The file system layer that all writes go through. Tests use it to inject faults.
        **values: Flags as keyword arguments. They override `arguments`.

    Raises:
        InvalidArgument: A keyword is not a flag, or a flag has an invalid value.
        Unsupported: A flag requires a feature that this server does not support.
    """

    def __init__(self, *arguments: str, disk: Disk | None = None, **values: object) -> None:
        super().__init__(ServerBase(Flags(FLAGS, arguments, values), PORT, disk))
        self.keyring = self._base.keyring
        self._masters = Masters(addresses_of(self.flags, "tserver_master_addrs", MASTER_PORT))
        if not MACHINE_NAME.fullmatch(machine := self.flags["machine_name"]):
            raise InvalidArgument("--machine_name takes at most 255 ASCII letters, digits and the characters _.:-, "
                                  f"not {machine!r:.80}")
        self.send_heartbeats = self._masters.wake
        self._archive = archive_of(self.flags)
        self._joined = asyncio.Event()

    def _make_pages(self) -> Any:
        pages = TabletServerPages(self._base, self.manager, self._scans, self._masters.heartbeaters)
        return pages.app(self.why_not_ready)

    async def ready(self, timeout: float | None = 60.0) -> None:
        """Wait until each replica has bootstrapped or failed, and the server has registered with the leader master.

        Args:
            timeout: Seconds to wait. None waits indefinitely.

        Raises:
            Timeout: The server was not ready in time.
            InvalidArgument: Another running server has this server's UUID.
        """
        waiting_for = "replicas are still being opened or copied"
        try:
            async with asyncio.timeout(timeout):
                await self.manager.settled()
                waiting_for = f"no leader master at {self.flags['tserver_master_addrs']} has accepted a heartbeat"
                if self._masters.listed:
                    await self._joined.wait()
        except TimeoutError:
            raise Timeout(f"the tablet server is not ready after {timeout} s: {waiting_for}") from None
        if self.failure is not None:
            raise self.failure

    @property
    def has_bootstrapped(self) -> bool:
        """Whether each replica that the server found at its start runs or has failed. Available after `start()`."""
        return not self.manager.unopened_count

    def _why_not_serving(self) -> str | None:
        manager = self.manager
        if not self.has_bootstrapped:
            return f"{manager.unopened_count} of its {len(manager.replicas)} replicas have not bootstrapped yet"
        if self._masters.listed and not self._joined.is_set():
            return "it has not registered with the leader master yet"
        if self._base.clock.is_unconfirmed:
            return "it rejects writes until a master or a peer has confirmed its clock"
        if manager.host.quiescing:
            return "it is quiescing"
        replicas = manager.replicas.values()
        if any(one.tablet is not None and one.tablet.member.leader for one in replicas):
            return None
        if any(one.tablet is not None for one in replicas):
            return "none of its tablets has a leader with a majority"
        return "all of its replicas have failed" if any(one.failure for one in replicas) else None

    def _give_up(self, error: Exception) -> None:
        super()._give_up(error)
        self._joined.set()      # ends the wait in ready()

    # -- putting it together -------------------------------------------------------------------------------------------
    async def _start(self) -> None:
        base, parts = self._base, self._parts
        parts.push_async_callback(base.close)
        with advising_erasure(base):
            await base.open(self)
        if self.flags["machine_name"] and base.memory.is_default_for_whole_machine:
            _log.warning("this server shares its machine, but may take 80% of the machine's memory; try: "
                         "--memory_limit_hard_bytes with this server's share")
        await in_thread(check_not_duplicate, base.roots)
        self.manager = await self._find_replicas()
        set_up_scrub(base, self.manager, parts)
        clock_check = await self._check_clock()
        self._reports = Reports(self.manager, {directory.uuid.encode(): os.fsencode(directory.path)
                                               for directory in base.tenant.directories})
        base.space.watch(lambda: self.manager.set_space_shortage(base.space.shortage))
        self._add_services()
        parts.push_async_callback(self.manager.close)
        relocation = Relocation(base, self.manager, self._give_up)
        parts.callback(relocation.close)
        await base.listen()
        _log.info("%s: tablet server %s listens on %s, with %d replicas in %s", VERSION, self.uuid,
                  ", ".join(join_address(*bound) for bound in base.bound), len(self.manager.replicas),
                  base.roots.wal_root)
        relocation.start(has_masters=bool(self._masters.listed))
        self.manager.start()
        vitals = VitalsMonitor(base, self.manager, self._scans)
        parts.callback(start_task(self._keep_measuring(vitals)).cancel)
        sequence = itertools.count(1)
        self._masters.start(lambda master, on_attempt: Heartbeater(
            master, base, self._reports, self._joined, clock_check, vitals, relocation, sequence,
            self._masters.addresses, on_attempt), lambda has_policy: self.flags.imply(ENFORCES, has_policy))
        parts.push_async_callback(self._masters.close)
        # The interval that has begun may be very long, as after a decommission that has failed.
        self.flags.watch(self._masters.wake, ["heartbeat_interval_ms"])
        base.web.serve(self.pages)

    async def _check_clock(self) -> ClockCheck:
        """Compare the clock with the masters' and keep monitoring it. Call this before any timestamp is assigned."""
        base = self._base
        clock_check = ClockCheck(base.clock, self._masters.addresses, base.endpoint.peers.options, self._peer_addresses)
        await clock_check.compare_at_start(has_sole_voter=any(
            sum(peer.member_type == peer.VOTER for peer in replica.stored.consensus.committed_config.peers) == 1
            for replica in self.manager.replicas.values() if replica.stored.consensus is not None))
        if base.clock.is_held_back():       # Kudu's masters would reject the next start's lower instance_seqno
            base.endpoint.instance_seqno = base.endpoint.service.instance_seqno = to_micros(base.clock.reading())
        self._parts.callback(start_task(clock_check.run()).cancel)
        return clock_check

    def _peer_addresses(self) -> set[tuple[str, int]]:
        uuids = {peer.peer_id for tablet in self.manager.tablets()
                 for peer in tablet.member.raft.state.configs.active.peers} - {self.uuid}
        return set(map(split_address, filter(None, map(self._base.endpoint.peers.address, uuids))))

    async def _find_replicas(self) -> TabletManager:
        base, flags = self._base, self.flags
        files = ReplicaFiles(base.roots, base.tenant.blocks, disk=base.disk,
                             dirs_per_tablet=flags["fs_target_data_dirs_per_tablet"])
        found = await in_thread(files.find_all)
        if MASTERS_TABLET in found:
            raise InvalidArgument("this directory belongs to a master", path=str(base.roots.wal_root),
                                  advice="a tablet server's directory, or a new one")
        shared = base.share(self._tablet_options())
        flags.watch(lambda: shared.set_options(self._tablet_options()))
        self._parts.callback(shared.close)
        opens_max = flags["num_tablets_to_open_simultaneously"] or min(8, max(2, len(os.sched_getaffinity(0))))
        executor = LastingExecutor(opens_max + CREATIONS_MAX, "replicas")
        self._parts.callback(executor.shutdown, wait=False)
        throttler = Throttler()
        flags.watch(lambda: throttler.set_rate(flags["tablet_copy_throttler_bytes_per_sec"],
                                               flags["tablet_copy_throttler_burst_factor"]))
        return TabletManager(
            Host(shared, files, executor, self, self._changed, self._release, self._masters.locate), found,
            opens_max=opens_max, copies_max=flags["num_tablets_to_copy_simultaneously"],
            copy_options=CopyOptions(files_at_once=flags["tablet_copy_download_threads_nums_per_session"],
                                     throttler=throttler))

    def _tablet_options(self) -> TabletOptions:
        return with_archive(tablet_options(self.flags), self._archive, self.uuid)

    def _add_services(self) -> None:
        base, manager = self._base, self.manager
        base.endpoint.service.why_absent = manager.why_absent
        base.health.archive_failures = lambda: archive_failures(manager)
        self._scans = ScanService(manager.running, base.clock, scan_options(self.flags), base.memory.gate,
                                  base.scheduler.note_scan)
        self.flags.watch(lambda: self._scans.set_options(scan_options(self.flags)))
        self._parts.push_async_callback(self._scans.close)
        options = SourceOptions(idle_s=self.flags["tablet_copy_idle_timeout_sec"], sessions_max=_SESSIONS_MAX)
        self._source = TabletCopyService(manager.find, base.uuid, options, on_damage=manager.report_corruption)
        self._parts.push_async_callback(self._source.close)
        self.flags.watch(self._tune_files_and_copies)
        services = TabletServices(manager, self._reports, self._scans)
        changes = ChangeService(manager.running, base.clock, is_encrypted=self.flags["encrypt_data_at_rest"])
        self.flags.watch(lambda: self._serve_data(services, changes), _ACCESS_FLAGS)
        base.serve(services.admin(), Callers.SERVERS)
        base.serve(self._source.service(), Callers.SERVERS)

    def _tune_files_and_copies(self) -> None:
        self.manager.host.files.dirs_per_tablet = self.flags["fs_target_data_dirs_per_tablet"]
        self._source.options = replace(self._source.options, idle_s=self.flags["tablet_copy_idle_timeout_sec"])

    def _serve_data(self, services: TabletServices, changes: ChangeService) -> None:
        """Add or replace the services for clients."""
        base, keyring, flags, access, why_withheld = self._base, self.keyring, self.flags, None, None
        if flags[ENFORCES]:
            if keyring.tokens is None:
                in_thread(keyring.make_keys)      # the next heartbeat asks for the signing keys
            access = TableAccess(keyring, base.access, self.manager.running,
                                 flags["tserver_inject_invalid_authz_token_ratio"])
        elif ENFORCES not in flags.given | flags.implied and keyring.terms.require_authentication \
                and self._masters.listed:
            why_withheld = "no master has told this server yet whether the cluster has a policy of privileges"
        data, *own = (service if why_withheld is None else withheld(service, base.access, why_withheld)
                      for service in (services.data(access), changes.service(access),
                                      TabletService(self.manager.running, base.clock).service(access)))
        base.serve(data, Callers.USERS, Ping=Callers.USERS | Callers.SERVERS,
                   ListTablets=Callers.SUPERUSERS if access else Callers.USERS)
        for service in own:
            base.serve(service, Callers.USERS)

    # -- between its parts ---------------------------------------------------------------------------------------------
    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        """Implements TabletCopier for the endpoint, which is made before the manager."""
        return await self.manager.start_tablet_copy(request)

    def _changed(self, tablet_id: str) -> None:
        self._reports.changed(tablet_id)
        for heartbeater in self._masters.heartbeaters:
            heartbeater.changed(tablet_id)

    async def _release(self, tablet_id: str) -> None:
        await self._scans.drop_tablet(tablet_id)
        await self._source.drop_tablet(tablet_id)

    async def _keep_measuring(self, vitals: VitalsMonitor) -> None:
        while True:
            await asyncio.sleep(self.flags["update_tablet_stats_interval_ms"] / 1000)
            await self._reports.measure()
            await vitals.measure()


@contextlib.contextmanager
def advising_erasure(base: ServerBase) -> Iterator[None]:
    """Replace the advice of an error in the block, if it shows that a part of the file system is lost or corrupt."""
    try:
        yield
    except (CorruptionError, NotFound, InvalidArgument) as error:
        roots = base.roots
        is_within = error.path is not None and any(map(Path(error.path).is_relative_to, all_roots(roots)))
        is_loss = not is_formatted(roots) if isinstance(error, InvalidArgument) else not isinstance(error, NewerVersion)
        if is_within and is_loss and is_erasable(roots):
            error.advice = ("mount all disks, and give the --fs_data_dirs, --fs_metadata_dir and --fs_wal_dir that the "
                            "server last ran with; if the files are lost for good, and all tablets have a majority "
                            f"without this server, give up its replicas with {erase_command(roots)} and start it "
                            "again")
        raise
