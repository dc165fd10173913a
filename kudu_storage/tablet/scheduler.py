"""The maintenance manager: it scores the flushes, compactions and log GC of all tablets and runs the best one next.

- There are no threads while no tablet is registered; otherwise the configured number, one by default. When nothing is
  worthwhile they sleep for the polling interval, which grows while idle, or until a writer calls wake().
- One thread at a time collects statistics and chooses an action. The action's inputs are claimed before the next
  choice, so two threads never rewrite the same data.
- An action that fails or finds nothing to do backs off: one second at first, doubling with each further failure. The
  same action on other rowsets continues. No failure ends a thread, and stats() reports each.
- unregister() returns once no action of the tablet runs, and stop() once none runs at all. Call them without holding a
  lock that facts() or run() takes.
- Tablets are held weakly, so one that was not closed can still be garbage collected.
- A tablet's memory is counted whenever it reports it (report_usage()) or its statistics are collected. At the budget,
  writers wait until flushes free memory or a flush of their tablet fails. A server instead holds or rejects their RPCs,
  and derives the budget from the memory of its process at each count (follow()).
- A forked child has neither threads nor tablets: whatever was opened before the fork belongs to the parent.
- A signal handler's exception never interrupts a critical section, such as claiming or finishing an action. Each wait
  is `interruptible` and can be repeated. Finalizers may call any method, and never wait for an action or a choice of
  their own thread.
- Each poll examines at most LOOK_COUNT tablets, plus the few that use the most memory. If there are more, an idle
  tablet is skipped until it reports its size, one of its stores is old enough to flush, or the rotation reaches it. So
  idle tablets cost the same however many there are.
- Under memory pressure a flush does not wait for other actions. If they occupy all threads, one more thread flushes.
- Writers never starve compactions. After FLUSHES_ALONE_S of flushes without a break, other actions are chosen first:
  for as long as memory is short, since the extra thread then keeps flushes going, and otherwise one of them.
- A running merge that could have waited pauses during a burst of scans. It goes on as soon as anything may be waiting
  for its locks, its memory or its thread.

Lock order: `_choosing`, then that of `_condition`. Neither is held while an action runs. May not touch: files, or
tablets except through Maintained. The memory budget, the records and their JSON are in scheduling/.
"""
import _thread
import atexit
import contextlib
import heapq
import math
import random
import threading
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Any, Final, get_args

from kudu_storage._native.base import StepCondition, StepLock, interruptible, uninterrupted
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import Thread, current_thread
from kudu_storage.common.backoff import backoff_s, doubled_s
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.machine_memory import machine_bytes
from kudu_storage.common.process.tracebacks import drop_tracebacks
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import InternalError, InvalidArgument, KuduStorageError, MemoryBackpressure, TabletClosed
from kudu_storage.tablet.maintenance import cancellation
from kudu_storage.tablet.maintenance.facts import MemoryFacts, TabletFacts
from kudu_storage.tablet.maintenance.op_scores import Kind
from kudu_storage.tablet.maintenance.policies import (
    NOTHING_WITHHELD,
    Action,
    Policy,
    Withheld,
    merges_can_wait,
    next_action,
    withheld_while_running,
)
from kudu_storage.tablet.maintenance.scan_bursts import ScanBursts
from kudu_storage.tablet.scheduling.memory_budget import MemoryBudget, default_budget_bytes
from kudu_storage.tablet.scheduling.ports import Maintained, SchedulerClock, SystemClock
from kudu_storage.tablet.scheduling.records import FLUSHES, EndedAction, Failure, RegisteredTablet, RunningAction, Total
from kudu_storage.tablet.scheduling.stats import ended_json, failures_json, memory_json, running_json, totals_json

__all__ = [
    "Maintained",
    "Scheduler",
    "SchedulerClock",
    "SystemClock",
    "default_budget_bytes",
    "machine_bytes",
    "process_scheduler",
    "wait_for_dropped",
]

INTERVAL_S: Final = 0.25            # Kudu's --maintenance_manager_polling_interval_ms
# Looks that find nothing to do are twice as far apart each time, up to this: what is urgent wakes the thread.
INTERVAL_MAX_S: Final = 2.0
HISTORY_COUNT: Final = 8            # Kudu's --maintenance_manager_history_size
LOOK_COUNT: Final = 32              # Tablets in each poll, so that idle ones cost little.
HEAVIEST_COUNT: Final = 4           # by memory, and as many by log
REST_S: Final = 0.1                 # for each registered tablet
FLUSHES_ALONE_S: Final = 10.0       # Writers must not starve compactions.
PAUSE_POLL_S: Final = 0.1           # How often a paused merge checks whether to go on.
RETRY_AFTER_S: Final = 1.0
RETRY_AFTER_MAX_S: Final = 300.0
RETRY_AFTER_SHORTAGE_MAX_S: Final = 10.0    # writers may be waiting for the flush once the shortage has passed
_FORGET_AFTER_S: Final = 2 * RETRY_AFTER_MAX_S
_WARN_EVERY_S: Final = 60.0
_ALL_BUT_FLUSHES: Final = Withheld(frozenset(get_args(Kind)) - FLUSHES)
_NO_FLUSHES: Final = Withheld(FLUSHES)

_log = get_logger(__name__)


class Scheduler:
    """The maintenance manager of a process, which also enforces the memory budget.

    Args:
        memory_budget_bytes: The limit for the in-memory stores of all tablets. Defaults to half of the machine's
            memory.
        used_bytes: Their current use. By default it is taken from their statistics.
        thread_count, interval_s: The number of maintenance threads, and their polling interval.
        clock, dice: The sources of time and randomness, which tests replace.
    """

    def __init__(self, policy: Policy | None = None, *, memory_budget_bytes: int | None = None,
                 used_bytes: Callable[[], int] | None = None, thread_count: int = 1, interval_s: float = INTERVAL_S,
                 clock: SchedulerClock | None = None, dice: Callable[[], float] = random.random) -> None:
        if thread_count < 1 or not interval_s > 0:
            raise InvalidArgument("the maintenance manager needs at least one thread and a polling interval "
                                  "greater than 0")
        self.policy = policy or Policy()
        self.work_bytes = 0         # for all running actions together, if their tablets heed it; 0: no limit
        self._memory = MemoryBudget(default_budget_bytes() if memory_budget_bytes is None else memory_budget_bytes,
                                    is_counted_elsewhere=bool(used_bytes))
        self._used_bytes = used_bytes
        self._thread_count = thread_count
        self._interval_s = interval_s
        self._clock = clock or SystemClock()
        self._dice = dice
        self._stopped = False
        self._reset()
        _schedulers.add(self)

    def _reset(self) -> None:
        self._choosing = StepLock("the maintenance manager's choice of the next operation", held_long=True)
        self._condition = StepCondition()
        # All below are read and written under the condition's lock.
        self._members: dict[int, RegisteredTablet] = {}      # by id() of the tablet
        self._memory.reset()
        self._running: list[RunningAction] = []
        self._threads: set[Thread] = set()
        self._flusher: Thread | None = None       # It flushes under pressure while all threads are busy.
        self._ended: deque[EndedAction] = deque(maxlen=HISTORY_COUNT)
        self._totals: dict[Kind, Total] = {}
        self._trouble: str | None = None        # why the last choice could not be made
        self._woken = False
        self._idle_s = self._interval_s
        self.is_full = False                    # At the budget, writers wait.
        self._waiting_count = 0                 # writers
        self._warn_at = -math.inf
        self._scan_bursts = ScanBursts()
        self._flushing_since = math.inf         # since when flushes have had no break; under _choosing

    # -- tablets -------------------------------------------------------------------------------------------------------
    def register(self, tablet: Maintained) -> None:
        """Start maintaining a tablet. Raises InvalidArgument if it is already registered, or after stop()."""
        with uninterrupted, self._condition:
            if id(tablet) in self._members:     # it may be of one that was collected
                self._forget_collected()
            if self._stopped:
                raise InvalidArgument("the maintenance manager was stopped")
            if self._member_of(tablet) is not None:
                raise InvalidArgument(f"tablet {tablet.tablet_id} is already registered with the maintenance manager")
            self._start_threads()
            self._members[id(tablet)] = RegisteredTablet(tablet.tablet_id, weakref.ref(tablet),
                                                         due=self._clock.now())
            if len(self._members) <= LOOK_COUNT or not len(self._members) % LOOK_COUNT:     # a look takes that many
                self._wake()

    def unregister(self, tablet: Maintained) -> None:
        """Stop maintaining a tablet, and wait for its running actions. Idempotent.

        Called from within one of the tablet's own actions, it does not wait for that one.
        """
        with uninterrupted:
            with self._condition:
                member = self._member_of(tablet)
                if member is not None:
                    self._remove(id(tablet))
                    self._count_memory()
                    self._condition.notify_all()            # its writers
                if not self._members:
                    self._wake()                            # the threads go
            self._wait_until_idle(tablet)

    def _wait_until_idle(self, tablet: Maintained) -> None:
        """Wait until no other thread is polling the tablet or running one of its actions."""
        if self._own_action() is None and not self._choosing.is_mine:
            with self._choosing:                            # no thread asks it for facts any more
                pass
        me = threading.get_ident()
        with self._condition:
            self._condition.wait_for(lambda: not any(
                r.member.tablet() is tablet and r.thread != me for r in self._running))

    def wait_until_released(self, tablet_id: str) -> None:
        """Wait until no action holds a tablet of this id that was dropped without close(). Its directory is then
        unlocked.
        """
        with uninterrupted:
            with self._condition:
                is_known = any(member.tablet_id == tablet_id for member in self._members.values())
            if is_known and not self._choosing.is_mine:
                with self._choosing:        # A thread holds a tablet while it gathers its statistics, too.
                    pass
            with self._condition:
                dropped = [tablet for tablet in (member.tablet() for member in self._all())
                           if tablet is not None and tablet.tablet_id == tablet_id
                           and getattr(tablet, "is_dropped", False)]
            while dropped:
                self._wait_until_idle(dropped.pop())

    def wake(self) -> None:
        """Poll now, because something cannot wait for the interval, such as memory running short."""
        if not self._woken:             # a hint; a thread that reads it too late looks after the interval
            with uninterrupted, self._condition:
                self._wake()

    # -- memory --------------------------------------------------------------------------------------------------------
    @property
    def memory_budget_bytes(self) -> int:
        return self._memory.budget_bytes

    @memory_budget_bytes.setter
    def memory_budget_bytes(self, size: int) -> None:
        with uninterrupted, self._condition:
            self._memory.set_budget(size)
            self._count_memory()
            self._wake()

    def follow(self, budget_for: Callable[[int], int]) -> None:
        """Ask `budget_for` for the budget at each count, until `memory_budget_bytes` is set. It gets the memory that
        tablets use, is called from any thread, and must not block.
        """
        with uninterrupted, self._condition:
            self._memory.budget_for = budget_for
            self.recount()

    def note_scan(self) -> None:
        """Note that a large scan has read a batch and has more to read. Merges wait for a burst of those."""
        self._scan_bursts.note_scan(self._clock.now())

    def recount(self) -> None:
        """Count the memory again because the budget may have changed, and start a flush if that calls for one."""
        with uninterrupted, self._condition:
            if self._count_memory().is_short:
                self._wake()

    @property
    def used_bytes(self) -> int:
        """The memory that tablets use, as last counted."""
        return self._memory.used_bytes

    @property
    def peak_bytes(self) -> int:
        """The highest memory use ever counted."""
        return self._memory.peak_bytes

    def report_usage(self, tablet: Maintained, memory_bytes: int, log_bytes: int) -> None:
        """Report a tablet's memory and log size. If that calls for a flush, it starts at once instead of after the
        interval.
        """
        counted = self._used_bytes() if self._used_bytes else None
        with uninterrupted, self._condition:
            member = self._member_of(tablet)
            if member is None:
                return
            self._record_size(member, memory_bytes, log_bytes)
            member.due, member.has_reported = min(member.due, self._clock.now()), True
            used = self._count_memory(counted)
            if self._is_too_large(member) or used.is_short:
                self._wake()

    def _is_too_large(self, member: RegisteredTablet) -> bool:
        """Return whether a tablet's memory or log calls for a flush."""
        bounds = self.policy.maintenance
        return member.memory_bytes >= bounds.flush_bytes or member.log_bytes >= bounds.log_bytes_max

    @property
    def share_bytes(self) -> int:
        """The budget divided by the number of tablets."""
        return self._memory.budget_bytes // max(len(self._members), 1)

    @property
    def action_bytes(self) -> int:
        """The part of `work_bytes` that one action gets."""
        return self.work_bytes // self._thread_count

    @property
    def writer_bytes(self) -> int:
        """About the most that one flush of the present rows would allocate, as of the last poll."""
        return self._memory.writer_bytes

    @property
    def is_short(self) -> bool:
        """Whether memory was so short at the last count that flushes come first."""
        memory = self._memory.facts
        return memory is not None and memory.is_short

    @property
    def is_flushing(self) -> bool:
        """Whether a flush is running. It takes no lock."""
        return any(running.action.kind in FLUSHES for running in self._running.copy())

    @property
    def has_room(self) -> bool:
        return not self.is_full

    def wait_for_room(self, tablet: Maintained, timeout: float | None) -> None:
        """Wait until memory is below the budget, or the scheduler no longer flushes the tablet.

        Raises MemoryBackpressure on timeout, or if a flush of the tablet failed.
        """
        with uninterrupted, self._condition:
            member = self._member_of(tablet)

            def is_settled() -> bool:
                return (not self.is_full or self._stopped or not self._has(member)
                        or (member is not None and member.flush_failure(self._clock.now()) is not None))

            self._wake()
            self._waiting_count += 1
            try:
                in_time = self._condition.wait_for(is_settled, timeout)
            finally:
                self._waiting_count -= 1
            failure = None if member is None else member.flush_failure(self._clock.now())
            if not self.is_full or self._stopped or not self._has(member) or (in_time and failure is None):
                return
            used = self._count_memory().used_bytes
        why = f"a flush failed: {failure.error}" if failure else ("flushes did not free enough memory within "
                                                                  f"{timeout} s")
        raise MemoryBackpressure(
            f"the tablets of this process hold {used} bytes in memory, and their budget is "
            f"{self.memory_budget_bytes}; {why}",
            intact="everything in the log is intact",
            advice="retry later, or use a smaller flush_bytes or a larger memory_budget_bytes")

    def _record_size(self, member: RegisteredTablet, memory_bytes: int, log_bytes: int) -> None:
        """Record a tablet's memory and log size. The caller holds the condition's lock."""
        if self._has(member):
            self._memory.resize(member.memory_bytes, memory_bytes)
            member.memory_bytes, member.log_bytes = memory_bytes, log_bytes

    def _count_memory(self, counted: int | None = None) -> MemoryFacts:
        """Update and return the memory use. The caller holds the condition's lock. `counted` is from used_bytes()."""
        memory = self._memory.count(counted)
        was_full, self.is_full = self.is_full, memory.used_bytes >= memory.budget_bytes
        if self.is_full and not was_full and (now := self._clock.now()) >= self._warn_at:
            self._warn_at = now + _WARN_EVERY_S
            _log.warning("memory pressure: tablets hold %d bytes in memory, and their budget is %d; writes are "
                         "throttled until flushes free memory", memory.used_bytes, memory.budget_bytes)
        elif was_full and not self.is_full:
            self._condition.notify_all()
        return memory

    def stop(self) -> None:
        """Stop permanently, and wait for all actions and threads to end. From within an action, it does not wait for
        that one.
        """
        with uninterrupted, self._condition:
            self._stopped = True
            self._wake()
            threads = [t for t in (*self._threads, self._flusher) if t and t is not current_thread()]
            me = threading.get_ident()
            self._condition.wait_for(lambda: not any(r.thread != me for r in self._running))
        for thread in threads:
            thread.join()

    # -- the work ------------------------------------------------------------------------------------------------------
    def run_one(self) -> Action | None:
        """Choose an action and run it in this thread. Returns None if nothing is worthwhile. Failures appear in
        stats().
        """
        return self._run_one(NOTHING_WITHHELD)

    def _run_one(self, unwanted: Withheld) -> Action | None:
        with uninterrupted:
            with self._choosing:
                chosen = self._choose(unwanted)
            if chosen is None:
                return None
            tablet, running = chosen
            del chosen
            outcome, error, lacked = "failed", "interrupted", False
            try:
                with cancellation.pausing(partial(self._pause, running)), interruptible:
                    running.plan = tablet.plan(running.action)
                    outcome, error = ("done", "") if tablet.run(running.action) else ("nothing", "")
            except TabletClosed as raised:      # it is being closed or deleted, which cancels its actions
                outcome, error = "nothing", ""
                drop_tracebacks(raised)
            except Exception as raised:
                error, lacked = _text_of(raised), is_shortage(raised)
                _log.warning("maintenance operation %s on %s of tablet %s failed: %s", running.action.kind,
                             running.action.target,
                             running.action.tablet_id, error, exc_info=not isinstance(raised, KuduStorageError))
                drop_tracebacks(raised)
            finally:
                del tablet      # one that was dropped meanwhile unlocks its directory before the action has ended
                self._note_end(running, outcome, error, after_shortage=lacked)
            return running.action

    def _choose(self, unwanted: Withheld) -> tuple[Maintained, RunningAction] | None:
        """Choose and claim the next action, or return None. The caller holds _choosing."""
        now = self._clock.now()
        tablets, withheld = self._look(now, unwanted)
        known = {}
        for member, tablet in tablets.items():
            facts = self._facts_of(member, tablet)
            if facts is not None:
                known[member] = facts
        counted = self._used_bytes() if self._used_bytes else None
        with self._condition:
            memory = self._count_memory(counted)
        best = partial(next_action, known, memory, self.policy, dice=self._dice,
                       is_scanning=self._scan_bursts.is_going_on(now))
        chosen = None
        # Writers must not starve compactions.
        if not unwanted.kinds and now - self._flushing_since >= FLUSHES_ALONE_S:
            chosen = best(withheld={member: withheld[member].joined(_NO_FLUSHES) for member in known})
        chosen = chosen or best(withheld=withheld)
        if not unwanted.kinds:
            self._note_choice(None if chosen is None else chosen[1].kind, memory, now)
        can_pause = chosen is not None and chosen[1].kind == "merge" and merges_can_wait(known[chosen[0]])
        with self._condition:
            for member in tablets:
                rests = chosen is None and not member.has_reported and not unwanted.kinds
                member.due = now + self._rest_s(member, known.get(member), now) if rests else now
            if chosen is None or self._stopped or not self._has(chosen[0]):
                return None
            member, action = chosen
            running = RunningAction(member, action, self._clock.now(), threading.get_ident(), can_pause)
            self._running.append(running)
            if self._is_flush_blocked():
                self._wake()
            return tablets[member], running

    def _note_choice(self, kind: Kind | None, memory: MemoryFacts, now: float) -> None:
        """Keep track of how long flushes have gone on without a break. The caller holds _choosing."""
        if kind in FLUSHES:
            self._flushing_since = min(self._flushing_since, now)
        elif kind is None or (kind != "log_gc" and not memory.is_short):
            self._flushing_since = math.inf

    def _pause(self, running: RunningAction) -> bool:
        """Wait for a moment if this thread's action is to pause, and return whether it was."""
        if not running.can_pause or not self._scan_bursts.is_going_on(self._clock.now()):
            return False
        with uninterrupted, self._condition:
            is_awaited = (self._stopped or not self._has(running.member) or (self.is_short and not self.is_flushing)
                          or any(map(self._is_too_large, self._all()))
                          or bool(cancellation.stepping_threads() - {other.thread for other in self._running}))
            if not is_awaited:
                self._clock.wait(self._condition, PAUSE_POLL_S)
            return not is_awaited

    def _look(self, now: float, unwanted: Withheld
              ) -> tuple[dict[RegisteredTablet, Maintained], dict[RegisteredTablet, Withheld]]:
        """Return the tablets to poll, and for each the actions that must not be chosen now."""
        with self._condition:
            self._forget_collected()
            self._memory.largest_bytes = max((member.memory_bytes for member in self._all()), default=0)
            self._memory.writer_bytes = max((member.writer_bytes for member in self._all() if member.memory_bytes),
                                            default=0)
            tablets = {}
            withheld: dict[RegisteredTablet, Withheld] = {}
            for member in self._to_ask(now):
                member.has_reported = False
                tablet = member.tablet()
                if tablet is None or (member.facts_failure is not None and member.facts_failure.until > now):
                    continue
                tablets[member] = tablet
                _withhold(withheld, member, member.withheld(now).joined(unwanted))
            for running in self._running:
                _withhold(withheld, running.member, withheld_while_running(running.action))
            return tablets, withheld

    def _to_ask(self, now: float) -> list[RegisteredTablet]:
        """Choose the tablets to poll in this round. The caller holds the condition's lock."""
        members = self._all()
        if len(members) <= LOOK_COUNT:
            return members
        due = [member for member in members if member.due <= now]
        if len(due) > LOOK_COUNT:
            self._idle_s = self._interval_s
        urgent = members if self._count_memory().is_short else due
        urgent = [member for member in urgent if member.memory_bytes and member.flush_failure(now) is None]
        return list(dict.fromkeys((*heapq.nsmallest(LOOK_COUNT, due, key=attrgetter("due")),
                                   *heapq.nlargest(HEAVIEST_COUNT, urgent, key=attrgetter("memory_bytes")),
                                   *heapq.nlargest(HEAVIEST_COUNT, urgent, key=attrgetter("log_bytes")))))

    def _rest_s(self, member: RegisteredTablet, facts: TabletFacts | None, now: float) -> float:
        """Return how long a tablet with nothing to do is not polled."""
        waits = [failure.until - now for *_, failure in member.all_failures()]
        if facts is not None:
            waits += [store.anchor.since + self.policy.maintenance.flush_after_s - facts.now for store in facts.stores]
        return min([REST_S * len(self._members), *(wait for wait in waits if wait >= 0)])

    def _facts_of(self, member: RegisteredTablet, tablet: Maintained) -> TabletFacts | None:
        error, lacked = None, False
        try:
            facts = tablet.facts()
        except TabletClosed:
            facts = None
        except Exception as raised:
            facts, error, lacked = None, _text_of(raised), is_shortage(raised)
            _log.warning("the maintenance manager failed to collect the statistics of tablet %s: %s", member.tablet_id,
                         error)
        with self._condition:
            member.facts_failure = None if error is None else self._failed_again(member.facts_failure, error, lacked)
            if error is None:
                stores = () if facts is None else facts.stores
                member.writer_bytes = 0 if facts is None else facts.work.writer_bytes
                self._record_size(member, sum(store.memory_bytes for store in stores),
                                  max((store.anchor.log_bytes for store in stores), default=0))
        return facts

    def _note_end(self, running: RunningAction, outcome: str, error: str, *, after_shortage: bool) -> None:
        with self._condition:
            if running not in self._running:
                return                                  # a fork came in between
            self._running.remove(running)
            action, now = running.action, self._clock.now()
            seconds = now - running.started
            self._ended.appendleft(EndedAction(action, running.plan, seconds, now, outcome, error))
            total = self._totals.setdefault(action.kind, Total())
            setattr(total, outcome, getattr(total, outcome) + 1)
            total.seconds += seconds
            member = running.member
            member.due = -math.inf      # first: its weight has changed, and one action often leads to another
            before = {key: f for key, f in member.failures.items() if f.until + _FORGET_AFTER_S > now}
            member.failures = {key: f for key, f in before.items() if key not in _units(action)}
            if outcome == "failed" and action.kind == "flush_deltas" and len(action.rowset_ids) > 1:
                # Which rowset is at fault is not known yet, so each is tried at once.
                member.failures |= {key: Failure(error, attempts=0, until=now) for key in _units(action)}
            elif outcome != "done":
                why = error or "there was nothing to do"
                member.failures |= {key: self._failed_again(before.get(key), why, after_shortage,
                                                            failed=outcome == "failed")
                                    for key in _units(action)}
            self._wake()

    def _failed_again(self, before: Failure | None, error: str, after_shortage: bool, *, failed: bool = True
                      ) -> Failure:
        attempts = 1 if before is None else before.attempts + 1
        delay = backoff_s(RETRY_AFTER_S, attempts - 1,
                          RETRY_AFTER_SHORTAGE_MAX_S if after_shortage else RETRY_AFTER_MAX_S)
        return Failure(error, attempts, self._clock.now() + delay, failed)

    # -- threads -------------------------------------------------------------------------------------------------------
    def _work(self) -> None:
        me = current_thread()
        assert me is not None
        while True:
            with self._condition:
                self._forget_collected()
                if self._stopped or not self._members:
                    self._threads.discard(me)
                    return
                self._woken = False
            ran = self._try(self.run_one)
            with self._condition:
                if ran is None and not self._woken:
                    self._clock.wait(self._condition, self._idle_s)
                    self._idle_s = doubled_s(self._idle_s, max(INTERVAL_MAX_S, self._interval_s))
                if ran is not None or self._woken:
                    self._idle_s = self._interval_s

    def _flush(self) -> None:
        """Flush for as long as memory is short and the other threads are busy with something else."""
        while True:
            with self._condition:
                if self._stopped or not self._is_flush_blocked():
                    self._flusher = None
                    return
            if self._try(lambda: self._run_one(_ALL_BUT_FLUSHES)) is None:
                with self._condition:
                    self._clock.wait(self._condition, self._interval_s)

    def _is_flush_blocked(self) -> bool:
        return (self.is_short
                and sum(running.action.kind not in FLUSHES for running in self._running) >= self._thread_count)

    def _try(self, run: Callable[[], Action | None]) -> Action | None:
        ran, trouble = None, None
        try:
            ran = run()
        except Exception as raised:         # not of a tablet: a bug here, or memory that cannot be counted
            trouble = _text_of(raised)
            _log.exception("the maintenance manager failed to choose the next operation")
        with self._condition:
            self._trouble = trouble
        return ran

    def _start_threads(self) -> None:
        while len(self._threads) < self._thread_count:
            thread = Thread(self._work, "kudu-storage-maintenance")
            thread.start()
            self._threads.add(thread)

    def _wake(self) -> None:
        self._woken = True
        self._condition.notify_all()
        if self._flusher is None and self._threads and not self._stopped and self._is_flush_blocked():
            flusher = Thread(self._flush, "kudu-storage-flush")
            with contextlib.suppress(RuntimeError):     # no thread can be started just now
                flusher.start()
                self._flusher = flusher

    def _forget_collected(self) -> None:
        for key in [key for key, member in self._members.copy().items() if member.tablet() is None]:
            self._remove(key)

    def _remove(self, key: int) -> None:
        member = self._members.pop(key, None)
        if member is not None:
            self._memory.resize(member.memory_bytes, 0)

    def _all(self) -> list[RegisteredTablet]:
        """Return a copy of the member list, because a finalizer may unregister a tablet during a loop over it."""
        return list(self._members.values())

    def _member_of(self, tablet: Maintained) -> RegisteredTablet | None:
        member = self._members.get(id(tablet))
        return member if member is not None and member.tablet() is tablet else None

    def _has(self, member: RegisteredTablet | None) -> bool:
        return member is not None and self._members.get(id(member.tablet())) is member

    def _own_action(self) -> RunningAction | None:
        me = threading.get_ident()
        with self._condition:
            return next((running for running in self._running if running.thread == me), None)

    # -- what it did ---------------------------------------------------------------------------------------------------
    def stats(self) -> dict[str, Any]:
        """Return the running actions, the recent ones (newest first), and failures with their retry times, ready for
        json.dumps.
        """
        with self._condition:
            now = self._clock.now()
            return {
                "tablets": sorted(member.tablet_id for member in self._all()), "threads": len(self._threads),
                "stopped": self._stopped, "trouble": self._trouble,
                "memory": self._memory_json(),
                "running": [running_json(running, now) for running in self._running],
                "ended": [ended_json(ended, now) for ended in self._ended],
                "failures": [failure for member in self._all() for failure in failures_json(member, now)],
                "totals": totals_json(self._totals),
            }

    def stats_of(self, tablet: Maintained) -> dict[str, Any]:
        """Return one tablet's running actions and failures, with the memory use of all tablets, ready for json.dumps.
        """
        with self._condition:
            now, member = self._clock.now(), self._member_of(tablet)
            return {
                "running": [r.action.kind for r in self._running if r.member is member],
                "failures": [] if member is None else failures_json(member, now),
                "trouble": self._trouble, "memory": self._memory_json()}

    def _memory_json(self) -> dict[str, Any] | None:
        return memory_json(self._memory.facts, self.is_full, self._waiting_count)

    def check(self) -> None:
        """Verify the thread count, the memory total, and that no two actions overlap. Raises InternalError."""
        with self._condition:
            if len(self._threads) > self._thread_count:
                raise InternalError(f"the maintenance manager has {len(self._threads)} threads, but its limit is "
                                    f"{self._thread_count}")
            if self._memory.tablet_bytes != sum(member.memory_bytes for member in self._all()):
                raise InternalError(f"the maintenance manager's total of {self._memory.tablet_bytes} bytes is not "
                                    "the sum of its tablets' memory usage")
            claimed: dict[RegisteredTablet, Withheld] = {}
            for running in self._running:
                action = running.action
                before = claimed.get(running.member, Withheld())
                if action.kind in before.kinds or before.rowset_ids & set(action.rowset_ids):
                    raise InternalError(f"{action.kind} of {action.target} runs concurrently with another "
                                        "maintenance operation that rewrites the same data")
                _withhold(claimed, running.member, withheld_while_running(action))


def _units(action: Action) -> set[tuple[Kind, int | None]]:
    """Return the keys under which the action's failure is recorded: (kind, rowset id) for each, or (kind, None)."""
    return {(action.kind, rowset_id) for rowset_id in action.rowset_ids} or {(action.kind, None)}


def _withhold(withheld: dict[RegisteredTablet, Withheld], member: RegisteredTablet, more: Withheld) -> None:
    withheld[member] = withheld.get(member, Withheld()).joined(more)


def _text_of(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"


# -- one for the process -----------------------------------------------------------------------------------------------
_schedulers: WeakMembers[Scheduler] = WeakMembers()
_process_lock = _thread.RLock()        # finalizers may come here too
_process_scheduler: Scheduler | None = None


def process_scheduler() -> Scheduler:
    """Return this process's scheduler, creating it on first use. It is stopped when the interpreter exits."""
    global _process_scheduler
    with uninterrupted, _process_lock:
        if _process_scheduler is None:
            _process_scheduler = Scheduler()
        # Last registered is first called: before the logs of tablets left open are closed under a flush.
        atexit.unregister(_process_scheduler.stop)
        atexit.register(_process_scheduler.stop)
        return _process_scheduler


def wait_for_dropped(tablet_id: str) -> None:
    """Before opening a tablet, wait for maintenance on an earlier instance that was dropped without close()."""
    if _process_scheduler is not None:
        _process_scheduler.wait_until_released(tablet_id)


def _forget_parent() -> None:
    """Reset the schedulers in a forked child, where the locks of the parent's other threads stay held."""
    global _process_lock
    _process_lock = _thread.RLock()
    for scheduler in _schedulers:
        scheduler._reset()


after_fork_in_child(_forget_parent)
