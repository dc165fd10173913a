"""RaftReplica: one replica of a Raft group that replicates a user's state machine. This is the package's public API.

    async with RaftReplica("data/a", me="a", peers={"a": "127.0.0.1:9001", ...}, sm=Counter()) as replica:
        result = await replica.propose(b"...", timeout=2)

This file has its life cycle: it combines a Member, which runs the protocol, with a directory (recovery.py), snapshots,
a user's state machine and a transport. The request methods are in calls.py. A replica runs in the event loop in which
it was started, and one loop may run many. Only executors and the log's own threads touch files.
"""
import asyncio
import contextlib
import errno
import inspect
import logging
import os
import weakref
from asyncio import _get_running_loop
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import replace
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any, Final

from consensus.member._native import LoopClock, SystemRandom
from consensus.member.admin import Admin
from consensus.member.failures import RESPONSE_TYPES, PeerFailures
from consensus.member.log_port import ReplicaLog
from consensus.member.member import Member
from consensus.member.metadata import RETRY_S
from consensus.member.ports import Clock, Network, Random
from consensus.member.vote_floor import reachable_floor
from consensus.member.waiters import Watchers, check_loop
from consensus.raft import effects as fx
from consensus.raft.configuration import Config
from consensus.raft.inputs import CopyDone, LowerFloor
from consensus.raft.messages import UpdateRequest
from consensus.raft.progress import Progress
from consensus.raft.timing import MS, Timing
from consensus.replica._native import RequestTable
from consensus.replica.access import MembersRegistry
from consensus.replica.admin_service import AdminService, checked_admins
from consensus.replica.arguments import check_group, check_timing
from consensus.replica.backups import is_premature
from consensus.replica.calls import ReplicaCalls
from consensus.replica.capture import Capture
from consensus.replica.changes import checked_members
from consensus.replica.client_service import ClientService
from consensus.replica.comparison import Comparison
from consensus.replica.copies import CopySender
from consensus.replica.directory_transfer import IncomingDirectory, is_part
from consensus.replica.disk_machine import DiskStateMachine
from consensus.replica.disk_state import DiskState, StateRecord, check_loadable
from consensus.replica.first_start import is_from_former_group
from consensus.replica.machine_checks import check_machine
from consensus.replica.membership import Membership
from consensus.replica.readiness import CatchUpWatch, why_not_ready
from consensus.replica.recovery import Found, first_config, open_replica, tablet_id_of
from consensus.replica.removal import RemovalWatch
from consensus.replica.repair import LOG, METADATA, Repair, advise, is_retained
from consensus.replica.snapshot_manager import SnapshotManager
from consensus.replica.snapshots import SpoolFile, StateSnapshot, snapshot_path
from consensus.replica.snapshots import decode as decode_snapshot
from consensus.replica.stalls import StallWatch
from consensus.replica.state_machine import MachineApplier, StateMachine, has_state_hash, versions_of
from consensus.replica.status import Life
from consensus.replica.threadsafe import ThreadsafeCalls
from consensus.replica.trail import TrailFile
from consensus.transport import Endpoint, KrpcTransport
from consensus.transport._native import fixed64_field
from consensus.transport.addresses import split_address
from consensus.transport.client_wire import methods_of
from consensus.transport.configs import config_from
from consensus.transport.extras import GROUP_ID_FIELD
from consensus.transport.memory import MemoryTransport
from consensus.transport.names import check_name
from consensus.transport.peers import default_options
from consensus.transport.snapshot_transfer import CopyingTransport
from kudu_storage.common import arguments
from kudu_storage.common.background.blocking import in_thread, reserve_executor, to_the_end
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.errors import (
    CorruptionError,
    InvalidArgument,
    KuduStorageError,
    MissingKey,
    ReplicaClosed,
    ReplicaFailed,
    Unsupported,
    WrongType,
)
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.set_aside import COPIES_MAX, copies_set_aside, remove_surplus_copies, set_aside
from kudu_storage.rpc.certificate_files import Tls, check_tls, server_options
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.loss_record import read_losses, record_losses
from kudu_storage.wal.options import check_scrub
lazy from consensus.replica.scrub import scrub_replica

_log = logging.getLogger(__name__)
# Kudu's defaults, except for a timeout that replaces a hung leader within 1.5 s. A leader that exits is noticed at
# once.
TIMING: Final = Timing(election_timeout_us=1300 * MS, commit_delay_us=2 * MS)
TLS_REFRESH_S: Final = 5.0


class RaftReplica(ReplicaCalls):
    """One replica of a Raft group that replicates a state machine. Use `async with`, or `start()` and `close()`."""

    _loop: asyncio.AbstractEventLoop        # these from start() on
    _started: asyncio.Future[None]          # done when it has ended
    _transport: Network
    _repair: Repair
    _log: BaseLog                               # these once its files are open
    _applier: MachineApplier
    _requests: RequestTable
    _capture: Capture

    def __init__(self, dir: str | os.PathLike[str], *, me: str, peers: Mapping[str, str], sm: StateMachine,
                 group: str = "default", join: bool = False, transport: Network | None = None,
                 durability: str = "fsync", timing: Timing | None = None, segment_size: int | str = "8MiB",
                 cache_size: int | str = "32MiB", snapshot_every: int | str = "64MiB", disk: Disk | None = None,
                 clock: Clock | None = None, random: Random | None = None, tls: Tls | None = None,
                 key: bytes | None = None, admin: bool | str | Iterable[str] = False,
                 scrub: float | str | timedelta | None = None, scrub_rate: int | str | None = None,
                 repair: bool = True, insecure: bool = False) -> None:
        """Configure the replica. No file is opened before `start()`.

        Args:
            dir: The replica's directory, created if necessary. It has Kudu's layout: `wals/`, `consensus-meta/` and so
                on.
            me: The replica's name.
            peers: Names and addresses of the initial members, including this one, whose host may be 0.0.0.0 to listen
                on all interfaces. After the first start, the stored config determines the members. It determines their
                addresses too, unless this list has changed since it was last given.
            sm: A fresh state machine. Its earlier state is restored from the snapshot and the log. A
                `DiskStateMachine` gets only what its own files lack.
            group: The group's name, which must be the same for all members. The tablet id is derived from it.
            join: Join an existing group, whose leader adds this replica with `change_config()`. If the others list it
                as an initial member of a new or restored group, it becomes one.
            transport: The transport to the peers. By default, Kudu RPC at the address of `me`.
            durability: When the log is synced: "fsync", "os" or "interval:50ms". With anything weaker than "fsync", a
                machine crash can break the group's guarantees.
            timing: The heartbeat interval and election timeout, which must be the same for all members. The default is
                `consensus.raft.Timing(election_timeout_us=1_300_000, commit_delay_us=2_000)`.
            segment_size: The size of a log segment.
            cache_size: The size of the log cache.
            snapshot_every: Take a snapshot after this many bytes of log, if the state machine supports snapshots.
            disk: The `kudu_storage.fs.Disk` that all writes go through. By default, a new one.
            clock: A replacement for the system clocks, for tests.
            random: A replacement for the source of random numbers, for tests.
            tls: The certificates with which to require mutual TLS of all members and clients. Without it, the replica
                listens only on the loopback interface, and admits only its own user and root.
            key: 32 secret bytes with which a new replica encrypts its files. It then needs them at each start. Each
                member can have its own key. The files of a `DiskStateMachine` itself are not encrypted.
            admin: Serve the calls of clients that change or copy the group, such as `add()` and `backup()`. It is True
                for all clients. With `tls`, it lists the names in their certificates, which may have wildcards.
            scrub: Verify the closed segments, the snapshot and the metadata on the disk this often, in a thread:
                seconds, an age such as "7d", or True for a week. `status().scrub` has the results.
            scrub_rate: The bytes that the scrub reads per second; 8 MiB by default.
            repair: If the start or the scrub finds corrupt files, move them to `set-aside/` and get the operations from
                the leader again. After a scrub, a state machine in memory without snapshots needs a restart for that,
                so its replica stops. The only voter of a group keeps its files. With False, the file
                `TABLET_ID.repair` in `dir` allows repairs until the replica is ready. Only that file lets the leader's
                snapshot replace a state on disk that is ahead of the log.
            insecure: Without `tls`, listen beyond the loopback interface, and admit all users and private addresses.
        """
        check_machine(sm)
        self._key_provider = provider_of(key)
        self._scrub_options = check_scrub(scrub, scrub_rate)
        if not isinstance(repair, bool):
            raise WrongType(f"repair must be True or False, not {repair!r:.80}")
        self._repairs = repair
        check_group(group)
        check_timing(timing or TIMING)
        check_tls(tls)
        self._server_options = server_options(tls, insecure)
        if transport is not None and (tls is not None or insecure):
            raise InvalidArgument("tls and insecure apply only to the default transport, so they cannot be given with "
                                  "another")
        if tls is not None:
            tls.check_member()
        # Within one process, members need no addresses.
        by_wire = transport is None or isinstance(transport, KrpcTransport)
        self._admin = AdminService(self, checked_admins(admin, tls is not None))
        if admin and not by_wire:
            raise InvalidArgument("admin needs a transport that clients can connect to")
        check_name(me)
        peers = checked_members(me, peers, by_wire)
        self.name = me
        """This replica's name in its group."""
        self.folder = arguments.directory(dir, "dir must be the path of a directory")
        """The replica's directory."""
        self.group = group
        """The group's name."""
        self.tablet_id = tablet_id_of(group)
        """The group's id in file names and RPCs."""
        self.machine = sm
        """The state machine."""
        self._has_snapshots = sm.has_snapshots()
        self._first = first_config(me, peers, join)
        if transport is None:
            self._server_options.check_host(split_address(peers[me])[0])
        self._peers = peers
        self._timing = timing or TIMING
        self._disk = Disk() if disk is None else disk
        self._is_synced = durability == "fsync"
        self._log_options: dict[str, Any] = {
            "durability": durability, "segment_size": segment_size, "cache_size": cache_size, "queue_size": "64MiB",
            "create": True, "tablet_id": self.tablet_id, "disk": self._disk}
        self._snapshots = SnapshotManager(snapshot_path(self.folder, self.tablet_id), parse_bytes(snapshot_every),
                                      self._disk, self._agreed_state)
        record = StateRecord(os.path.join(self.folder, LOG, self.tablet_id), self._disk)
        self._disk_state = DiskState(sm, self._snapshots.directories, record,
                                     partial(set_aside, self.folder, self.tablet_id, disk=self._disk)) \
            if isinstance(sm, DiskStateMachine) else None
        self._incoming = IncomingDirectory(self._snapshots.directories)
        self._receiving = asyncio.Lock()
        self._given_transport = transport
        self._tls = tls
        self._clock = clock
        self._random = random
        self.failure: BaseException | None = None
        """The error that stopped this replica, or None."""
        self._life = Life.NEW
        self._member: Member | None = None  # of the log that is open, or was last
        self._watchers = Watchers(self._require_running, self._timing.heartbeat_us / 1e6)
        self._tasks = set()
        self._installing: asyncio.Future[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._recording: asyncio.Task[None] | None = None
        self._failures = PeerFailures(me)
        self._trail = TrailFile(kinds.TRAIL.path(self.folder, self.tablet_id), f"replica {me} of {self.tablet_id}")
        self._members = Membership(peers, by_wire, self.folder, self.tablet_id, self._disk, self._trail, self._failures,
                                   self._spawn)
        self._service: ClientService | None = None
        self._read_index_of = None
        self._removal = RemovalWatch(me, kinds.REMOVAL.path(self.folder, self.tablet_id), self._disk,
                                     lambda: self._running, self._trail.note)
        self._stalls = StallWatch(me, self._trail.note)
        self._comparison = Comparison(me, kinds.OUTCOMES.path(self.folder, self.tablet_id), self._disk,
                                      versions_of(me, sm), self, self._trail.note)
        self._snapshots.on_stored = partial(self._record, had_snapshot=True)
        self._has_versions = self._comparison.versions.is_checked
        self._executor: object = None       # held from start() until the files are closed
        self.threadsafe = ThreadsafeCalls(self, lambda: getattr(self, "_loop", None))
        """The same methods as blocking calls, for other threads."""

    # -- life cycle ----------------------------------------------------------------------------------------------------
    async def start(self) -> None:
        """Open the replica's files and start taking part in the group.

        Operations that were committed earlier are applied in the background; see `status()`.

        Raises:
            CorruptionError: The log, snapshot or metadata is corrupt, and is not repaired.
            MissingKey, WrongKey: The directory is encrypted, and `key` is not its key.
            LogLocked: The log is already open elsewhere.
            DiskError: A file cannot be read or written.
            InvalidArgument: The directory belongs to another replica, or a `DiskStateMachine` is ahead of the log.
            StateDiverged: The state has an operation whose outcome differed from the majority's.
            ConnectionLost: The replica cannot listen on its address.
        """
        if self._life is not Life.NEW:
            raise ReplicaClosed("a replica can be started only once")
        self._loop = asyncio.get_running_loop()
        self._life = Life.STARTING
        self._started = self._loop.create_future()
        self._executor = reserve_executor(self._loop)
        try:
            await self._start()
        except BaseException as error:
            self._life, self._executor = Life.CLOSED, None
            # Otherwise the garbage collector has ended this, perhaps in a thread that holds the lock of all executors.
            if not self._loop.is_closed():
                self._trail.note(f"{self.name} failed to start: {error}")
            raise
        finally:
            self._started.set_result(None)

    async def _start(self) -> None:
        self._transport = self._given_transport or self._default_transport()
        for name in self._peers:
            self._transport.names.add(name)
        self._repair = Repair(self.folder, self.tablet_id, self.name, self._first, self._transport.names, self._disk,
                              is_enabled=self._repairs, is_synced=self._is_synced,
                              is_on_disk=self._disk_state is not None, is_encrypted=self._key_provider is not None)
        found = await self._repaired(self._open_and_restore)
        try:
            member = self._assemble(found)
            self._transport.on_copy = self._install
            self._transport.on_failure = self._failures.failed
            await self._transport.start(self._received, self._connection)
            if self._life is not Life.STARTING:
                await self._transport.stop()
            self._require_starting()
        except BaseException:
            if not self._loop.is_closed():      # See start().
                await self._close_files()
            raise
        self._serve(self._transport)
        self._run(member)
        if self._repair.is_signalled:
            self._spawn(self._end_signalled_repair())

    def _default_transport(self) -> Network:
        """Create the Kudu RPC transport, which listens at this replica's address."""
        secured: dict[str, Any] = {} if self._tls is None else {
            "connection_options": self._tls.calling(default_options()),
            "registry": MembersRegistry(methods_of(self.tablet_id).service)}
        endpoint = Endpoint(self.name, self._peers[self.name], peers=self._peers, server_options=self._server_options,
                            **secured)
        transport: Any = CopyingTransport(endpoint, self.tablet_id, Admin(self), self.spool())
        return transport  # type: ignore[no-any-return]  # its calls are its own; all else is as Network says

    async def _open_and_restore(self) -> Found:
        opening = in_thread(self._open)
        try:
            found = await shielded(opening)
            if self._disk_state is not None:        # A load may need the space of what a crash has left.
                await to_the_end(self._snapshots.directories.remove_all_but, found.snapshot and found.snapshot.manifest)
            self._require_starting()
            await self._restore(found)
        except BaseException:
            if not self._loop.is_closed():      # See start().
                await asyncio.wait([opening])       # An interrupted start may still be opening its files.
                if opening.exception() is None:
                    await in_thread(opening.result().log.close)
            raise
        return found

    def _serve(self, transport: object) -> None:
        """Start what the transport offers beyond the messages of Raft."""
        if isinstance(transport, KrpcTransport):
            self._service = ClientService(self, transport, self._admin.serve)
            self._read_index_of, self._comparison.ask = self._service.read_index_of, self._service.compare
            self._spawn(self._removal.run(transport.committed_config_of, self._timing.election_timeout_us / 1e6))
        elif isinstance(transport, MemoryTransport):
            transport.on_read_index, self._read_index_of = self._read_index, transport.read_index_of
            transport.on_compare, self._comparison.ask = self._comparison.respond, transport.compare
            transport.on_initial_config = self._removal.initial_config
            if self._core.is_in_no_config:
                self._spawn(self._removal.run(transport.initial_config_of, self._timing.election_timeout_us / 1e6))
        if self._tls is not None:
            self._spawn(_keep_fresh(self._tls))

    def _require_starting(self) -> None:
        """Raise ReplicaClosed if close() was called meanwhile. It waits for start() to release its resources."""
        if self._life is not Life.STARTING:
            raise ReplicaClosed("the replica was closed while it was starting")

    def _open(self) -> Found:
        self._repair.read_signal()
        self._removal.open()
        found = open_replica(self.folder, self.name, self.tablet_id, self._first, self._transport.names, self._disk,
                             self._open_log, self._key_provider, repairs=self._repair.is_enabled,
                             is_synced=self._is_synced)
        try:
            self._members.open(found)
            self._set_aside = tuple(copies_set_aside(self.folder, self.tablet_id))
        except BaseException:
            found.log.close()
            raise
        if self._scrub_options is not None:
            replica = weakref.proxy(self)       # The scrub's thread must not keep the replica alive.
            scrub_replica(replica, found.log, self._scrub_options,
                          lambda error: replica._loop.call_soon_threadsafe(replica._found_corruption, error))
        return found

    def _open_log(self, path: str, begin: OpId) -> BaseLog:
        return open_log(path, begin=begin, **self._log_options)

    async def _restore(self, found: Found) -> None:
        self._log, self._metadata, self._lacks_unsynced = found.log, found.metadata, found.lacks_unsynced
        self._requests = RequestTable()
        if found.snapshot is not None:
            self._requests.restore(found.snapshot.requests)
        if self._disk_state is not None:
            losses, last_index = await to_the_end(read_losses, found.log.path), found.recovered.last_index
            applied = None if losses.is_loading and found.snapshot else await self._disk_state._applied_index()
            self._repair.check_state(found, losses, applied or 0, can_load=self._has_snapshots)
            await self._disk_state.resume(found.snapshot, applied, losses.outgrown_bytes,
                                          is_log_empty=found.first_index > last_index)
        elif found.snapshot is not None:
            check_loadable(self.machine, found.snapshot)
            restored: Any = self.machine.restore(found.snapshot.data)       # type: ignore[func-returns-value]
            if inspect.isawaitable(restored):
                await restored
        index = 0 if found.snapshot is None else found.snapshot.last.index
        state_index = max(index, self._disk_state.resumed_index if self._disk_state else 0)
        await self._comparison.open(found.snapshot, state_index, found.recovered.last_index)

    def _assemble(self, found: Found) -> Member:
        self._snapshots.use(found.log, self._loop, found.snapshot, found.first_index, found.bytes_after_snapshot)
        clock = self._clock = self._clock or LoopClock(self._loop)
        clock.observe(found.timestamp)
        recovered, on_disk = found.recovered, self._disk_state
        if on_disk is not None:     # What the state has was committed, even if a crash has lost its COMMITs.
            recovered = replace(recovered, applied_index=on_disk.resumed_index)

        def applier_on(port: ReplicaLog) -> MachineApplier:
            self._applier = MachineApplier(
                on_disk or self.machine, port, self._loop, applied=self._snapshots.index,
                commits_until=found.recovered.commit_index, on_applied=self._applied, on_failed=self._fail,
                requests=self._requests, witness=self._comparison, users_machine=self.machine,
                on_disk_index=None if on_disk is None else on_disk.resumed_index)
            return self._applier

        self._member = member = Member(
            self.name, self.tablet_id, log=found.log, metadata=found.metadata, recovered=recovered,
            timing=self._timing, clock=clock, random=self._random or SystemRandom(), transport=self._transport,
            make_machine=applier_on, owner=_Events(self, recovered.origin.group_id))
        member.driver.on_corruption, self._applier.on_error = self._found_corruption, self._note_corruption
        self._catch_up, self._corruption = CatchUpWatch(member), None
        # A state may have had contents before the first operation, which a late member's hash is not compared with.
        member.driver.copies_to_new_learners = self._has_snapshots and (bool(on_disk) or has_state_hash(self.machine))
        self._capture = Capture(member, self._applier, self._requests, self.machine, on_disk, self._comparison,
                                self._snapshots, self._transport.names, found.snapshot)
        self._copies = CopySender(
            snapshots=self._snapshots, send=self._transport.copy, progress_of=self._progress_of,
            done=lambda peer: member.driver.feed(CopyDone(peer)),
            failed=self._failures.failed, start=self._spawn, retry_s=self._timing.election_timeout_us / 1e6,
            index_wanted=self._comparison.last_error_for, is_log_complete=not member.driver.copies_to_new_learners)
        return member

    def _run(self, member: Member) -> None:
        self._life = Life.RUNNING
        state = member.raft.state
        self._trail.note(f"{self.name} started in process {os.getpid()}, with term {state.term}"
                         + (f" and a vote for {state.voted_for}" if state.voted_for else "")
                         + f", last operation {state.terms.last}, commit index {state.commit_index}")
        self._members.activated(state.configs.active, self._transport.set_address)
        self._comparison.begin(member, self._applier)
        if self._has_snapshots:
            self._spawn(self._capture.begin())
        member.start()
        self._removal.resume(member)
        self._spawn(self._stalls.run(member, self._applier, lambda: self._running is member, self._catch_up.update))
        self._spawn(self._catch_up.compare(self._comparison.agreement))
        if self._lacks_unsynced:
            self._spawn(self._lower_vote_floor(member))
        if len(self._set_aside) > COPIES_MAX:
            self._spawn(_quietly(self._limit_set_aside(member)))

    def _received(self, sender: str, message: Any, call: object) -> None:
        """ports.Deliver. Messages that arrive while a snapshot is being installed are dropped."""
        if self._member is not None and self._life in (Life.STARTING, Life.RUNNING):
            if not self._core.origin.admitted and self._is_premature(sender, message):
                return
            if type(message) in RESPONSE_TYPES:
                self._failures.heard(sender, message)
            elif is_from_former_group(self._core, message) and self._life is Life.RUNNING:
                self._stop_founding(self._member, message.group_id)
                return
            self._member.driver.received(sender, message, call)

    def _is_premature(self, sender: str, message: object) -> bool:
        try:
            if not is_premature(self._core, sender, message):
                return False
            if not isinstance(message, UpdateRequest):
                self._failures.failed(sender, "the group cannot start, because this member and the peer were not "
                                              "restored from the same backup")
        except InvalidArgument as error:
            self._fail(error)
        return True

    def _connection(self, peer: str, up: bool) -> None:
        if self._member is not None and self._life in (Life.STARTING, Life.RUNNING):
            self._member.driver.connection(peer, up)

    async def close(self) -> None:
        """Stop communicating with peers, write what is queued, and close the files. Closing again does nothing."""
        if self._life is Life.NEW or (self._life is Life.CLOSED and self._closing is None):
            self._life = Life.CLOSED
            return
        if _get_running_loop() is not self._loop:
            if self._life is Life.CLOSED:
                return
            if not self._loop.is_closed():
                check_loop(self._loop)
            # The replica's loop has ended. Close its files, so that its directory can be opened again.
            await self._close_files(quietly=self._life is Life.FAILED)
            return
        if self._closing is None:
            self._closing = start_task(self._close(), self._loop)
        elif self._closing.done():
            return
        await shielded(self._closing)         # it completes even if the caller is cancelled

    async def _close(self) -> None:
        if self._life is Life.STARTING:
            self._life = Life.CLOSED
            await self._started                     # start() releases its own resources
            return
        if self._life is Life.RUNNING and self._has_snapshots:
            await self._capture.before_close()
        failed = self._life is Life.FAILED
        self._trail.note("closed")
        self._life = Life.CLOSED
        await self._transport.stop()
        if self._service is not None:       # Peers take a port without this service for a member that abstains.
            self._service.close()
        if self._installing is not None:
            await asyncio.wait([self._installing])
        self._end("the replica was closed")
        await asyncio.sleep(0)                      # let a task that was just created start
        for task in self._tasks:
            task.cancel()
        if self._disk_state is not None:            # Its owner may close or reopen its files next.
            await self._applier.quiet()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            async with self._receiving:
                await self._incoming.discard()
        await self._snapshots.quiet()
        await (self._recording or asyncio.sleep(0))
        await self._comparison.close()
        await self._trail.written()
        await self._close_files(quietly=failed)

    async def _close_files(self, quietly: bool = False) -> None:
        self._life = Life.FAILED if quietly else Life.CLOSED
        if self._member is not None:
            self._member.port.close()
        try:
            await in_thread(self._close_log)
        except KuduStorageError:
            if not quietly:
                raise
        finally:
            self._life, self._executor = Life.CLOSED, None

    def _close_log(self) -> None:
        """After this sync, no power loss can make the member vote with a shorter log."""
        if not self._is_synced:
            with contextlib.suppress(KuduStorageError):     # close() reports a failed log.
                self._log.sync()
        self._log.close()

    def _end(self, why: str) -> None:
        """Stop the member, and fail all waiting callers."""
        if self._member is not None:
            self._applier.close()
            self._comparison.end()
            self._member.end(why)
        self._watchers.wake()

    async def serve_forever(self) -> None:
        """Start the replica if necessary, and close it when this is cancelled. Raises `failure` if it fails."""
        try:
            if self._life is Life.NEW:
                await self.start()
            with contextlib.suppress(ReplicaClosed, ReplicaFailed):
                await self._until(lambda: False)
        finally:
            await self.close()
        if self.failure is not None:
            raise self.failure

    async def __aenter__(self) -> RaftReplica:
        await self.start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        await self.close()

    def _fail(self, error: BaseException) -> None:
        """Stop this replica, and no other, after a disk error or a bug, and log why."""
        if self._life in (Life.FAILED, Life.CLOSED):
            return
        self._life = Life.FAILED
        self.failure = error
        advise(error)
        _log.error("replica %s of %s stopped: %s", self.name, self.tablet_id, error, exc_info=error)
        self._trail.note(f"stopped after a failure: {type(error).__name__}: {error}")
        self._end(f"the replica failed: {error}")
        self._spawn(self._transport.stop())

    # -- repairs -------------------------------------------------------------------------------------------------------
    async def _repaired(self, open_files: Callable[[], Awaitable[Found]]) -> Found:
        """Open the files, and repair each kind of them at most once."""
        repaired: set[object] = set()
        while True:
            try:
                return await open_files()
            except (CorruptionError, InvalidArgument, MissingKey) as error:
                if (part := self._repair.part_of(error)) in repaired:
                    raise
                repaired.add(part)
                copy = await to_the_end(self._repair.handle, error)
                self._warn(f"has moved its corrupt files to {copy}: {error.path}: {error.detail}")

    async def _end_signalled_repair(self) -> None:
        while why_not_ready(self._readiness()):
            await asyncio.sleep(self._timing.heartbeat_us / 1e6)
        await to_the_end(self._repair.remove_signal)

    def _record(self, **changes: Any) -> None:
        """Record in the background what would show a later loss. The next start does so too, if this fails."""
        async def record(before: asyncio.Task[None] | None, directory: str) -> None:
            if before is not None:
                await before
            with contextlib.suppress(KuduStorageError):
                await to_the_end(partial(record_losses, directory, self._disk, **changes))

        self._recording = start_task(record(self._recording, self._log.path), self._loop)

    def _found_corruption(self, error: KuduStorageError, peer: str | None = None) -> None:
        """Called in the event loop each time that the scrub, or the catch-up of this peer, reads a bad file."""
        if peer is not None:
            advise(error)
            self._failures.failed(peer, f"{self.name} cannot read the operations that the peer lacks: {error}")
        elif self._life is not Life.CLOSED:
            self._trail.note(f"the scrub has found a problem: {error}")
        is_loss = getattr(error, "errno", None) in (None, errno.EIO, errno.ENOENT)
        if self._repair.is_enabled and is_loss and self._running is not None and not self._receiving.locked():
            self._spawn(self._repair_running(self._running, CorruptionError(error.detail, path=error.path)))

    async def _repair_running(self, member: Member, error: CorruptionError) -> None:
        """A new snapshot makes most files unnecessary. Only the others cost a restart of the member."""
        part = self._repair.part_of(error)
        try:
            async with self._receiving:
                if self._running is not member:
                    return
                if self._has_snapshots:
                    await self._snapshots.renew()
                if part == METADATA:
                    await self._restart(member, error, lambda: self._metadata.write_origin(self._metadata.origin))
                elif part == LOG and self._core.configs.committed.voters != (self.name,) \
                        and await in_thread(is_retained, self._log, error):
                    await self._restart(member, error, partial(self._repair.handle, error))
        except Exception as failure:        # The state machine may raise anything. The next scrub tries again.
            self._warn(f"has failed to repair {error.path}: {failure}")

    async def _restart(self, member: Member, error: CorruptionError, prepare: Callable[[], object]) -> None:
        if self._running is member:
            self._warn(f"is repairing {error}")
            await self._start_again(member, prepare, "this replica's corrupt files are being replaced")

    async def _lower_vote_floor(self, member: Member) -> None:
        """Only what was never synced is given up without an operator. A repair's floor, in the origin, stays."""
        while self._core.vote_floor > self._core.origin.vote_floor and \
                (end := await reachable_floor(member, self._comparison.log_end_of, is_synced=False)) is not None:
            self._warn(f"has lost unsynced operations up to {self._core.vote_floor}, and no running voter has those "
                       f"after {end}; going on without them")
            member.driver.feed(LowerFloor(end))
            with contextlib.suppress(OSError):      # The next start would ask the voters again.
                await to_the_end(partial(record_losses, self._log.path, self._disk, former_end=end))

    async def _limit_set_aside(self, member: Member) -> None:
        await self._until(lambda: not member.raft.state.lacks_acknowledged or self._member is not member)
        if self._member is member:
            await to_the_end(remove_surplus_copies, self.folder, self.tablet_id, self._disk)
            self._set_aside = tuple(await to_the_end(copies_set_aside, self.folder, self.tablet_id))

    def _stop_founding(self, member: Member, group_id: int) -> None:
        """Yield to the group of which this lone founder was a member."""
        self._warn("has founded a group alone, but is a member of another one, to which it now returns")
        self._spawn(_quietly(self._start_again(member, partial(self._repair.rejoin, group_id),
                                               "this replica is returning to its former group", is_unused=True)))

    def _warn(self, text: str) -> None:
        _log.warning("%s %s", self.name, text)
        self._trail.note(text)

    # -- snapshots -----------------------------------------------------------------------------------------------------
    async def _agreed_state(self) -> StateSnapshot:
        try:
            return await self._capture.agreed_state()
        except Exception as error:
            self._note_corruption(error, is_read=True)
            raise

    # -- copies --------------------------------------------------------------------------------------------------------
    def spool(self) -> SpoolFile:
        """Return the file in which the chunks of a leader's snapshot are collected."""
        return SpoolFile(f"{snapshot_path(self.folder, self.tablet_id)}.kudutmp.incoming", self._disk,
                         is_encrypted=self._key_provider is not None)

    def _progress_of(self, peer: str) -> Progress | None:
        lead = None if self._running is None else self._running.raft.state.leadership
        return None if lead is None else lead.progress.get(peer)

    def _offer_snapshot(self, peer: str, index: int) -> bool:
        return self._copies.offer(peer, index)

    async def _install(self, data: bytes) -> None:
        """Handle a leader's snapshot file, or a part of its directory (directory_transfer.py)."""
        async with self._receiving:
            self._require_running()
            if is_part(data):
                await self._incoming.add(data)
            else:
                await self._install_snapshot(decode_snapshot(data))

    async def _install_snapshot(self, snapshot: StateSnapshot) -> None:
        """Replace the log and the state with the leader's snapshot, unless the log already covers it.

        The snapshot is written first, so that after a crash the other files are recognized as older (recovery.py).
        After CorruptionError or DiskError nothing has changed. Also raises ReplicaClosed or ReplicaFailed.
        """
        member = self._require_running()
        config_from(pb.RaftConfigPB.FromString(snapshot.config), self._transport.names)     # It may be malformed.
        origin = member.raft.state.origin
        if not origin.admitted or origin.conflicts_with(fixed64_field(snapshot.config, GROUP_ID_FIELD)):
            return      # It is not admitted, or of another group. The next update is rejected with that reason.
        if not self._needs(member, snapshot):
            await self._incoming.discard()
            return
        if not self._has_snapshots:
            raise Unsupported("this replica's state machine does not support snapshots")
        check_loadable(self.machine, snapshot)
        if snapshot.manifest is not None:
            await self._incoming.complete(snapshot.manifest)
        await self._snapshots.quiet()
        if snapshot.last.index < self._snapshots.index:     # The log has caught up meanwhile.
            self._snapshots.discard(snapshot.manifest)
            return
        if self._disk_state is not None and self._comparison.is_cured_by(snapshot):
            await to_the_end(self._disk_state.record.begin_load)        # Its index does not show that it is wrong.
        await self._snapshots.write(snapshot)
        member = self._require_running()
        if self._needs(member, snapshot):
            what = "state with a peer's" if self._comparison.is_cured_by(snapshot) else "log with the leader's"
            self._trail.note(f"replacing the {what} snapshot, which ends at operation {snapshot.last}")
            await self._start_again(member, lambda: None, "this replica's log is being replaced by a leader's snapshot")

    def _needs(self, member: Member, snapshot: StateSnapshot) -> bool:
        """Return whether the member's log lacks operations of the snapshot, or its state has one of them wrong."""
        state = member.raft.state
        return (snapshot.last.index > state.commit_index and not state.terms.holds(snapshot.last)) \
            or self._comparison.is_cured_by(snapshot)

    def _start_again(self, member: Member, prepare: Callable[[], object], why: str, *, is_unused: bool = False
                     ) -> Coroutine[Any, Any, None]:
        """Stop the member at once. The coroutine closes its log, calls `prepare` in an executor, and reopens it."""
        self._life, self._installing = Life.COPYING, self._loop.create_future()
        self._end(why)
        return self._reopen(member, prepare, self._installing, is_unused)

    async def _reopen(self, member: Member, prepare: Callable[[], object], done: asyncio.Future[None],
                      is_unused: bool) -> None:
        try:
            await member.driver.quiet()
            await self._applier.quiet()
            await self._snapshots.quiet()
            if self._disk_state is not None:
                await self._disk_state.quiet()
            await (self._recording or asyncio.sleep(0))
            member.port.close()
            if is_unused and self._disk_state is not None and self._has_snapshots:
                await self._disk_state.save(self._applier.applied, self._applier.quiet)     # It is set aside too.
            await self._once_there_is_space(partial(self._replace_files, prepare))
            found = await self._repaired(partial(self._once_there_is_space, self._open))
            self._log = found.log       # close() waits for it
            if self._life is not Life.COPYING:
                return
            if found.snapshot is None and self._disk_state is None and not is_unused:
                raise CorruptionError("the member's corrupt files are replaced, but no snapshot can reset its state "
                                      "machine", advice="start this member again")
            await self._restore(found)
            if self._life is not Life.COPYING:
                return
            member = self._assemble(found)
        except BaseException as error:
            if self._life is Life.COPYING:
                self._life = Life.RUNNING
                self._fail(error)
            if isinstance(error, Exception):        # It is this replica's failure, and not the sender's.
                raise ReplicaFailed(f"the replica stopped while it replaced its log: {error}") from error
            raise
        finally:
            done.set_result(None)
        self._run(member)

    async def _once_there_is_space[T](self, work: Callable[[], T]) -> T:
        while True:
            try:
                return await in_thread(work)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT) or self._life is not Life.COPYING:
                    raise
                _log.warning("replica %s is waiting for disk space: %s", self.name, error)
                await asyncio.sleep(RETRY_S)

    def _replace_files(self, prepare: Callable[[], object]) -> None:
        """Runs in an executor, and may be repeated."""
        self._snapshots.release_anchor()
        with contextlib.suppress(KuduStorageError):
            self._log.close()           # whatever it could not write was not acknowledged
        prepare()


class _Events:
    """Handles the events that the driver reports to a RaftReplica. Implements ports.Owner."""

    def __init__(self, replica: RaftReplica, group_id: int) -> None:
        self._replica, self._group_id = replica, group_id

    def role_changed(self, effect: fx.RoleChanged) -> None:
        if (group_id := self._replica._core.origin.group_id) != self._group_id:
            self._group_id = group_id
            self._replica._record(group_id=group_id)
        self._replica._trail.role(effect)
        self._replica._comparison.role_changed(effect)
        self._replica._watchers.wake()

    def voted(self, term: int, voted_for: str | None) -> None:
        name = self._replica.name
        if voted_for is not None:
            self._replica._trail.note(f"votes for {'itself' if voted_for == name else voted_for} in term {term}")

    def config_activated(self, config: Config) -> None:
        self._replica._members.activated(config, self._replica._transport.set_address)
        self._replica._removal.activated(config)

    def config_committed(self, config: Config) -> None:
        self._replica._members.committed(config)

    def health_changed(self) -> None:
        """Do nothing: there is no master to notify, and status() reports the peers."""

    def needs_copy(self, peer: str) -> None:
        self._replica._copies.needs(peer)

    def address_of(self, peer: str) -> str:
        return self._replica._address_of(peer)

    def alerted(self, alert: fx.Alert, text: str) -> None:
        self._replica._trail.note(text)

    def failed(self, error: BaseException) -> None:
        self._replica._fail(error)


async def _quietly(work: Awaitable[None]) -> None:
    with contextlib.suppress(ReplicaClosed, ReplicaFailed):     # The replica has logged its end.
        await work


async def _keep_fresh(tls: Tls) -> None:
    while True:
        await to_the_end(tls.refresh)
        await asyncio.sleep(TLS_REFRESH_S)
