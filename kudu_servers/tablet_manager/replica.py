"""One replica of a tablet server: its state, and the steps between states. The manager decides when to take a step.

    INITIALIZED --open--> BOOTSTRAPPING --> RUNNING --stop--> STOPPING --remove--> STOPPED (tombstoned; it votes)
                               └─────fail─────┴──> FAILED --stop, remove──────────────┘
                                                     └─open, after a transient failure─> BOOTSTRAPPING

- The consensus metadata has one writer at a time: the tablet, the tombstoned voter, or a step after stop().
- An error during bootstrap fails this replica and no other.
- A replica with peers whose log is corrupt stays FAILED, but to them it is a tombstone: it votes by the last OpId that
  it has acknowledged, if that is known, and a leader replaces it by a tablet copy. That needs no majority.
Runs on one loop's thread; an executor does the file I/O.
"""
import asyncio
import logging
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from typing import Any, Final

from consensus.raft.inputs import LimitAppends, Quiesce
from consensus.raft.status import Status
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from consensus.transport.ports import TabletCopier
from kudu_servers.base.attempts import FailedAttempts
from kudu_servers.base.generic import printable
from kudu_servers.tablet_manager.backoff import Backoff
from kudu_servers.tablet_manager.files import ReplicaFiles, Stored
from kudu_servers.tablet_manager.tombstone import Tombstone
from kudu_servers.tablet_replica.bootstrap import open_tablet
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.errors import KuduStorageError, NoSpace
from kudu_storage.fs.files import verdict
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.rules import TOMBSTONED
from kudu_storage.tablet.replica.replicated.losses import LOSSES, Adviser, has_peers, is_log_corrupt

# Bytes that a follower may still append on a nearly full disk: enough for writes in flight and schema changes.
_ALLOWANCE_BYTES: Final = MIB
_ACTIONS: Final = {"opening tablet": "open a replica", "creating tablet": "create a replica",
                   "deleting tablet": "delete a replica", "copying tablet": "replace a replica by a tablet copy"}
_log = logging.getLogger(__name__)


class State(IntEnum):
    """TabletStatePB."""

    BOOTSTRAPPING = 0
    RUNNING = 1
    FAILED = 2
    STOPPING = 3
    INITIALIZED = 5
    STOPPED = 7


@dataclass(slots=True)
class Host:
    """The parts of a server that its replicas use.

    `on_change` reports a tablet to the masters. `release` detaches a tablet's scanners, and ends the tablet copies that
    it is the source of. `locate` asks the leader master for the addresses of a tablet's replicas, by UUID.
    """

    shared: Shared
    files: ReplicaFiles
    executor: Executor
    copier: TabletCopier
    on_change: Callable[[str], None]
    release: Callable[[str], Awaitable[None]]
    locate: Callable[[str], Awaitable[dict[str, str]]] | None = None
    quiescing: bool = False
    # It may be a copy of a running server, so it starts no election.
    awaits_master: bool = False
    attempts: FailedAttempts = field(default_factory=FailedAttempts)
    start_scrub: Callable[[ReplicatedTablet], None] | None = None       # It blocks.

    def require_space(self) -> None:
        """Raises NoSpace while a disk is down to its reserve."""
        if self.shared.space_shortage is not None:
            raise NoSpace(self.shared.space_shortage, advice="free some space, drop data, or lower the reserve")

    def holds_back(self, tablet: ReplicatedTablet) -> bool:
        """Whether the replica must start no election yet. One without peers can disturb no other."""
        return self.awaits_master and len(tablet.member.raft.state.configs.active.peers) > 1

    def limit_appends(self, tablet: ReplicatedTablet) -> None:
        """Tell a running replica whether a disk is down to its reserve."""
        tablet.member.driver.feed(LimitAppends(None if self.shared.space_shortage is None else _ALLOWANCE_BYTES))

    async def in_executor[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Run a function in a dedicated executor, so that votes in the loop's own do not wait behind a bootstrap."""
        return await in_thread(function, *arguments, executor=self.executor)


class ManagedReplica:
    """One replica. `tablet` is set while it runs, `stored` is its metadata as last read from disk, and `transition`
    names the transition in progress."""

    def __init__(self, host: Host, tablet_id: str, stored: Stored,
                 on_failure: Callable[[ManagedReplica, BaseException], None]) -> None:
        self.tablet_id, self.stored = tablet_id, stored
        self.state, self.text = State.INITIALIZED, "Waiting to be opened"
        self.tablet: ReplicatedTablet | None = None
        self.failure: BaseException | None = None
        self.transition: str | None = None
        self.sizes = (0, 0)         # bytes on disk and live rows, as last measured
        self.backoff, self.copy_backoff = Backoff(), Backoff()
        self.awaits_copy = False        # Its log is corrupt, and to its peers it is a tombstone.
        # Its files may have the only copy of some rows.
        self.is_corrupt = self.has_diverged = False
        self._host, self._on_failure = host, on_failure
        self._closed_at: OpId | None = None
        self._closing: asyncio.Task[None] | None = None
        self._marking: asyncio.Task[None] | None = None
        self._voter: Tombstone | None = None

    def __str__(self) -> str:
        superblock = self.superblock
        return f"tablet {self.tablet_id}" + ("" if superblock is None else f" of {printable(superblock.table_name)!r}")

    # -- status --------------------------------------------------------------------------------------------------------
    @property
    def superblock(self) -> Any:
        """The TabletSuperBlockPB, or None if there is no readable one."""
        return self.stored.superblock if self.tablet is None else self.tablet.superblock

    def status(self) -> Status | None:
        return None if self.tablet is None else self.tablet.status()

    @property
    def last(self) -> OpId | None:
        """The last logged OpId, or None if it is unknown."""
        status = self.status()
        return status.last if status is not None else self.stored.last or self._closed_at

    @property
    def config_index(self) -> int:
        """The opid_index of the committed config."""
        status, consensus = self.status(), self.stored.consensus
        if status is not None:
            return status.committed_config.opid_index
        return -1 if consensus is None else int(consensus.committed_config.opid_index)

    def refusal(self) -> TabletRefusal:
        """Return the error for a replica that is not running. TABLET_NOT_FOUND makes a leader start a tablet copy, and
        TABLET_FAILED has the replica evicted."""
        text = f"Tablet not RUNNING: {self.state.name}"
        if self.state is State.FAILED and not (self.awaits_copy and self.transition):
            return TabletRefusal(TabletError.TABLET_FAILED, AppStatus.ILLEGAL_STATE, f"{text}: {self.text}")
        code = TabletError.TABLET_NOT_FOUND if self.state is State.STOPPED else TabletError.TABLET_NOT_RUNNING
        return TabletRefusal(code, AppStatus.ILLEGAL_STATE, text)

    def enter(self, state: State, text: str) -> None:
        self.state, self.text = state, printable(text)
        if state is not State.FAILED:
            self.failure, self.awaits_copy = None, False
        self._host.on_change(self.tablet_id)

    # -- running -------------------------------------------------------------------------------------------------------
    async def open(self) -> None:
        """Bootstrap and start the replica. An error is not raised, but fails the replica."""
        if self.state is not State.FAILED:      # a failed attempt to reopen it must not forget where its log ends
            self._closed_at = None
        if self.stored.log_bytes is not None:
            _log.info("%s: starting bootstrap, with %.1f MiB of WAL to replay", self, self.stored.log_bytes / MIB)
        self.enter(State.BOOTSTRAPPING, "Bootstrapping: replaying the WAL")
        try:
            if self.stored.error is not None:
                raise self.stored.error
            tablet = await self._started()
        except Exception as error:
            self.fail(error, awaits_copy=await self._can_await_copy(error))
            if self.awaits_copy:
                await self.vote()
            return
        self.tablet = tablet
        self.enter(State.RUNNING, "Running")
        self._changed(tablet)

    async def _can_await_copy(self, error: Exception) -> bool:
        """Return whether this error of bootstrap makes it a tombstone to its peers, and note the log's end."""
        host, consensus = self._host, self.stored.consensus
        if not is_log_corrupt(error) or not has_peers(consensus):
            return False
        try:
            last = await host.in_executor(partial(host.files.last_acknowledged, self.tablet_id,
                                                  was_synced=host.shared.options.log.get("durability") == "fsync"))
        except (KuduStorageError, OSError) as unread:
            _log.warning("%s: cannot find the end of its corrupt log: %s", self, getattr(unread, "detail", unread))
            last = None
        found = verdict.ReplicaFiles(verdict.State.CORRUPT, term=consensus.current_term, log_end=last)
        if verdict.judge_replica(found).way is verdict.Way.START_OVER:
            return False
        if self._closed_at is None and last is not None and last.index >= consensus.committed_config.opid_index:
            self._closed_at = last
        return True

    async def _started(self) -> ReplicatedTablet:
        host = self._host
        opened = await host.in_executor(open_tablet, host.shared, self.tablet_id)
        try:
            tablet = ReplicatedTablet(host.shared, opened, copier=host.copier, on_change=self._changed)
        except BaseException:
            await host.in_executor(opened.close)
            raise
        try:
            self.sizes = await host.in_executor(tablet.sizes)
            if host.start_scrub is not None:
                await host.in_executor(host.start_scrub, tablet)
            self._closed_at = None
            await tablet.start()
        except BaseException:
            await tablet.close()
            raise
        if (host.quiescing or host.holds_back(tablet)) and tablet.failure is None:
            tablet.member.driver.feed(Quiesce(True))
        if host.shared.space_shortage is not None and tablet.failure is None:
            host.limit_appends(tablet)
        return tablet

    def _changed(self, tablet: ReplicatedTablet) -> None:
        if tablet is self.tablet and tablet.has_diverged and self._marking is None:
            self.has_diverged = True
            self._marking = start_task(self._mark_diverged())
        if tablet is self.tablet and tablet.failure is not None:
            self.fail(tablet.failure)
        elif tablet is self.tablet:
            self._host.on_change(self.tablet_id)

    async def _mark_diverged(self) -> None:
        """After a restart, no leader would tell a replica that was evicted meanwhile."""
        try:
            await self._host.in_executor(self._host.files.mark_diverged, self.tablet_id)
        except (KuduStorageError, OSError) as error:
            _log.warning("%s: cannot record that the replica has diverged: %s", self, error)

    def fail(self, error: BaseException, *, awaits_copy: bool = False) -> None:
        """Mark the replica as failed. Its files stay until it is reopened, replaced or deleted."""
        if self.tablet is None:     # one that runs has logged its failure itself
            Adviser(has_peers(self.stored.consensus))(error)
            is_bug = not isinstance(error, (KuduStorageError, OSError))
            _log.error("%s has failed: %s", self, error, exc_info=error if is_bug else None)
        self._begin_closing()
        self._host.attempts.failed(self.tablet_id, _ACTIONS.get(self.transition or "", "keep a replica running"),
                                   error)
        self.failure, self.awaits_copy = error, awaits_copy
        self.is_corrupt |= isinstance(error, LOSSES)
        self.enter(State.FAILED, f"{type(error).__name__}: {error}")
        self._on_failure(self, error)

    # -- stopping ------------------------------------------------------------------------------------------------------
    async def stop(self) -> None:
        """Stop the replica, and wait until nothing uses its files."""
        if self.tablet is not None:
            self._begin_closing()
            self.enter(State.STOPPING, "Stopping")
        if self._closing is not None:
            await shielded(self._closing)
        if self._marking is not None:
            await shielded(self._marking)
            self._marking = None
        voter, self._voter = self._voter, None
        if voter is not None:
            await voter.close()

    def _begin_closing(self) -> None:
        tablet, self.tablet = self.tablet, None
        if tablet is not None:
            self.stored.superblock = tablet.superblock
            self._closing = start_task(self._close(tablet))

    async def _close(self, tablet: ReplicatedTablet) -> None:
        try:
            try:
                await self._host.release(self.tablet_id)
            finally:
                self._closed_at = await tablet.close()
        except (KuduStorageError, OSError) as error:
            _log.warning("%s did not shut down cleanly: %s", self, error)
        finally:
            self._closing = None

    async def reload(self) -> None:
        """Read its metadata again."""
        self.stored = await self._host.in_executor(self._host.files.read, self.tablet_id)

    async def remove(self, state: str, *, frees_space: bool = False, vote_floor: OpId | None = None) -> None:
        """Delete the replica's data, after stop(). ReplicaFiles.remove explains `frees_space`. Raises DiskError.

        The tombstone elects no candidate that lacks `vote_floor`.
        """
        _log.info("%s: Deleting tablet data with delete state %s", self, state)
        last = None if self.last is None else max(self.last, vote_floor or self.last)
        try:
            await self._host.in_executor(partial(self._host.files.remove, self.tablet_id, state, last,
                                                 frees_space=frees_space))
            self.sizes, self.is_corrupt, self.has_diverged = (0, 0), False, False
            _log.info("%s: its data was successfully deleted", self)
        finally:
            await self.reload()

    async def discard_copy(self, last: OpId | None) -> None:
        """Turn a tablet copy that does not open into the tombstone that it has replaced, which voted by `last`.

        After a restart it would pass for a corrupt replica, and displace the real one among those set aside.
        """
        await self.stop()
        self._closed_at = last
        await self.remove(TOMBSTONED)
        await self.become_tombstone(f"Tablet Copy failed: {self.failure}")

    async def become_tombstone(self, text: str) -> None:
        """Enter the state of a replica without data, which votes and waits for a tablet copy."""
        self.enter(State.STOPPED, text)
        await self.vote()

    async def vote(self) -> None:
        """Start responding to vote requests, if the replica has consensus metadata but no usable data."""
        stored, host = self.stored, self._host
        if self._voter is not None or stored.consensus is None \
                or (stored.data_state in (None, READY) and not self.awaits_copy):
            return
        self._voter = Tombstone(host.shared.endpoint, self.tablet_id, host.files.consensus_path(self.tablet_id),
                                self.last if self.awaits_copy else stored.last, host.shared.clock, host.shared.disk,
                                host.copier, copying=self.state is not State.STOPPED and not self.awaits_copy)
        await self._voter.start()
