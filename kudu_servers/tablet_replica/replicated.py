"""ReplicatedTablet (Kudu's TabletReplica) joins a Raft Member to a tablet's rows. This file has its life cycle;
docs/internals/replicated_tablet.md describes the write path.

    opened = await in_thread(open_tablet, shared, tablet_id)
    tablet = ReplicatedTablet(shared, opened, copier=manager, on_change=report)
    await tablet.start()

A replica whose disk or files fail stops without affecting others, reports that through `on_change`, and is then
re-replicated.
Runs in the server's event loop, which never waits here for a file or a lock.
"""
import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from consensus.member.failures import RESPONSE_TYPES, PeerFailures
from consensus.member.member import Member
from consensus.member.ports import Network
from consensus.raft import effects as fx
from consensus.raft.configuration import Config
from consensus.raft.inputs import AdvanceSafeTime
from consensus.raft.status import Status
from consensus.transport.ports import TabletCopier
from kudu_servers.tablet_replica import responses
from kudu_servers.tablet_replica._native import stamp
from kudu_servers.tablet_replica.admin import TabletAdmin
from kudu_servers.tablet_replica.bootstrap import OpenedTablet
from kudu_servers.tablet_replica.counts import MemoryRejections, ScanCounts
from kudu_servers.tablet_replica.expiry import ReplicaExpiry
from kudu_servers.tablet_replica.leader_gate import LeaderGate
from kudu_servers.tablet_replica.machine import TabletMachine
from kudu_servers.tablet_replica.maintenance import ReplicaMaintenance
from kudu_servers.tablet_replica.proposer import Proposer
from kudu_servers.tablet_replica.raft_event_log import RaftEventLog
from kudu_servers.tablet_replica.read_gate import ReadGate
from kudu_servers.tablet_replica.shared import Shared
from kudu_servers.tablet_replica.slow_log import SlowLog, SyncLatency
from kudu_servers.tablet_replica.transport import TabletTransport
from kudu_storage._native.base import Durations
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.limits import START_PATIENCE_S
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.tracebacks import drop_tracebacks
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.table.marks import accepted_marks
from kudu_storage.tablet.replica.copy.held_files import HeldFiles
from kudu_storage.tablet.stores.schema_caches import clear_schema_caches

_log = logging.getLogger(__name__)
# How often a waiting reader requests safe time again: its timestamp may have been ahead of the leader's clock.
ASK_AGAIN_S: Final = 0.1
# An operation is sent to the peers in one frame, of which this much is reserved for the rest of the request.
ENVELOPE_BYTES: Final = 2 << 20


class ReplicatedTablet:
    """One replica of a tablet. Implements tserver.scans.ports.Readable and tablet_copy.ports.Source.

    Args:
        copier: handles the StartTabletCopy RPCs for this tablet.
        on_change: called when its term, leader, config, schema version or a peer's health changes, or it fails or
            has diverged.
    """

    def __init__(self, shared: Shared, opened: OpenedTablet, *, copier: TabletCopier,
                 on_change: Callable[[ReplicatedTablet], None]) -> None:
        self.store = store = opened.store
        self.tablet_id, self.rows = store.tablet_id, store.rows
        self.failure: BaseException | None = None
        self.has_diverged = False       # It has committed operations that a leader lacks.
        self.corrupt_segment: str | None = None     # the path of one that a tablet copy has met
        self.peer_failures = PeerFailures(f"tablet {self.tablet_id}", patience_s=START_PATIENCE_S)
        self.scan_counts = ScanCounts()
        self._shared = shared
        self._on_change = on_change
        self._ended_by: str | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[OpId] | None = None
        self._timing = shared.options.timing
        self._slow_log: SlowLog | None = None
        self._schema_version = store.rows.view.schema_version
        self._marks: tuple[object, tuple[bytes, ...]] = None, ()      # with the name and the schema version
        in_loop = shared.loop.call_soon_threadsafe
        self._maintenance = ReplicaMaintenance(store, shared.scheduler, partial(in_loop, self.update_log_retention),
                              lambda error: in_loop(self.fail, error))
        self._machine = TabletMachine(shared, store, self, self._maintenance.report_usage)
        self._transport = TabletTransport(shared.endpoint, self.tablet_id, shared.heartbeats)
        self._events = _Events(self)
        self.member = Member(
            shared.endpoint.me, self.tablet_id, log=store.log, metadata=opened.metadata, recovered=opened.recovered,
            timing=self._timing, clock=shared.member_clock, random=shared.random,
            transport=cast(Network, self._transport),       # without snapshots, which a member does not ask for
            make_machine=lambda _: self._machine, owner=self._events, stamp=partial(stamp, shared.clock),
            payload_bytes_max=shared.frame_bytes_max - ENVELOPE_BYTES)
        self._transport.admin = TabletAdmin(self.member, copier)
        self._transport.on_failure = self.peer_failures.failed
        self.stages = self.member.watcher = self._machine.stages
        self._proposer = Proposer(shared, store, self.member, self.stages.waiting)
        self._read_gate = ReadGate(shared, store, self._machine, self.member.raft.state)
        self.leader_gate = LeaderGate(shared, self.member)
        self._machine.report_to(self.member, self._proposer)
        self.write = self._proposer.write
        self.write_own, self.until_writable = self._proposer.write_own, self._proposer.until_writable
        self.alter_schema, self.decider = self._proposer.alter, self._proposer._decider
        self.expiry = ReplicaExpiry(store, self.member, self._proposer)

    # -- life cycle ----------------------------------------------------------------------------------------------------
    async def start(self) -> None:
        """Start taking part in the Raft group."""
        self._events.config_activated(self.member.raft.state.configs.active)
        await self._transport.start(self._received, self.member.driver.connection)
        if self._shared.options.maintenance:
            self._shared.scheduler.register(self._maintenance)
        self.member.start()
        if self._ended_by is None:
            self._shared.option_watchers.add(self._apply_options)
            self._apply_options()
            self.expiry.follow_ttl()

    def _apply_options(self) -> None:
        """Take over the options that can change while the replica runs."""
        options = self._shared.options
        self.store.kept.segments_max = max(options.retained_segments_max, 1)
        self.store.applier.set_default_history(options.history_seconds)
        self.member.limit_payloads(self._shared.frame_bytes_max - ENVELOPE_BYTES)
        self._inject_log_latency(options.injected_log_latency)
        self._apply_timing()

    def _apply_timing(self) -> None:
        """Apply new timeouts. A leader adopts longer ones only when it steps down, because its followers may still have
        the shorter ones. They would miss its heartbeats, and it would rely for too long on their withholding votes
        (raft/leader_safe_time.py)."""
        timing, current = self._shared.options.timing, self._timing
        if self.is_leader:
            timing = replace(timing, heartbeat_us=min(timing.heartbeat_us, current.heartbeat_us),
                             election_timeout_us=min(timing.election_timeout_us, current.election_timeout_us))
        if timing != current and self._ended_by is None:
            self._timing = timing
            self.member.driver.retime(timing)

    def _inject_log_latency(self, latency: SyncLatency | None) -> None:
        if self._slow_log is not None and self._slow_log.latency != latency:
            slow_log, self._slow_log = self._slow_log, None
            slow_log.close()
        if self._slow_log is None and latency is not None:
            self._slow_log = SlowLog(self._shared.loop, self.member.port, latency)

    def _received(self, sender: str, message: Any, call: object) -> None:
        """Pass a peer's message to the Raft driver. Implements replica.ports.Deliver."""
        if self._ended_by is None:
            if type(message) in RESPONSE_TYPES:
                self.peer_failures.heard(sender, message)
            self.member.driver.received(sender, message, call)

    def fail(self, error: BaseException) -> None:
        """Stop voting and serving after corruption or a disk failure. close() must still be called."""
        if self._ended_by is None:
            self.failure = error
            self.store.advise(error)
            _log.error("tablet %s has failed: %s", self.tablet_id, error,
                       exc_info=None if isinstance(error, KuduStorageError) else error)
            self._end(f"the replica has failed: {error}")
            self._on_change(self)

    def _end(self, why: str) -> None:
        self._ended_by = why
        self._machine.close()
        self.expiry.end()
        self._proposer.end(why)
        self.member.end(why)
        self._shared.option_watchers.discard(self._apply_options)
        self._inject_log_latency(None)
        self._leaving = start_task(self._transport.stop(), self._shared.loop)

    async def close(self) -> OpId:
        """Stop the replica, close its files, and return its last logged OpId. A second call waits for the first."""
        if self._closing is None:
            if self._ended_by is None:
                self._end("the replica is shutting down")
            self._closing = start_task(self._close(), self._shared.loop)
        return await shielded(self._closing)

    async def _close(self) -> OpId:
        assert self._leaving is not None
        await self._leaving
        await self.expiry.quiet()
        await in_thread(self._stop_maintenance)
        await self._machine.quiet()
        await self._proposer.quiet()
        await self.member.driver.quiet()
        self.member.port.close()
        self._shared.log_caches.empty(self.store.log)
        self._read_gate.check_tail()
        await in_thread(self.store.close)
        clear_schema_caches()
        for error in (self.failure, self.store.metadata.failed):
            drop_tracebacks(error)
        return self.member.last_op_id(False)

    def _stop_maintenance(self) -> None:
        self.store.stop_maintenance()
        self._shared.scheduler.unregister(self._maintenance)

    # -- status --------------------------------------------------------------------------------------------------------
    @property
    def is_leader(self) -> bool:
        return self._ended_by is None and self.member.is_leader

    @property
    def has_ended(self) -> bool:
        """Whether the replica has failed or is closed."""
        return self._ended_by is not None

    @property
    def superblock(self) -> Any:
        """The current TabletSuperBlockPB; do not change it."""
        return self.store.metadata.message

    @property
    def marks(self) -> tuple[bytes, ...]:
        """Those that a request may have (table/marks.py). Safe from any thread."""
        name, view, (known, marks) = self.store.metadata.table_name, self.rows.view, self._marks
        if known != (name, view.schema_version):
            self._marks = (name, view.schema_version), (marks := accepted_marks(name, view.schema))
        return marks

    def status(self) -> Status | None:
        """Return the Raft status, or None if the replica has failed or is closed."""
        return self.member.status() if self._ended_by is None else None

    def sizes(self) -> tuple[int, int]:
        """Return the size on disk in bytes and the number of live rows. Blocks."""
        return self.store.sizes()

    def scrub_stats(self) -> dict[str, Any] | None:
        """Return the results of the replica's scrub, or None if it has none. Safe from any thread."""
        scrub = self.store.log._backend.writable().scrub
        return None if scrub is None else scrub.stats()

    @property
    def is_corrupt(self) -> bool:
        """Whether the scrub or a tablet copy has found a problem in a file that the replica still has."""
        stats = self.scrub_stats()
        return self.corrupt_segment is not None or (stats is not None and bool(stats["problems"]))

    def memory_rejections(self) -> MemoryRejections:
        """Return how often the replica has pushed back for lack of memory. Safe from any thread."""
        return MemoryRejections(self._proposer.memory_rejections, self._proposer.backlog_rejections,
                                self._machine.memory_wait_count)

    def maintenance_counts(self) -> tuple[dict[str, int], dict[str, Durations]]:
        """See ReplicaMaintenance.counts(). Safe from any thread."""
        return self._maintenance.counts()

    def hold_files(self, owner: str) -> HeldFiles:
        """Hold the replica's current files for a tablet copy. Blocks."""
        return self.store.hold_files(owner)

    # -- reading -------------------------------------------------------------------------------------------------------
    @property
    def clean_time(self) -> int:
        return self._machine.clean.time

    async def until_clean(self, timestamp: int, timeout_s: float) -> None:
        """See tserver.scans.ports.Readable."""
        loop, clean = self._shared.loop, self._machine.clean
        deadline = loop.time() + timeout_s
        while timestamp > clean.time:
            if self._ended_by is not None:
                raise responses.not_running(self._ended_by)
            self.member.driver.feed(AdvanceSafeTime())
            if not await clean.reached(timestamp, min(deadline - loop.time(), ASK_AGAIN_S)) and loop.time() >= deadline:
                lag = f"is {to_micros(timestamp - clean.time) / 1e6:.3f} s behind it" if clean.time else \
                    "has not received a safe time from a leader since it started"
                raise responses.throttled(f"Timed out waiting for timestamp {timestamp} to be safe: this replica {lag}")

    def watching(self, since: int, changed: asyncio.Future[bool]) -> AbstractContextManager[None]:
        """Within the block, complete `changed` once an operation at or after `since` is applied, or the replica ends.
        """
        return self._machine.clean.watching(lambda: self.rows.applied_timestamp >= since, changed)

    @property
    def has_caught_up(self) -> bool:
        return self._read_gate.why_closed is None

    async def until_caught_up(self, timeout_s: float) -> None:
        """See tserver.scans.ports.Readable."""
        loop, clean = self._shared.loop, self._machine.clean
        deadline = loop.time() + timeout_s
        while (why := self._ended_by or self._read_gate.why_closed) is not None:
            if self._ended_by is not None or loop.time() >= deadline:
                raise responses.not_running(why)
            self.member.driver.feed(AdvanceSafeTime())
            await clean.reached(clean.time + 1, min(deadline - loop.time(), ASK_AGAIN_S))

    @property
    def oldest_read_time(self) -> int:
        return self._read_gate.oldest_read_time

    # -- machine.Host --------------------------------------------------------------------------------------------------
    def refresh_schema(self) -> None:
        """Report a new schema version, if there is one."""
        if self.rows.view.schema_version != self._schema_version:
            self._schema_version = self.rows.view.schema_version
            self.expiry.follow_ttl()
            self._on_change(self)

    def update_log_retention(self) -> None:
        """Release the operations that are applied here and that all peers have, from the log cache and for log GC."""
        if self._ended_by is None:
            store, applied = self.store, self._machine.applied
            store.kept.peers_need = needed = self.member.raft.retention_index()
            released = min(applied, needed - 1) if self.is_leader else applied
            self._shared.log_caches.evict(store.log, released)
            self.member.marks.forget_before(released)       # a follower's lag is measured by the later ones


class _Events:
    """Handles the events that the driver reports to a tablet. Implements replica.ports.Owner."""

    def __init__(self, tablet: ReplicatedTablet) -> None:
        self._tablet = tablet
        self._event_log = RaftEventLog(tablet.tablet_id)
        self._led_term = 0          # the term that it leads now

    def role_changed(self, effect: fx.RoleChanged) -> None:
        tablet = self._tablet
        self._event_log.role_changed(effect, tablet.member.raft.state)
        led_term = effect.term if effect.role is fx.Role.LEADER else 0
        if led_term != self._led_term:
            self._led_term = led_term
            tablet._proposer.role_changed()
            tablet._apply_timing()
        tablet._on_change(tablet)

    def voted(self, term: int, voted_for: str | None) -> None:
        """Do nothing: the master learns of a term once it has a leader."""

    def config_activated(self, config: Config) -> None:
        tablet = self._tablet
        tablet.store.advise.has_peers = len(config.peers) > 1
        tablet.peer_failures.follow(frozenset(peer.peer_id for peer in config.peers))
        for peer in config.peers:
            try:
                tablet._transport.set_address(peer.peer_id, peer.address)
            except InvalidArgument as error:
                tablet.peer_failures.failed(peer.peer_id, str(error))

    def config_committed(self, config: Config) -> None:
        self._event_log.config_committed(config)
        self._tablet._on_change(self._tablet)

    def health_changed(self) -> None:
        self._event_log.health_changed(self._tablet.member.raft.state)
        self._tablet._on_change(self._tablet)

    def needs_copy(self, peer: str) -> None:
        state = self._tablet.member.raft.state
        committed = OpId(state.terms.term_at(state.commit_index), state.commit_index)
        self._tablet._transport.ask_to_copy(peer, state.term, committed)

    def address_of(self, peer: str) -> str:
        member = self._tablet.member.raft.state.configs.active.peer(peer)
        return "" if member is None else member.address

    def alerted(self, alert: fx.Alert, text: str) -> None:
        """Note a divergence. The driver has already logged the alert."""
        if alert is fx.Alert.DIVERGED:
            self._tablet.has_diverged = True
            self._tablet._on_change(self._tablet)

    def failed(self, error: BaseException) -> None:
        self._tablet.fail(error)
