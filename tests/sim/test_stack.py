"""The whole shipped replica, simulated: seed after seed, on disks that crash, fill up and fail."""
import logging
from collections.abc import Iterator
from typing import Any

import pytest
from support.effort import tries

from sim.fleet import Job, total
from sim.stack import FAULTS, StackWorld
from sim.world import Violation

# More by hand: `python -m sim.run --stack --seeds 0:300`, with tests/ on the path, or --soak.
SEED_COUNT = tries(30)


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)       # replicas whose disks fail say so
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
def test_the_shipped_replica_keeps_every_relation_on_all_seeds(capsys: pytest.CaptureFixture[str]) -> None:
    tally = total(Job(stack=True, seconds=5.0), 0, SEED_COUNT)
    with capsys.disabled():
        print(f"\n{tally}")
    assert not tally.violations, "\n".join(tally.violations)
    assert tally.seeds == SEED_COUNT
    assert tally.answered > tally.seeds * 50, "hardly anything was ever committed: the simulation shows little"
    assert min(tally.faults[name] for name in FAULTS) > tally.seeds * 0.3
    assert tally.faults["replica failed"] and tally.faults["snapshot sent"]
    assert tally.stuck <= 1 + tally.seeds // 500, "the known hole is rare; something else must look like it"


@pytest.mark.slow
def test_a_seed_gives_the_same_run_again() -> None:
    runs = [StackWorld(11) for _ in range(2)]
    for world in runs:
        world.run(2.0)
    first, second = runs
    assert [vars_of(c) for c in first.history.calls] == [vars_of(c) for c in second.history.calls]
    assert (first.now_us, first.steps, first.faults) == (second.now_us, second.steps, second.faults)


def vars_of(call: Any) -> tuple[object, ...]:
    return tuple(getattr(call, name) for name in call.__slots__)


# -- deliberate bugs: the simulation notices each ---------------------------------------------------------------------
def fails(monkeypatch: pytest.MonkeyPatch, target: str, bug: Any, seeds: int = 40) -> str:
    """What the first seed says that notices the bug."""
    monkeypatch.setattr(target, bug)
    for seed in range(seeds):
        try:
            StackWorld(seed).run(5.0)
        except Violation as violation:
            return str(violation)
    raise AssertionError(f"{seeds} seeds do not notice it")


def test_a_driver_that_does_not_wait_for_the_vote_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def impatient(self: Any, future: Any, effects: Any, at: int) -> None:
        self._again = False
        self._perform_effects(effects, at)

    # It does not wait for its admission to the group, either: which of the two is noticed first is the seeds' business.
    violation = fails(monkeypatch, "consensus.member.driver.Driver._wait_for", impatient)
    assert violation.startswith("R3") or " lost its files, and " in violation


def test_a_log_port_that_reports_too_early_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    from consensus.member.log_port import ReplicaLog

    wait_for = ReplicaLog._wait_for

    def hasty(self: Any, pending: Any) -> None:
        wait_for(self, pending)
        self._loop.call_soon(self.events.durable, pending.batch)

    assert "R1" in fails(monkeypatch, "consensus.member.log_port.ReplicaLog._wait_for", hasty)


@pytest.mark.slow
def test_reading_what_was_replaced_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """As it was once: a batch read from disk, with what another leader replaced in it."""
    fails(monkeypatch, "kudu_storage.wal.log_replaced.cuts_of", lambda segment: [], 400)


@pytest.mark.slow
def test_rounds_that_abort_what_is_merely_replaced_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    from consensus.member.driver import Driver

    init = Driver.__init__

    def hasty(self: Any, *args: Any, **kwargs: Any) -> None:
        from kudu_storage.errors import Aborted

        init(self, *args, **kwargs)
        rounds = kwargs["callers"]._rounds

        def abort(first: Any, last: Any) -> None:
            while rounds._waiting:
                rounds._fail_head(Aborted("replaced"))

        kwargs["machine"].abort = abort

    assert "had begun" in fails(monkeypatch, "consensus.member.driver.Driver.__init__", hasty)
