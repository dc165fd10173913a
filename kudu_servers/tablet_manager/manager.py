"""The tablet manager (Kudu's TSTabletManager): bootstraps, creates and deletes replicas, and starts tablet copies.

- A replica is in one transition at a time, and a request for another fails with ALREADY_INPROGRESS. The end of each
  transition is reported to the masters, which then retry.
- A transition runs in its own task and is never cancelled: it completes whether or not its caller waits.
- The precondition for deleting data is checked again once the replica has stopped. If it no longer holds, the replica
  is reopened.
- A deleted tablet does not return while the server runs, even if a stale leader requests a tablet copy.
- After a transient failure a replica is reopened, and an interrupted removal is finished. Both are retried with backoff
  until they succeed or another transition takes over.
- A replica that a leader replaces by a tablet copy elects no candidate that lacks what this leader has committed. The
  leader may be the only one that has it, after the others have lost unsynced operations.
Runs on one loop's thread.
"""
import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final

from consensus.raft.inputs import Quiesce
from consensus.transport.codes import AppStatus, CopyDenial, TabletError, TabletRefusal
from consensus.transport.ports import CopyRequest
from kudu_servers.tablet_copy.client import CopyOptions
from kudu_servers.tablet_manager.backoff import is_transient
from kudu_servers.tablet_manager.corruption import CorruptReplicas
from kudu_servers.tablet_manager.eviction import end_of
from kudu_servers.tablet_manager.files import Stored, check_tablet_id
from kudu_servers.tablet_manager.incoming_copy import IncomingCopy
from kudu_servers.tablet_manager.peer_logs import floor_within_reach
from kudu_servers.tablet_manager.quiescing import quiesce_replicas
from kudu_servers.tablet_manager.replica import Host, ManagedReplica, State
from kudu_servers.tablet_manager.set_aside import SetAside
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import (
    InvalidArgument,
    KuduStorageError,
    NoSpace,
    NotFound,
    ReplicaNewer,
    ReplicaPresent,
    TabletFailed,
)
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED
from kudu_storage.tablet.replica.replicated.losses import is_log_corrupt

# The most concurrent creations, so that the first tablets of a burst run while the last ones wait.
CREATIONS_MAX: Final = 4
_REFILL_POLL_S: Final = 1.0
_log = logging.getLogger(__name__)


class TabletManager:
    """Implements consensus.transport.ports.TabletCopier.

    Args:
        found: the replicas on disk.
        opens_max, copies_max: the most concurrent bootstraps and tablet copies.
        check_id: raises InvalidArgument for a tablet that this server must not have.
    """

    def __init__(self, host: Host, found: Mapping[str, Stored], *, opens_max: int, copies_max: int,
                 copy_options: CopyOptions, check_id: Callable[[str], None] = check_tablet_id) -> None:
        self.host, self._check_id = host, check_id
        self.replicas = {tablet_id: self._new_replica(tablet_id, stored) for tablet_id, stored in found.items()}
        self.corrupt = CorruptReplicas(host.shared.endpoint.peers)
        self._set_aside = SetAside(host, self.replicas.get)
        self._opens_max, self._copies_max, self._copy_options = opens_max, copies_max, copy_options
        self._waiting = deque(sorted(self.replicas.values(), key=lambda replica: replica.stored.work))
        for replica in self._waiting:
            replica.transition = "opening tablet"
        self._found_count, self._opened_count = len(found), 0
        self._copies: dict[str, IncomingCopy] = {}
        self._deleted: set[str] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._creating = asyncio.Semaphore(CREATIONS_MAX)
        self._retries: dict[str, asyncio.Task[None]] = {}       # pending retries and waits for a refill, by tablet id
        self._retrying = asyncio.Semaphore(opens_max)
        self._quiescing: asyncio.Task[None] | None = None
        self._is_closing = False

    def _new_replica(self, tablet_id: str, stored: Stored) -> ManagedReplica:
        return ManagedReplica(self.host, tablet_id, stored, self._retry_later)

    # -- finding -------------------------------------------------------------------------------------------------------
    def find(self, tablet_id: str) -> ReplicatedTablet | None:
        """Return the tablet if it is running."""
        replica = self.replicas.get(tablet_id)
        return None if replica is None else replica.tablet

    def running(self, tablet_id: str) -> ReplicatedTablet:
        """Return the running tablet, or raise TabletRefusal."""
        replica = self.replicas.get(tablet_id)
        if replica is None or replica.tablet is None:
            raise self.why_absent(tablet_id)
        return replica.tablet

    def why_absent(self, tablet_id: str) -> TabletRefusal:
        replica = self.replicas.get(tablet_id)
        if replica is not None:
            return replica.refusal()
        return TabletRefusal(TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND, f"Tablet not found: {tablet_id[:80]}")

    def tablets(self) -> list[ReplicatedTablet]:
        """Return the running tablets."""
        return [replica.tablet for replica in self.replicas.values() if replica.tablet is not None]

    def quiesce(self, on: bool) -> None:
        """Start or stop quiescing. A replica that opens later follows `host.quiescing`."""
        if on == self.host.quiescing:
            return
        self.host.quiescing = on
        if on:
            self._quiescing = start_task(
                quiesce_replicas(self.tablets(), lambda tablet: self.find(tablet.tablet_id) is tablet))
            return
        self._cancel_quiescing()
        for tablet in self.tablets():
            tablet.member.driver.feed(Quiesce(self.host.holds_back(tablet)))

    def allow_elections(self) -> None:
        """End `host.awaits_master`."""
        self.host.awaits_master = False
        if not self.host.quiescing:
            for tablet in self.tablets():
                tablet.member.driver.feed(Quiesce(False))

    def _cancel_quiescing(self) -> None:
        if self._quiescing is not None:
            self._quiescing.cancel()
            self._quiescing = None

    def set_space_shortage(self, shortage: str | None) -> None:
        """While a disk is down to its reserve, the server takes no writes, new tablets or copies."""
        if shortage != self.host.shared.space_shortage:
            self.host.shared.space_shortage = shortage
            for tablet in self.tablets():
                self.host.limit_appends(tablet)

    # -- start and end -------------------------------------------------------------------------------------------------
    def start(self) -> None:
        """Start bootstrapping the replicas, the cheapest first, which minimizes the mean wait."""
        for _ in range(self._opens_max):
            self._keep(start_task(self._open_waiting()))
        self._set_aside.review()

    @property
    def unopened_count(self) -> int:
        """The number of replicas that were found at the start, and whose bootstrap has not ended."""
        return self._found_count - self._opened_count

    async def _open_waiting(self) -> None:
        while self._waiting:
            replica, began = self._waiting.popleft(), time.monotonic()
            await self._transit(replica, self._resume(replica))
            self._opened_count += 1
            _log.info("[%d/%d] bootstrap of %s: %s after %.2f s%s", self._opened_count, self._found_count, replica,
                      "failed" if replica.state is State.FAILED else replica.text.lower(), time.monotonic() - began,
                      f", {replica.sizes[1]} rows" if replica.tablet is not None else "")

    async def _resume(self, replica: ManagedReplica) -> None:
        if not replica.stored.is_replica:       # its creation failed, and left no files
            return
        if replica.stored.data_state in (READY, None):
            await replica.open()
            return
        if replica.stored.data_state == DELETED:
            self._deleted.add(replica.tablet_id)
        await self.host.in_executor(self.host.files.finish_removal, replica.tablet_id, replica.stored)
        await replica.reload()
        await replica.become_tombstone("Tombstoned" if replica.stored.is_replica else "Deleted")

    async def reopen(self, tablet_id: str) -> None:
        """Reopen a replica that is not running, as a restart would."""
        replica = self.replicas[tablet_id]

        async def steps() -> None:
            await replica.stop()
            await replica.reload()
            await self._resume(replica)

        if replica.tablet is None and replica.transition is None and not self._is_closing:
            await shielded(self._begin(replica, "opening tablet", steps()))

    def _retry_later(self, replica: ManagedReplica, error: BaseException | None) -> None:
        """Schedule a retry after a transient failure. A failure during a transition is handled when that ends."""
        if error is None or not is_transient(error) or replica.transition is not None or self._is_closing:
            return
        self._cancel_retry(replica.tablet_id)
        delay_s = replica.backoff.next_delay_s(error, time.monotonic())
        _log.info("%s: reopening the failed replica in %.1f s", replica, delay_s)
        self._retries[replica.tablet_id] = start_task(self._retry(replica.tablet_id, delay_s))

    async def _retry(self, tablet_id: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        async with self._retrying:
            del self._retries[tablet_id]
            await self.reopen(tablet_id)

    async def _await_refill(self, replica: ManagedReplica, tablet: ReplicatedTablet) -> None:
        """Watch a replica that has lost operations, and reopen it with a lower vote floor if no voter has them."""
        host, loss = self.host, tablet.store.unsynced_loss
        floor = await floor_within_reach(host.shared, tablet)
        while floor is None and tablet.member.raft.state.terms.last < loss.end and not tablet.has_ended:
            await asyncio.sleep(_REFILL_POLL_S)     # The torn tail of a synced log has raised no floor.
        del self._retries[replica.tablet_id]

        async def steps(floor: OpId) -> None:
            await replica.stop()
            await host.in_executor(host.files.lower_vote_floor, replica.tablet_id, floor)
            await replica.reload()
            await replica.open()

        if floor is not None and not tablet.has_ended:
            _log.warning("%s: no running voter has the operations after %s, up to %s; going on without them", replica,
                         floor, tablet.member.raft.state.vote_floor)
            self._begin(replica, "opening tablet", steps(floor))
        elif loss.copy is not None and tablet.member.raft.state.terms.holds(loss.end):
            self._keep(start_task(host.in_executor(host.files.discard_copy, loss.copy)))

    def _cancel_retry(self, tablet_id: str) -> None:
        if (retry := self._retries.pop(tablet_id, None)) is not None:
            retry.cancel()

    async def settled(self) -> None:
        """Wait until no transition is in progress."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def close(self) -> None:
        """Stop all replicas, after waiting for the bootstraps in progress."""
        self._is_closing = True
        self._waiting.clear()
        self._cancel_quiescing()
        for tablet_id in list(self._retries):
            self._cancel_retry(tablet_id)
        for copy in list(self._copies.values()):
            await copy.abandon()
        await self.settled()
        self._set_aside.close()
        await asyncio.gather(*(replica.stop() for replica in self.replicas.values()))
        self.corrupt.close()

    # -- transitions ---------------------------------------------------------------------------------------------------
    def _begin(self, replica: ManagedReplica, transition: str, steps: Coroutine[Any, Any, None]
               ) -> asyncio.Task[Exception | None]:
        """Run a transition in its own task, whose result is the exception that the steps raised, if any."""
        self.replicas[replica.tablet_id], replica.transition = replica, transition
        self._cancel_retry(replica.tablet_id)
        return self._keep(start_task(self._transit(replica, steps)))

    def _keep(self, task: asyncio.Task[Any]) -> asyncio.Task[Any]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _transit(self, replica: ManagedReplica, steps: Coroutine[Any, Any, None]) -> Exception | None:
        failure: BaseException | None = None
        try:
            await steps
        except (TabletRefusal, ReplicaPresent) as refusal:
            return refusal
        except Exception as error:
            failure = error
            await replica.stop()
            replica.fail(error)
            if replica.stored.data_state not in (READY, None):
                # A master does not delete a tombstone again, so it would stay failed. Let it wait for a tablet copy.
                await replica.become_tombstone(replica.text)
            return error
        finally:
            replica.transition = None
            self._copies.pop(replica.tablet_id, None)
            if not replica.stored.is_replica:
                del self.replicas[replica.tablet_id]
            elif (tablet := replica.tablet) is not None:
                has_lost = tablet.member.raft.state.lacks_acknowledged or tablet.store.unsynced_loss.copy
                if has_lost and not self._is_closing:
                    self._retries[replica.tablet_id] = start_task(self._await_refill(replica, tablet))
            else:
                self._retry_later(replica, failure or replica.failure)
            self.host.on_change(replica.tablet_id)
        return None

    def _check_running(self) -> None:
        if self._is_closing:
            raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.SERVICE_UNAVAILABLE, "the server is stopping")

    async def _empty(self, replica: ManagedReplica, state: str, check: Callable[[], None], *,
                     frees_space: bool = False, is_evicted: bool = False, has_peers: bool = True,
                     vote_floor: OpId | None = None) -> None:
        """Stop the replica and remove its data, unless `check` raises."""
        was_running = replica.tablet is not None
        end = await end_of(replica.tablet) if is_evicted and replica.tablet is not None else None
        await replica.stop()
        await replica.reload()
        replica.stored.require_read()       # The check needs the metadata.
        try:
            check()
        except (TabletRefusal, ReplicaPresent):
            await (replica.open() if was_running else replica.vote())
            raise
        if state == DELETED:
            await self._set_aside.discard(replica.tablet_id)
        else:
            await self._set_aside.keep_if_unique(replica, end, was_evicted=is_evicted and was_running,
                                                 has_peers=has_peers)
        await replica.remove(state, frees_space=frees_space, vote_floor=vote_floor)
        await replica.become_tombstone("Tombstoned")

    # -- creating ------------------------------------------------------------------------------------------------------
    async def create(self, superblock: pb.TabletSuperBlockPB, config: pb.RaftConfigPB) -> None:
        """Create a replica, and wait until it is durable and running. Raises TabletRefusal, ReplicaPresent or
        DiskError."""
        self._check_running()
        tablet_id = superblock.tablet_id.decode("latin-1")
        self._check_id(tablet_id)
        before = self.replicas.get(tablet_id)
        if before is not None and before.superblock is None and is_transient(before.stored.error):
            # It is not known whether there is a replica, and a master would take "already exists" for success.
            raise TabletRefusal(TabletError.TABLET_NOT_RUNNING, AppStatus.SERVICE_UNAVAILABLE,
                                str(before.stored.error))
        if tablet_id in self.replicas or tablet_id in self._deleted:
            raise ReplicaPresent(f"Tablet already {'deleted' if tablet_id in self._deleted else 'registered'}: "
                                 f"{tablet_id}")
        self.host.require_space()
        replica = self._new_replica(tablet_id, Stored(superblock))
        await _outcome(self._begin(replica, "creating tablet", self._create(replica, superblock, config)))

    async def _create(self, replica: ManagedReplica, superblock: pb.TabletSuperBlockPB,
                      config: pb.RaftConfigPB) -> None:
        async with self._creating:
            try:
                self._check_running()
                replica.stored = await self.host.in_executor(self.host.files.create, replica.tablet_id, superblock,
                                                             config)
            except BaseException as error:
                await replica.reload()
                if isinstance(error, ReplicaPresent):       # Nothing else would open the replica that it has found.
                    await self._resume(replica)
                raise
            _log.info("created a replica of %s", replica)
            await replica.open()

    # -- deleting ------------------------------------------------------------------------------------------------------
    async def delete(self, tablet_id: str, state: str, config_index_max: int | None = None, reason: str = "") -> None:
        """Delete a replica's data. Raises TabletRefusal or DiskError.

        `state` is TOMBSTONED or DELETED. The request is rejected if the replica's committed config is later than
        `config_index_max`.
        """
        self._check_running()
        replica = self.replicas.get(tablet_id)
        if replica is None:
            raise self.why_absent(tablet_id)
        if replica.transition is not None:
            if config_index_max is not None and tablet_id in self._copies:
                self._copies[tablet_id].note_eviction(config_index_max)
            raise TabletRefusal(TabletError.ALREADY_INPROGRESS, AppStatus.ALREADY_PRESENT,
                                f"State transition of tablet {tablet_id} already in progress: {replica.transition}")

        def check() -> None:
            has_data = replica.stored.data_state not in (TOMBSTONED, DELETED)
            if config_index_max is not None and has_data and replica.config_index > config_index_max:
                raise TabletRefusal(TabletError.CAS_FAILED, AppStatus.ILLEGAL_STATE,
                                    f"Request specified cas_config_opid_index_less_or_equal of {config_index_max} but "
                                    f"the committed config has opid_index of {replica.config_index}")

        async def steps() -> None:
            name = str(replica)
            # One that has committed the master's config has the same history as its peers.
            is_behind = config_index_max is not None and replica.config_index < config_index_max
            await self._empty(replica, state, check, frees_space=True, is_evicted=is_behind and state == TOMBSTONED,
                              has_peers=config_index_max is not None)
            if state == DELETED:
                self._deleted.add(tablet_id)
            _log.info("the replica of %s was %s: %.200r", name, "deleted" if state == DELETED else "tombstoned", reason)

        check()
        if config_index_max is not None and (status := replica.status()) is not None:
            # It has diverged if it has committed another operation at the index of the master's config.
            replica.has_diverged |= replica.config_index < config_index_max <= status.commit_index
        await _outcome(self._begin(replica, "deleting tablet", steps()))

    # -- copying -------------------------------------------------------------------------------------------------------
    async def start_tablet_copy(self, request: CopyRequest) -> CopyDenial | None:
        """See TabletCopier. As in Kudu, the copy replaces a replica that has logged nothing of a later term."""
        tablet_id = request.tablet_id
        self._check_id(tablet_id)
        if request.source_uuid == self.host.shared.endpoint.uuid:
            raise InvalidArgument("a server cannot copy a tablet from itself")
        if tablet_id in self._deleted:
            raise NotFound(f"tablet {tablet_id} was permanently deleted")
        replica = self.replicas.get(tablet_id) or self._new_replica(tablet_id, Stored())
        if replica.transition is not None:
            return CopyDenial.UNDER_WAY
        if self._is_closing or replica.copy_backoff.is_waiting(time.monotonic()):
            return CopyDenial.TOO_MANY
        is_throttled = len(self._copies) >= self._copies_max
        if is_throttled and (request.committed is None or replica.tablet is None):
            return CopyDenial.TOO_MANY
        try:
            self.host.require_space()
        except NoSpace as error:
            self.host.attempts.failed(tablet_id, "start a tablet copy", error)
            raise
        if replica.state is State.FAILED and replica.last is None and not replica.awaits_copy:
            raise TabletFailed("the local replica has failed and its last logged OpId is unknown, so a tablet copy "
                               "cannot replace it",
                               advice="delete it with `kudu-storage remote_replica delete`, then copy it again")
        try:
            _check_term(replica, request.caller_term)
            # Its vote must cover the leader's committed operations now, not when the copy has its turn.
            if is_throttled:
                await _outcome(self._begin(replica, "deleting tablet", self._make_room(replica, request)))
                return CopyDenial.TOO_MANY
            copy = self._copies[tablet_id] = IncomingCopy(self.host, replica, request.source_address,
                                                          self._copy_options)
            task = self._begin(replica, "copying tablet", self._copy(copy, request))
            task.add_done_callback(lambda done: copy.report_begun(done.result()))
            await _outcome(copy.begun)
        except ReplicaNewer:
            return CopyDenial.NEWER_TERM
        return None

    async def _copy(self, copy: IncomingCopy, request: CopyRequest) -> None:
        await self._make_room(copy.replica, request)
        await copy.run()

    async def _make_room(self, replica: ManagedReplica, request: CopyRequest) -> None:
        if replica.stored.data_state == READY or replica.stored.error is not None:
            await self._empty(replica, TOMBSTONED, lambda: _check_term(replica, request.caller_term),
                              is_evicted=request.committed is not None, vote_floor=request.committed)

    def report_corruption(self, tablet_id: str, error: KuduStorageError) -> None:
        """Fail a tablet of which a file was found to be corrupt. That can wait for a segment, which no scan reads."""
        tablet = self.find(tablet_id)
        if tablet is not None and is_log_corrupt(error):
            self.corrupt.add_source(tablet, error)
        elif tablet is not None:
            tablet.fail(error)


def _check_term(replica: ManagedReplica, term: int) -> None:
    last = replica.last
    consensus = replica.stored.consensus
    if last is None and replica.awaits_copy and consensus is not None and consensus.current_term > term:
        raise ReplicaNewer(f"the local replica may have had operations of term {consensus.current_term}, which is "
                           f"later than the requester's term {term}")
    if last is not None and last.term > term:
        raise ReplicaNewer(f"the local replica has operations of term {last.term}, which is later than the requester's "
                           f"term {term}")


async def _outcome(ended: asyncio.Future[Any]) -> None:
    """Raise the error that is a future's result. The future goes on when the caller is cancelled."""
    error = await shielded(ended)
    if error is not None:
        raise error
