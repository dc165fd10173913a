"""The scheduler: threads, claims, failures, leaving. Time stands still unless a test moves it."""
import errno
import gc
import json
import os
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from support.tablet.maintained import (
    MIB,
    TABLET,
    FakeTablet,
    ManualClock,
    changes_in_memory,
    rows_in_memory,
    rowset,
    tablet,
)
from support.thread_limit import thread_limit
from support.waiting import wait_until

import kudu_storage.tablet.scheduler as scheduler_module
from kudu_storage.common.process import control_groups
from kudu_storage.errors import DiskError, InvalidArgument, MemoryBackpressure, TabletClosed
from kudu_storage.tablet.maintenance import cancellation
from kudu_storage.tablet.maintenance.facts import TabletFacts
from kudu_storage.tablet.maintenance.policies import Action
from kudu_storage.tablet.scheduler import RETRY_AFTER_MAX_S, Scheduler, default_budget_bytes, process_scheduler

OTHER = "f" * 32
WAIT_S = 30         # until a test gives up on a thread
OLD = tablet(rows_in_memory(age_s=600))
IDLE = tablet()


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def manual(clock: ManualClock, **options: object) -> Scheduler:
    """One whose threads never start: tests call run_one()."""
    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, clock=clock, dice=lambda: 0.0, **options)  # type: ignore[arg-type]
    scheduler._start_threads = lambda: None  # type: ignore[method-assign]
    return scheduler


@pytest.fixture
def threaded(clock: ManualClock) -> Iterator[Scheduler]:
    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, clock=clock, dice=lambda: 0.0)
    yield scheduler
    scheduler.stop()
    scheduler.check()


def failing(error: Exception) -> FakeTablet:
    def run(_: Action) -> bool:
        raise error

    return FakeTablet(OLD, run)


# -- choosing ----------------------------------------------------------------------------------------------------------
def test_of_all_tablets_the_most_urgent_action_runs(clock: ManualClock) -> None:
    scheduler = manual(clock)
    young, old = FakeTablet(tablet(rows_in_memory(age_s=300), tablet_id=OTHER)), FakeTablet(OLD)
    scheduler.register(young)
    scheduler.register(old)
    action = scheduler.run_one()
    assert action is not None and (action.tablet_id, action.reason) == (TABLET, "gain")
    assert (old.ran, young.ran) == ([action], [])
    assert scheduler.stats()["totals"] == {"flush_memrowset": {"done": 1, "nothing": 0, "failed": 0, "seconds": 0.0}}


def test_memory_of_all_tablets_together_makes_pressure(clock: ManualClock) -> None:
    scheduler = manual(clock)
    tablets = [FakeTablet(tablet(rows_in_memory(250 * MIB, 5 * MIB), tablet_id=f"{i:032x}")) for i in range(2)]
    for one in tablets:
        scheduler.register(one)
    assert scheduler.run_one() is None
    third = FakeTablet(tablet(rows_in_memory(100 * MIB, 9 * MIB)))
    scheduler.register(third)
    action = scheduler.run_one()
    assert action is not None and (action.reason, action.tablet_id) == ("memory", TABLET)
    assert scheduler.stats()["memory"] == {"used_bytes": 600 * MIB, "budget_bytes": 1000 * MIB, "short": True,
                                           "full": False, "writers_waiting": 0}


def test_a_merge_waits_for_a_burst_of_scans_but_not_for_endless_ones(clock: ManualClock) -> None:
    scheduler, stacked = manual(clock), FakeTablet(tablet(rowsets=[rowset(1, 0, 99), rowset(2, 0, 99)]))
    scheduler.register(stacked)
    seconds = 0
    while not stacked.ran and seconds < 100:
        scheduler.note_scan()
        scheduler.run_one()
        clock.time += 1
        seconds += 1
    assert 60 <= seconds < 70 and stacked.ran[0].kind == "merge"


@pytest.mark.parametrize(("memory_mib", "log_mib", "flushes_between"), [(900, 1, 0), (1, 2000, 10)],
                         ids=["memory pressure", "long log"])
def test_writers_that_keep_flushes_urgent_do_not_starve_merges(clock: ManualClock, memory_mib: int, log_mib: int,
                                                               flushes_between: int) -> None:
    scheduler = manual(clock)
    scheduler.register(loaded := FakeTablet(tablet(rows_in_memory(memory_mib * MIB, log_mib * MIB),
                                                   rowsets=[rowset(number, 0, 99) for number in range(13)])))
    for _ in range(12 + flushes_between):
        scheduler.run_one()
        clock.time += 1
    flush, merge = ["flush_memrowset"], ["merge"]
    assert [action.kind for action in loaded.ran] == 10 * flush + merge + flushes_between * flush + merge


def test_flushes_go_on_beside_a_merge_that_has_overtaken_them(threaded: Scheduler, clock: ManualClock) -> None:
    merging, flushed_meanwhile = threading.Event(), threading.Event()

    def run(action: Action) -> bool:
        clock.time += 1
        if action.kind == "merge":
            merging.set()
            flushed_meanwhile.wait(WAIT_S)
        elif merging.is_set():
            loaded.current = IDLE
            flushed_meanwhile.set()
        return True

    loaded = FakeTablet(tablet(rows_in_memory(900 * MIB), rowsets=[rowset(n, 0, 99) for n in range(13)]), run)
    threaded.register(loaded)
    assert flushed_meanwhile.wait(WAIT_S)


class ScannedClock(ManualClock):
    """Each wait takes a second, after which `on_second` is called with their number."""

    on_second: Callable[[int], object]

    def wait(self, condition: threading.Condition, seconds: float) -> None:
        self.time, self.waits = self.time + 1, self.waits + 1
        condition.release()
        try:
            self.on_second(self.waits)
        finally:
            condition.acquire()


def paused_s(scans_s: int, event: Callable[[Scheduler, FakeTablet], object] = lambda *_: None, height: int = 2) -> int:
    """How long a merge pauses for scans that begin while it runs. `event` happens after five seconds of that."""
    def run(_: Action) -> bool:
        scheduler.note_scan()
        cancellation.check()
        return True

    def on_second(number: int) -> None:
        if number <= scans_s:
            scheduler.note_scan()
        if number == 5:
            event(scheduler, stacked)

    scheduler = manual(clock := ScannedClock())
    clock.on_second = on_second
    scheduler.register(stacked := FakeTablet(tablet(rowsets=[rowset(n, 0, 99) for n in range(height)]), run))
    scheduler.run_one()
    assert [action.kind for action in stacked.ran] == ["merge"] and not scheduler.stats()["totals"]["merge"]["failed"]
    return clock.waits


def test_a_running_merge_pauses_for_a_burst_of_scans_but_not_for_endless_ones() -> None:
    assert (paused_s(10), paused_s(1000)) == (13, 61)


def test_a_merge_of_a_tablet_that_is_too_high_does_not_pause() -> None:
    assert paused_s(1000, height=13) == 0


@pytest.mark.parametrize("event", [
    Scheduler.unregister, lambda scheduler, _: scheduler.stop(),
    lambda scheduler, one: scheduler.report_usage(one, 900 * MIB, 0),
    lambda scheduler, one: scheduler.report_usage(one, 0, 2000 * MIB),
], ids=["unregistered", "stopped", "memory pressure", "long log"])
def test_a_paused_merge_goes_on_when_the_scheduler_needs_it_to_end(event) -> None:
    assert paused_s(1000, event) == 5


def test_a_paused_merge_goes_on_when_another_operation_may_wait_for_its_locks() -> None:
    began, done = threading.Event(), threading.Event()

    def alter() -> None:
        with cancellation.step():
            began.set()
            done.wait(WAIT_S)

    thread = threading.Thread(target=alter)
    try:
        assert paused_s(1000, lambda *_: (thread.start(), began.wait(WAIT_S))) == 5
    finally:
        done.set()
        thread.join()


def test_a_paused_merge_can_be_cancelled() -> None:
    try:
        assert paused_s(1000, lambda *_: cancellation.cancel([threading.get_ident()])) == 5
    finally:
        cancellation.withdraw_cancel([threading.get_ident()])


def test_memory_usage_may_come_from_an_external_tracker(clock: ManualClock) -> None:
    scheduler = manual(clock, used_bytes=lambda: 999 * MIB)
    scheduler.register(one := FakeTablet(tablet(rows_in_memory())))
    action = scheduler.run_one()
    assert action is not None and action.reason == "memory" and one.ran == [action]


def test_nothing_runs_when_no_action_is_worthwhile_or_possible(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(idle := FakeTablet(IDLE))
    assert scheduler.run_one() is None
    idle.current = None
    assert scheduler.run_one() is None
    assert scheduler.stats()["failures"] == []


def test_a_running_action_claims_its_resources(clock: ManualClock) -> None:
    scheduler = manual(clock)
    facts = tablet(rows_in_memory(age_s=1), changes_in_memory(1, age_s=900), changes_in_memory(3, 1, 1, age_s=800),
                   rowsets=[rowset(1, 0, 1000), rowset(2, 0, 1000), rowset(3, 2000, 3000)])
    begun: list[tuple[str, str]] = []

    def run(action: Action) -> bool:
        begun.append((action.kind, action.target))
        scheduler.check()
        assert len(scheduler.stats()["running"]) == len(begun)
        if scheduler.run_one() is None:         # as another thread would, in the midst of this one
            begun.append(("nothing", "else"))
        return True

    one = FakeTablet(facts, run)
    scheduler.register(one)
    assert scheduler.run_one() is not None
    assert begun == [("merge", "rowsets 1, 2"), ("flush_deltas", "store 3/0"), ("nothing", "else")]
    assert scheduler.stats()["running"] == []


# -- failures ----------------------------------------------------------------------------------------------------------
def test_a_failing_action_waits_longer_each_time_and_is_reported(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(broken := failing(DiskError("no luck", path="/somewhere")))
    delays = []
    for attempt in range(1, 12):
        assert scheduler.run_one() is not None
        assert scheduler.run_one() is None
        (failure,) = scheduler.stats()["failures"]
        assert failure["attempts"] == attempt and "no luck" in failure["error"]
        assert (failure["kind"], failure["rowset_id"]) == ("flush_memrowset", None)
        delays.append(failure["retry_in_seconds"])
        clock.time += failure["retry_in_seconds"] - 0.001
        assert scheduler.run_one() is None
        clock.time += 0.002
    assert delays[:4] == [1, 2, 4, 8] and delays[-1] == RETRY_AFTER_MAX_S
    assert len(broken.ran) == 11
    assert scheduler.stats()["totals"]["flush_memrowset"]["failed"] == 11


def test_an_action_that_met_a_shortage_never_waits_long(clock: ManualClock) -> None:
    scheduler, full = manual(clock), failing(OSError(errno.ENOSPC, "No space left on device"))
    scheduler.register(full)
    for _ in range(8):
        assert scheduler.run_one() is not None
        clock.time += 10.001


def test_an_action_that_closing_its_tablet_cancels_is_no_failure(clock: ManualClock, caplog) -> None:
    scheduler, one = manual(clock), failing(TabletClosed("the tablet is closed"))
    scheduler.register(one)
    assert scheduler.run_one() is not None
    assert not caplog.records and "closed" not in json.dumps(scheduler.stats())


@pytest.mark.parametrize("kind", [TabletClosed, DiskError])
def test_the_error_of_an_action_keeps_no_frames_with_their_rowsets(clock: ManualClock, kind: type[Exception]) -> None:
    scheduler, error = manual(clock), kind("of the action")
    scheduler.register(one := failing(error))
    scheduler.run_one()
    assert one.ran and error.__traceback__ is None


def test_success_ends_a_series_of_failures(clock: ManualClock) -> None:
    scheduler = manual(clock)
    outcomes = iter([DiskError("first"), True, DiskError("second")])

    def run(_: Action) -> bool:
        outcome = next(outcomes)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    scheduler.register(one := FakeTablet(OLD, run))
    for _ in range(3):
        assert scheduler.run_one() is not None
        clock.time += 1.5
    assert [f["attempts"] for f in scheduler.stats()["failures"]] == [1]
    assert [e["outcome"] for e in scheduler.stats()["ended"]] == ["failed", "done", "failed"]
    assert len(one.ran) == 3


def test_an_action_that_fails_on_some_rowsets_continues_with_others(clock: ManualClock) -> None:
    scheduler = manual(clock)
    facts = tablet(changes_in_memory(1, MIB, 9 * MIB, 900), changes_in_memory(2, MIB, MIB, 800))

    def run(action: Action) -> bool:
        if 1 in action.rowset_ids:
            raise DiskError("rowset 1 cannot be read")
        return True

    scheduler.register(one := FakeTablet(facts, run))
    assert [scheduler.run_one() is not None for _ in range(3)] == [True] * 3
    assert [action.target for action in one.ran] == ["store 1/0, store 2/0", "store 1/0", "store 2/0"]
    assert [f["rowset_id"] for f in scheduler.stats()["failures"]] == [1]
    clock.time += 1
    assert scheduler.run_one() is not None and one.ran[-1].target == "store 1/0"
    one.current = tablet(rowsets=[rowset(1, 0, 1000), rowset(2, 0, 1000)])
    action = scheduler.run_one()
    assert action is not None and action.kind == "merge"        # another kind of work may well be possible


def test_an_action_that_finds_nothing_to_do_is_not_retried_immediately(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(one := FakeTablet(OLD, lambda _: False))
    assert scheduler.run_one() is not None
    assert scheduler.run_one() is None
    assert scheduler.stats()["totals"]["flush_memrowset"] == {"done": 0, "nothing": 1, "failed": 0, "seconds": 0.0}
    assert scheduler.stats()["failures"] == []
    clock.time += 1
    assert scheduler.run_one() is not None and len(one.ran) == 2


def test_a_tablet_that_fails_to_report_its_facts_does_not_stop_the_others(clock: ManualClock) -> None:
    scheduler = manual(clock)
    mute, well = FakeTablet(tablet(tablet_id=OTHER)), FakeTablet(OLD)
    mute.facts_error = DiskError("no facts")
    scheduler.register(mute)
    scheduler.register(well)
    assert scheduler.run_one() is not None and len(well.ran) == 1
    (failure,) = scheduler.stats()["failures"]
    assert (failure["tablet_id"], failure["kind"]) == (OTHER, None)
    mute.facts_error = None
    clock.time += 2
    scheduler.run_one()
    assert scheduler.stats()["failures"] == []


def test_a_plan_is_made_and_reported_before_the_action_runs(clock: ManualClock) -> None:
    scheduler = manual(clock)
    during: list[list[str]] = []

    def run(_: Action) -> bool:
        during.extend(r["plan"] for r in scheduler.stats()["running"])
        clock.time += 5
        return True

    one = FakeTablet(OLD, run)
    scheduler.register(one)
    scheduler.run_one()
    assert during and during[0][0].startswith("flush_memrowset of memrowset 1: gains")
    (ended,) = json.loads(json.dumps(scheduler.stats()))["ended"]
    assert (ended["seconds"], ended["plan"]) == (5, during[0])


def test_only_the_last_few_actions_are_remembered(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(one := FakeTablet(OLD))
    for _ in range(20):
        scheduler.run_one()
    assert len(one.ran) == 20 and len(scheduler.stats()["ended"]) == 8


# -- tablets come and go -----------------------------------------------------------------------------------------------
def test_a_tablet_is_registered_once_and_can_come_back(clock: ManualClock) -> None:
    scheduler = manual(clock)
    one = FakeTablet(OLD)
    scheduler.register(one)
    with pytest.raises(InvalidArgument, match="is already registered"):
        scheduler.register(one)
    scheduler.unregister(FakeTablet(OLD))           # another replica: not this one
    assert scheduler.stats()["tablets"] == [TABLET]
    scheduler.unregister(one)
    scheduler.unregister(one)
    assert scheduler.run_one() is None
    scheduler.register(one)
    assert scheduler.run_one() is not None


def test_replicas_of_one_tablet_are_scheduled_separately(clock: ManualClock) -> None:
    scheduler = manual(clock)
    broken, well = failing(DiskError("no luck")), FakeTablet(OLD)
    scheduler.register(broken)
    scheduler.register(well)
    assert [scheduler.run_one() is not None for _ in range(2)] == [True, True]
    assert (len(broken.ran), len(well.ran)) == (1, 1)
    scheduler.unregister(well)
    assert scheduler.run_one() is None
    assert scheduler.stats()["tablets"] == [TABLET]


def test_failures_are_forgotten_with_their_tablet(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(broken := failing(DiskError("no luck")))
    scheduler.run_one()
    scheduler.unregister(broken)
    scheduler.register(broken)
    assert scheduler.run_one() is not None


def test_an_unreferenced_tablet_is_unregistered(clock: ManualClock) -> None:
    scheduler = manual(clock)
    scheduler.register(FakeTablet(OLD))
    gc.collect()
    assert scheduler.run_one() is None
    assert scheduler.stats()["tablets"] == []


# -- threads -----------------------------------------------------------------------------------------------------------
class Held:
    """A tablet whose action waits for the test."""

    def __init__(self, facts: TabletFacts = OLD) -> None:
        self.begun = threading.Event()
        self.go = threading.Event()
        self.tablet = FakeTablet(facts, self._run)

    def _run(self, _: Action) -> bool:
        self.tablet.current = IDLE
        self.begun.set()
        assert self.go.wait(WAIT_S)
        return True


def test_there_is_a_thread_as_long_as_there_is_a_tablet(threaded: Scheduler, clock: ManualClock) -> None:
    assert threaded.stats()["threads"] == 0
    one, two = FakeTablet(IDLE), FakeTablet(tablet(tablet_id=OTHER))
    threaded.register(one)
    threaded.register(two)
    assert threaded.stats()["threads"] == 1
    threads = set(threaded._threads)
    threaded.unregister(one)
    assert threaded.stats()["threads"] == 1
    threaded.unregister(two)
    for thread in threads:
        thread.join(WAIT_S)
        assert not thread.is_alive()
    assert threaded.stats()["threads"] == 0
    threaded.register(one)
    assert threaded.stats()["threads"] == 1
    threaded.unregister(one)


def test_a_wake_up_is_never_lost(threaded: Scheduler, clock: ManualClock) -> None:
    begun = threading.Semaphore(0)

    def run(_: Action) -> bool:
        one.current = IDLE
        begun.release()
        return True

    one = FakeTablet(IDLE, run)
    threaded.register(one)
    for _ in range(50):         # the thread is anywhere between two waits
        one.current = OLD
        threaded.wake()
        assert begun.acquire(timeout=WAIT_S)
    threaded.unregister(one)


def test_the_thread_outlives_errors_of_every_kind(threaded: Scheduler, clock: ManualClock) -> None:
    errors: list[Exception] = [DiskError("a disk"), ValueError("a bug"), MemoryError(), RecursionError()]

    def run(_: Action) -> bool:
        if errors:
            raise errors.pop()
        one.current = IDLE
        return True

    def has_counted(done: int, failed: int) -> bool:
        totals = threaded.stats()["totals"].get("flush_memrowset")
        return totals is not None and (totals["done"], totals["failed"]) == (done, failed)

    one = FakeTablet(OLD, run)
    threaded.register(one)
    for failed in range(1, 5):
        wait_until(partial(has_counted, 0, failed))     # The delay of the retry begins when the failure is counted.
        clock.time += 1000
        threaded.wake()
    wait_until(partial(has_counted, 1, 4))
    threaded.unregister(one)


def test_the_thread_outlives_a_choice_that_cannot_be_made(clock: ManualClock) -> None:
    broken = True

    def used_bytes() -> int:
        if broken:
            raise ValueError("nobody can count this")
        return 0

    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, used_bytes=used_bytes, clock=clock)
    held = Held()
    held.go.set()
    scheduler.register(held.tablet)
    assert clock.waiting.acquire(timeout=WAIT_S)
    assert "nobody can count" in scheduler.stats()["trouble"]
    broken = False
    scheduler.wake()
    assert held.begun.wait(WAIT_S)
    scheduler.stop()
    assert scheduler.stats()["trouble"] is None


def test_unregister_waits_for_the_running_action(threaded: Scheduler) -> None:
    held = Held()
    threaded.register(held.tablet)
    assert held.begun.wait(WAIT_S)
    left = threading.Event()

    def leave() -> None:
        threaded.unregister(held.tablet)
        left.set()

    leaver = threading.Thread(target=leave)
    leaver.start()
    while threaded.stats()["tablets"]:
        pass
    assert not left.is_set()
    held.go.set()
    leaver.join(WAIT_S)
    assert left.is_set() and threaded.stats()["running"] == []


def test_stop_waits_for_the_running_action_and_leaves_no_thread(clock: ManualClock) -> None:
    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, clock=clock)
    held = Held()
    scheduler.register(held.tablet)
    assert held.begun.wait(WAIT_S)
    stopper = threading.Thread(target=scheduler.stop)
    stopper.start()
    while not scheduler.stats()["stopped"]:
        pass
    assert stopper.is_alive()
    held.go.set()
    stopper.join(WAIT_S)
    assert not stopper.is_alive()
    stats = scheduler.stats()
    assert (stats["threads"], stats["running"], [e["outcome"] for e in stats["ended"]]) == (0, [], ["done"])
    with pytest.raises(InvalidArgument, match="stopped"):
        scheduler.register(FakeTablet(OLD))
    scheduler.stop()


def test_a_tablet_may_close_itself_from_its_own_action(threaded: Scheduler) -> None:
    closed = threading.Event()

    def run(_: Action) -> bool:
        threaded.unregister(one)
        closed.set()
        return True

    one = FakeTablet(OLD, run)
    threaded.register(one)
    assert closed.wait(WAIT_S)
    threaded.unregister(one)


def test_several_threads_share_the_work_and_never_a_rowset(clock: ManualClock) -> None:
    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, clock=clock, thread_count=3)
    helds = [Held(tablet(rows_in_memory(age_s=600), tablet_id=f"{i:032x}")) for i in range(3)]
    for held in helds:
        scheduler.register(held.tablet)
    for held in helds:
        assert held.begun.wait(WAIT_S)
    assert len(scheduler.stats()["running"]) == 3
    scheduler.check()
    for held in helds:
        held.go.set()
    scheduler.stop()
    assert all(len(held.tablet.ran) == 1 for held in helds)


def test_under_memory_pressure_a_flush_does_not_wait_for_a_merge(threaded: Scheduler) -> None:
    merging = Held(tablet(rowsets=[rowset(1, 0, 100), rowset(2, 0, 100)], tablet_id=OTHER))
    threaded.register(merging.tablet)
    assert merging.begun.wait(WAIT_S)
    filling = Held(tablet(rows_in_memory(700 * MIB)))
    threaded.register(filling.tablet)
    threaded.report_usage(filling.tablet, 700 * MIB, 0)
    assert filling.begun.wait(WAIT_S)
    assert [running["action"]["kind"] for running in threaded.stats()["running"]] == ["merge", "flush_memrowset"]
    filling.go.set()
    merging.go.set()


@pytest.mark.real_kernel
def test_a_child_process_has_neither_threads_nor_tablets_and_can_have_its_own(threaded: Scheduler) -> None:
    held = Held()
    threaded.register(held.tablet)
    assert held.begun.wait(WAIT_S)
    with threaded._condition:                   # as if another thread were just at it
        child = os.fork()
    if child == 0:
        code = 1
        try:
            stats = threaded.stats()
            fresh = Held(tablet(rows_in_memory(age_s=600), tablet_id=OTHER))
            fresh.go.set()
            threaded.unregister(held.tablet)
            threaded.register(fresh.tablet)
            ran = fresh.begun.wait(WAIT_S)
            threaded.stop()
            code = 0 if ran and (stats["tablets"], stats["threads"], stats["running"]) == ([], 0, []) else 2
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    held.go.set()
    threaded.unregister(held.tablet)
    assert [e["outcome"] for e in threaded.stats()["ended"]] == ["done"]


def test_a_process_has_one_shared_scheduler() -> None:
    assert process_scheduler() is process_scheduler()
    assert process_scheduler().stats()["threads"] == 0
    assert default_budget_bytes() >= 64 * MIB


@pytest.mark.parametrize("wrong", [{"thread_count": 0}, {"interval_s": 0}, {"memory_budget_bytes": 0}])
def test_invalid_settings_are_refused(wrong: dict[str, int]) -> None:
    with pytest.raises(InvalidArgument):
        Scheduler(**wrong)  # type: ignore[arg-type]


# -- memory at its budget ----------------------------------------------------------------------------------------------
FULL_BYTES = 1001 * MIB


def full(scheduler: Scheduler, one: FakeTablet) -> None:
    scheduler.register(one)
    scheduler.report_usage(one, FULL_BYTES, 0)
    assert not scheduler.has_room


def waiting_writer(scheduler: Scheduler, one: FakeTablet, timeout: float | None = WAIT_S
                   ) -> tuple[threading.Thread, list[MemoryBackpressure | None]]:
    """Of a thread that waits by now: it, and how its waiting ends."""
    outcome: list[MemoryBackpressure | None] = []

    def write() -> None:
        try:
            scheduler.wait_for_room(one, timeout)
            outcome.append(None)
        except MemoryBackpressure as error:
            outcome.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    while scheduler.stats()["memory"]["writers_waiting"] == 0 and not outcome:
        pass
    return writer, outcome


def test_a_writer_waits_until_a_flush_frees_memory(clock: ManualClock) -> None:
    scheduler = manual(clock)

    def run(_: Action) -> bool:
        one.current = IDLE
        return True

    one = FakeTablet(tablet(rows_in_memory(FULL_BYTES)), run)
    full(scheduler, one)
    writer, outcome = waiting_writer(scheduler, one)
    action = scheduler.run_one()
    assert action is not None and (action.kind, action.reason) == ("flush_memrowset", "memory")
    assert outcome == [] and not scheduler.has_room         # nobody has looked since
    assert scheduler.run_one() is None
    writer.join(WAIT_S)
    assert outcome == [None] and scheduler.has_room
    assert scheduler.stats()["memory"]["writers_waiting"] == 0


def test_memory_of_all_tablets_makes_each_writer_wait(clock: ManualClock) -> None:
    scheduler = manual(clock)
    one, other = FakeTablet(OLD), FakeTablet(tablet(tablet_id=OTHER))
    for member, size in ((one, 600 * MIB), (other, 400 * MIB)):
        scheduler.register(member)
        scheduler.report_usage(member, size, 0)
    assert not scheduler.has_room
    writer, outcome = waiting_writer(scheduler, one)
    scheduler.unregister(other)                             # what it held is gone with it
    writer.join(WAIT_S)
    assert outcome == [None]


def test_a_writer_that_times_out_gets_the_memory_usage_in_the_error(clock: ManualClock) -> None:
    scheduler = manual(clock)
    full(scheduler, one := FakeTablet(OLD))
    with pytest.raises(MemoryBackpressure,
                       match=rf"hold {FULL_BYTES} bytes .* budget is {1000 * MIB}; .*did not free enough memory") as e:
        scheduler.wait_for_room(one, 0)
    assert e.value.retry and isinstance(e.value, TimeoutError)


def test_a_blocked_writer_learns_that_flushes_are_failing(clock: ManualClock) -> None:
    """However long it would wait."""
    scheduler = manual(clock)
    one = failing(DiskError("no luck"))
    full(scheduler, one)
    one.current = tablet(rows_in_memory(FULL_BYTES))
    writer, outcome = waiting_writer(scheduler, one, None)
    assert scheduler.run_one() is not None
    writer.join(WAIT_S)
    assert len(outcome) == 1 and "a flush failed: DiskError: no luck" in str(outcome[0])
    with pytest.raises(MemoryBackpressure, match="no luck"):
        scheduler.wait_for_room(one, None)


@pytest.mark.parametrize("how", ["unregister", "stop", "budget"])
def test_a_writer_does_not_wait_when_no_flush_will_run(how: str, clock: ManualClock) -> None:
    scheduler = manual(clock)
    full(scheduler, one := FakeTablet(OLD))
    writer, outcome = waiting_writer(scheduler, one, None)
    if how == "unregister":
        scheduler.unregister(one)
    elif how == "stop":
        scheduler.stop()
    else:
        scheduler.memory_budget_bytes = 2 * FULL_BYTES
    writer.join(WAIT_S)
    assert outcome == [None]
    scheduler.wait_for_room(one, None)


def test_backpressure_follows_an_external_memory_tracker(clock: ManualClock) -> None:
    used = 0
    scheduler = manual(clock, used_bytes=lambda: used)
    scheduler.register(one := FakeTablet(IDLE))
    scheduler.report_usage(one, FULL_BYTES, 0)
    assert scheduler.has_room
    used = FULL_BYTES
    scheduler.report_usage(one, 0, 0)
    assert not scheduler.has_room


def test_a_usage_report_that_calls_for_a_flush_wakes_the_thread(threaded: Scheduler, clock: ManualClock) -> None:
    """The clock of this test never ends a wait."""
    bounds = threaded.policy.maintenance
    threaded.register(one := FakeTablet(IDLE))
    assert clock.waiting.acquire(timeout=WAIT_S)
    threaded.report_usage(one, 1, 1)
    assert not clock.waiting.acquire(timeout=0.01)
    for weights in ((bounds.flush_bytes, 0), (0, bounds.log_bytes_max), (600 * MIB, 0)):
        threaded.report_usage(one, *weights)
        assert clock.waiting.acquire(timeout=WAIT_S), weights
    threaded.unregister(one)


@pytest.mark.real_time
def test_idle_polls_back_off(clock: ManualClock) -> None:
    waits: list[float] = []
    enough = threading.Event()

    class Counting(ManualClock):
        def wait(self, condition: threading.Condition, seconds: float) -> None:
            waits.append(seconds)
            if len(waits) >= 6:
                enough.set()
                condition.wait()

    scheduler = Scheduler(memory_budget_bytes=1000 * MIB, clock=Counting())
    scheduler.register(one := FakeTablet(IDLE))
    assert enough.wait(WAIT_S)
    assert waits[:6] == [0.25, 0.5, 1.0, 2.0, 2.0, 2.0]
    scheduler.wake()
    while len(waits) == 6:
        pass
    assert waits[6] == 0.25
    scheduler.unregister(one)
    scheduler.stop()


def test_an_invalid_budget_is_refused(clock: ManualClock) -> None:
    scheduler = manual(clock)
    with pytest.raises(InvalidArgument):
        scheduler.memory_budget_bytes = 0
    assert scheduler.memory_budget_bytes == 1000 * MIB


def test_the_budget_follows_the_memory_limit_of_the_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = default_budget_bytes()
    limit = tmp_path / "memory.max"
    monkeypatch.setattr(control_groups, "_OWN_GROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(control_groups, "_GROUPS_ROOT", tmp_path)
    for text, budget in (("max\n", None), (str(1 << 60), None), ("536870912\n", 256 * MIB), ("1", 64 * MIB),
                         ("", None)):
        limit.write_text(text)
        total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        assert default_budget_bytes() == (max(64 * MIB, total // 2) if budget is None else budget), text
    assert whole <= max(64 * MIB, total // 2)


@pytest.mark.parametrize(("line", "limit_file"), [("0::", "{}/memory.max"),
                                                  ("4:memory:", "memory/{}/memory.limit_in_bytes")])
def test_the_budget_follows_the_lowest_limit_of_nested_control_groups(tmp_path, monkeypatch, line, limit_file):
    (own := tmp_path / "cgroup").write_text(f"5:cpu,cpuacct:/other\n{line}/system.slice/kudu.service\n")
    monkeypatch.setattr(control_groups, "_OWN_GROUPS", own)
    monkeypatch.setattr(control_groups, "_GROUPS_ROOT", tmp_path)
    for group, limit_mib, budget_mib in (("system.slice/kudu.service", 512, 256), ("system.slice", 1024, 256),
                                         ("system.slice", 256, 128), ("other", 128, 128)):
        (path := tmp_path / limit_file.format(group)).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{limit_mib * MIB}\n")
        assert default_budget_bytes() == budget_mib * MIB


# -- many tablets ------------------------------------------------------------------------------------------------------
class Counted(FakeTablet):
    looks = 0

    def facts(self) -> TabletFacts | None:
        self.looks += 1
        return super().facts()


def resting(scheduler: Scheduler, first: TabletFacts = IDLE) -> list[Counted]:
    tablets = [Counted(first), *(Counted(IDLE) for _ in range(999))]
    for one in tablets:
        scheduler.register(one)
    assert [scheduler.run_one() for _ in range(50)] == [None] * 50
    return tablets


def test_each_idle_tablet_is_polled_once_per_idle_interval(clock: ManualClock) -> None:
    scheduler = manual(clock)
    tablets = resting(scheduler)
    assert {one.looks for one in tablets} == {1}
    clock.time += 1000 * scheduler_module.REST_S
    scheduler.run_one()
    assert sum(one.looks for one in tablets) == 1000 + scheduler_module.LOOK_COUNT


def test_an_idle_tablet_that_reports_high_usage_is_polled_first(clock: ManualClock) -> None:
    scheduler = manual(clock)
    tablets = resting(scheduler)
    clock.time += 1000
    tablets[-1].current = OLD
    scheduler.report_usage(tablets[-1], MIB, MIB)
    assert tablets[-1].ran == [scheduler.run_one()]
    scheduler.check()


def test_an_idle_tablet_is_polled_when_its_rows_are_old_enough(clock: ManualClock) -> None:
    scheduler = manual(clock)
    tablets = resting(scheduler, tablet(rows_in_memory(age_s=110)))
    clock.time += 11
    tablets[0].current = tablet(rows_in_memory(age_s=121))
    assert tablets[0].ran == [scheduler.run_one()]


def test_an_idle_tablet_is_flushed_under_memory_pressure(clock: ManualClock) -> None:
    scheduler = manual(clock)
    tablets = resting(scheduler, tablet(rows_in_memory(100 * MIB, age_s=1)))
    scheduler.memory_budget_bytes = 120 * MIB
    assert tablets[0].ran == [scheduler.run_one()]
    scheduler.unregister(tablets[0])
    assert (scheduler.used_bytes, scheduler.peak_bytes) == (0, 100 * MIB)


def test_maintenance_runs_after_a_shortage_of_threads_has_passed(threaded: Scheduler) -> None:
    has_run = threading.Event()
    one = FakeTablet(OLD, lambda _: bool(has_run.set()))
    with thread_limit(0), pytest.raises(RuntimeError, match="new thread"):
        threaded.register(one)
    threaded.register(one)
    assert has_run.wait(WAIT_S)
