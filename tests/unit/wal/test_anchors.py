"""Who holds the log: order, times, the floor, typed errors, threads."""
import gc
import json
import threading
from collections.abc import Callable

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, multiple, rule
from support.effort import tries

from kudu_storage.errors import Collected, InternalError, InvalidArgument
from kudu_storage.wal.anchors import Anchor, AnchorInfo, AnchorRegistry
from kudu_storage.wal.retention import SegmentFacts, plan_gc


class Clock:
    def __init__(self) -> None:
        self.now = 1_700_000_000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def registry(clock: Clock) -> AnchorRegistry:
    return AnchorRegistry(clock=clock)


def test_the_lowest_anchor_is_the_one_that_retains_the_most_log(registry: AnchorRegistry) -> None:
    assert registry.lowest() is None
    high = registry.register(30, "store 7", kind="store")
    low = registry.register(10, "rowset 3", kind="rowset")
    assert registry.lowest() is low
    low.release()
    assert registry.lowest() is high


def test_holders_are_sorted_by_index_then_by_age(registry: AnchorRegistry, clock: Clock) -> None:
    registry.register(5, "b")
    clock.now += 1
    registry.register(5, "a", kind="copy")
    registry.register(2, "c", kind="operation")
    assert registry.holders() == [AnchorInfo(2, "c", "operation", 1_700_000_001.0),
                                  AnchorInfo(5, "b", "reader", 1_700_000_000.0),
                                  AnchorInfo(5, "a", "copy", 1_700_000_001.0)]


def test_moving_an_anchor_resets_its_age(registry: AnchorRegistry, clock: Clock) -> None:
    anchor = registry.register(5, "tail")
    clock.now += 10
    anchor.move_to(5)
    assert anchor.since == 1_700_000_000.0
    anchor.move_to(9)
    assert (anchor.index, anchor.since) == (9, 1_700_000_010.0)
    assert [a.index for a in registry.holders()] == [9]
    anchor.move_to(3)
    assert registry.lowest() is anchor and anchor.index == 3
    registry.check()


def test_an_anchor_ages_from_the_moment_when_the_clock_was_set_back(registry: AnchorRegistry, clock: Clock) -> None:
    registry.register(5, "memrowset 1")
    corrected = clock.now = clock.now - 86_400
    registry.holders()
    clock.now += 10
    assert [holder.since for holder in registry.holders()] == [corrected]


def test_a_with_block_releases_the_anchor_even_on_an_exception(registry: AnchorRegistry) -> None:
    with pytest.raises(KeyError), registry.register(5, "reader") as anchor:
        assert anchor.held and len(registry) == 1
        raise KeyError
    assert not anchor.held and len(registry) == 0


def test_release_is_idempotent_and_returns_whether_it_released(registry: AnchorRegistry) -> None:
    anchor = registry.register(5, "reader")
    assert anchor.release() is True
    assert anchor.release() is False


def test_the_registry_refuses_a_second_release(registry: AnchorRegistry) -> None:
    anchor = registry.register(5, "reader")
    registry.release(anchor)
    with pytest.raises(InvalidArgument, match="already released"):
        registry.release(anchor)


def test_a_registry_does_not_release_an_anchor_of_another_log(registry: AnchorRegistry) -> None:
    anchor = AnchorRegistry().register(5, "reader")
    with pytest.raises(InvalidArgument, match="another log"):
        registry.release(anchor)
    assert anchor.held


def test_a_released_anchor_cannot_be_moved(registry: AnchorRegistry) -> None:
    anchor = registry.register(5, "rowset 3", kind="rowset")
    anchor.release()
    with pytest.raises(InvalidArgument, match="rowset 'rowset 3' was already released"):
        anchor.move_to(6)
    assert anchor.index == 5 and len(registry) == 0


@pytest.mark.parametrize("index", [-1, -(1 << 63)])
def test_negative_indexes_are_refused(registry: AnchorRegistry, index: int) -> None:
    anchor = registry.register(5, "reader")
    with pytest.raises(InvalidArgument):
        registry.register(index, "reader")
    with pytest.raises(InvalidArgument):
        anchor.move_to(index)
    with pytest.raises(InvalidArgument):
        registry.raise_floor(index)
    assert anchor.index == 5 and len(registry) == 1


def test_an_anchor_needs_an_owner_and_a_known_kind(registry: AnchorRegistry) -> None:
    with pytest.raises(InvalidArgument, match="owner"):
        registry.register(1, "")
    with pytest.raises(InvalidArgument, match="copy, operation, reader, rowset, store"):
        registry.register(1, "x", kind="other")  # type: ignore[arg-type]


def test_nothing_can_be_anchored_below_what_was_collected(registry: AnchorRegistry) -> None:
    anchor = registry.register(20, "reader")
    assert registry.raise_floor(15) is None
    with pytest.raises(Collected, match="below 15"):
        registry.register(14, "late")
    with pytest.raises(Collected):
        anchor.move_to(14)
    assert registry.register(15, "in time").index == 15
    registry.check()


def test_the_gc_boundary_stops_at_the_lowest_anchor_and_names_it(registry: AnchorRegistry) -> None:
    registry.register(10, "rowset 3", kind="rowset")
    blocked = registry.raise_floor(11)
    assert blocked is not None and blocked.owner == "rowset 3"
    assert registry.floor == 0
    assert registry.raise_floor(10) is None
    assert registry.raise_floor(4) is None and registry.floor == 10


def test_check_notices_an_anchor_under_a_wrong_index(registry: AnchorRegistry) -> None:
    anchor = registry.register(5, "reader")
    registry.check()
    anchor._index = 6
    with pytest.raises(InternalError, match="registered under the wrong index"):
        registry.check()


def test_the_repr_is_one_line_that_names_the_owner(registry: AnchorRegistry) -> None:
    anchor = registry.register(5, "rowset\n3", kind="rowset")
    for text in (repr(anchor), repr(registry)):
        assert "\n" not in text and "rowset" in text
    anchor.release()
    assert "released" in repr(anchor)


def test_concurrent_threads_leave_exactly_the_anchors_that_they_hold() -> None:
    registry, held, errors = AnchorRegistry(), [], []

    def work(number: int) -> None:
        try:
            for step in range(300):
                anchor = registry.register(step, f"thread {number}")
                anchor.move_to(step + 1)
                registry.lowest()
                if step % 3:
                    anchor.release()
                else:
                    held.append(anchor)
        except Exception as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    registry.check()
    assert sorted(info.index for info in registry.holders()) == sorted(anchor.index for anchor in held)


def test_racing_registration_and_gc_never_both_succeed() -> None:
    for _ in range(200):
        registry, start, outcome = AnchorRegistry(), threading.Barrier(2), {}

        def register(registry: AnchorRegistry = registry, start: threading.Barrier = start,
                     outcome: dict[str, bool] = outcome) -> None:
            start.wait()
            try:
                registry.register(5, "reader")
                outcome["anchored"] = True
            except Collected:
                outcome["anchored"] = False

        thread = threading.Thread(target=register)
        thread.start()
        start.wait()
        collected = registry.raise_floor(6) is None
        thread.join()
        assert outcome["anchored"] is not collected


# -- finalizers: the collector can run in any line ---------------------------------------------------------------------
class Holder:
    """Lets go of its anchor when it is collected, as a rowset or a reader that nobody closed does."""

    def __init__(self, anchor: Anchor, and_then: Callable[[], object] = lambda: None) -> None:
        self.anchor, self.and_then = anchor, and_then
        self.me = self          # so that only the collector finds it

    def __del__(self) -> None:
        self.anchor.release()
        self.and_then()


class CollectingClock:
    """The registry asks for the time with its lock held: then the collector runs."""

    def __init__(self) -> None:
        self.garbage: list[Holder] = []

    def __call__(self) -> float:
        self.garbage.clear()
        gc.collect()
        return 1.0


def test_a_finalizer_that_interrupts_the_registry_releases_its_anchor() -> None:
    clock = CollectingClock()
    registry = AnchorRegistry(clock=clock)
    first, seen = registry.register(1, "first"), []

    def ask() -> None:
        seen.append((len(registry), [info.index for info in registry.holders()], registry.lowest()))

    clock.garbage.append(Holder(first, ask))
    second = registry.register(2, "second")         # the collector releases the first one here
    assert (first.held, first.release()) == (False, False)
    assert seen == [(0, [], None)]
    clock.garbage.append(Holder(second, ask))
    third = registry.register(3, "third")
    clock.garbage.append(Holder(registry.register(4, "fourth"), ask))
    third.move_to(9)                                # and one here
    assert [info.index for info in registry.holders()] == [9]
    assert seen[1:] == [(0, [], None), (1, [3], third)]
    assert registry.raise_floor(9) is None
    registry.check()


@pytest.mark.parametrize("change", [lambda r, a: r.register(5, "x"), lambda r, a: a.move_to(7),
                                    lambda r, a: r.raise_floor(1)])
def test_a_finalizer_that_interrupts_the_registry_cannot_change_it(
        change: Callable[[AnchorRegistry, Anchor], object]) -> None:
    clock, refused = CollectingClock(), []
    registry = AnchorRegistry(clock=clock)
    anchor = registry.register(3, "mine")

    def attempt() -> None:
        with pytest.raises(InvalidArgument, match="finalizer"):
            change(registry, anchor)
        refused.append(True)

    clock.garbage.append(Holder(registry.register(1, "goes"), attempt))
    registry.register(2, "stays")
    assert refused == [True]
    assert [info.index for info in registry.holders()] == [2, 3]
    registry.check()


@pytest.mark.slow
def test_the_registry_survives_garbage_collection_at_every_allocation() -> None:
    registry = AnchorRegistry()
    kept = [registry.register(i, "kept") for i in range(0, 3000, 3)]
    before = gc.get_threshold()
    gc.set_threshold(1)
    try:
        for step in range(3000):
            Holder(registry.register(step, "garbage"))
            kept[step % 1000].move_to(step)
            registry.raise_floor(0)
            if step % 50 == 0:
                registry.holders()
                registry.lowest()
    finally:
        gc.set_threshold(*before)
    gc.collect()
    registry.check()
    assert [info.index for info in registry.holders()] == sorted(anchor.index for anchor in kept)


def test_racing_callers_release_an_anchor_exactly_once() -> None:
    registry = AnchorRegistry()
    for _ in range(100):
        anchor, start, won = registry.register(1, "shared"), threading.Barrier(4), []

        def release(anchor: Anchor = anchor, start: threading.Barrier = start, won: list[bool] = won) -> None:
            start.wait()
            won.append(anchor.release())

        threads = [threading.Thread(target=release) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(won) == [False, False, False, True]
        assert len(registry) == 0
    registry.check()


class RegistryMachine(RuleBasedStateMachine):
    """Against a plain dict."""

    anchors: Bundle[Anchor] = Bundle("anchors")

    def __init__(self) -> None:
        super().__init__()
        self.registry = AnchorRegistry(clock=Clock())
        self.model: dict[Anchor, int] = {}
        self.floor = 0

    @rule(target=anchors, index=st.integers(0, 50))
    def register(self, index: int) -> object:
        if index < self.floor:
            with pytest.raises(Collected):
                self.registry.register(index, "x")
            return multiple()
        anchor = self.registry.register(index, "x")
        self.model[anchor] = index
        return anchor

    @rule(anchor=anchors, index=st.integers(0, 50))
    def move(self, anchor: Anchor, index: int) -> None:
        if index < self.floor:
            with pytest.raises(Collected):
                anchor.move_to(index)
        else:
            anchor.move_to(index)
            self.model[anchor] = index

    @rule(anchor=consumes(anchors))
    def release(self, anchor: Anchor) -> None:
        anchor.release()
        del self.model[anchor]

    @rule(index=st.integers(0, 50))
    def raise_floor(self, index: int) -> None:
        blocked = self.registry.raise_floor(index)
        lowest = min(self.model.values(), default=index)
        assert (blocked is None) == (lowest >= index)
        if blocked is None:
            self.floor = max(self.floor, index)
        else:
            assert blocked.index == lowest

    @invariant()
    def same_as_the_model(self) -> None:
        self.registry.check()
        assert [info.index for info in self.registry.holders()] == sorted(self.model.values())
        lowest = self.registry.lowest()
        assert (None if lowest is None else lowest.index) == min(self.model.values(), default=None)


TestRegistryMachine = RegistryMachine.TestCase
TestRegistryMachine.settings = settings(max_examples=tries(60), stateful_step_count=30, deadline=None)


def test_a_gc_plan_describes_what_an_anchor_retains() -> None:
    segments = [SegmentFacts(n, 10 * n, 10 * n + 9, 100, n, is_open=n == 4) for n in range(1, 5)]
    plan = plan_gc(segments, anchors=[AnchorInfo(25, "rowset 9", "rowset", 1_700_000_000.0)], durable_index=49,
                   now_micros=100)
    anchor = "anchor: rowset 9, needs operations from 25 on, since 2023-11-14T22:13:20.000Z, of kind rowset"
    order = "order: wal-000000002, which is older, is retained"
    assert (plan.remove, plan.bytes, plan.blocked_by) == ((1,), 100, anchor)
    assert {kept.sequence: [reason.text for reason in kept.reasons] for kept in plan.keep} == {
        2: [anchor],
        3: [anchor, order],
        4: ["open: the writer, it is being written",
            "durable: recovery, needs operations from 49 on, where the log ends",
            anchor, "minimum: the policy, the newest segment stays", order]}
    assert json.loads(json.dumps(plan.to_json()))["keep"][0]["reasons"][0]["holder"] == "rowset 9"
