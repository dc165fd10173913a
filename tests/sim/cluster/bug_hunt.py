"""Puts known bugs or mutants into a copy of the product, and searches for a seed that each of them fails by itself.

Most seeds trigger no bug, so a seed first runs with all bugs that are still hidden. Only if it fails are they halved.
"""
import contextlib
import functools
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from sim.cluster.known_bugs import BUGS
from sim.cluster.mutants import mutant
from sim.cluster.plan import Plan
from sim.cluster.runner import Result, Runner
from sim.mutate import BadMutation, mutated, mutated_sources
from sim.mutations import Mutation

RunWithBugs = Callable[[Plan, Sequence[str]], Result]


@dataclass
class Hunt:
    """The search for one bug.

    Attributes:
        cpu_s: The CPU time of one run of each seed that had the bug, as in a search for this bug alone.
        failure: The run that failed with this bug alone, of a seed that the real product passes. None if it was missed.
    """

    name: str
    seed_count: int = 0
    cpu_s: float = 0
    failure: Result | None = None

    def row(self) -> str:
        seed, violation = (self.failure.plan.seed, self.failure.kind) if self.failure else ("", "MISSED")
        what = _mutations([self.name])[0].what.replace("|", "\\|")
        cells = (f"`{self.name}`", what, self.seed_count, f"{self.cpu_s:.0f}", seed, violation)
        return f"| {' | '.join(map(str, cells))} |"


TABLE_HEAD = ("| Name | Bug | Seeds run | CPU time (s) | Failing seed | Violation |\n"
              "| --- | --- | --- | --- | --- | --- |")


@contextlib.contextmanager
def runner_with(names: Sequence[str]) -> Iterator[Runner]:
    """A runner whose product has these bugs."""
    with tempfile.TemporaryDirectory(prefix="mutated-") as directory:
        if names:
            mutated(_mutations(names), Path(directory))
        with Runner(product=Path(directory) if names else None) as runner:
            yield runner


def run_with(plan: Plan, names: Sequence[str]) -> Result:
    if not names:
        return _run_without_bugs(plan.to_json())
    with runner_with(names) as runner:
        return runner.run(plan)


@functools.lru_cache(maxsize=1)     # Each bug that fails a seed asks for the same run.
def _run_without_bugs(plan_json: str) -> Result:
    with Runner() as runner:
        return runner.run(Plan.from_json(plan_json))


def hunt(names: Sequence[str], plans: Iterable[Plan], cpu_s_max: float, *, run: RunWithBugs = run_with,
         on_real_failure: Callable[[Result], None] = lambda result: None) -> Iterator[Hunt]:
    """Yields the hunt of each bug when it is found or given up. All are given up after the last plan."""
    hidden = {name: Hunt(name) for name in names}
    for plan in plans if hidden else ():
        suspects = _compatible(hidden)
        result = run(plan, suspects)
        if result.violation and (real := run(plan, ())).violation:
            on_real_failure(real)
            continue
        for name in suspects:
            hidden[name].seed_count += 1
            hidden[name].cpu_s += result.cpu_s
        while result.violation and (found := _culprit(result, suspects, run)):
            name, hidden[name].failure = found
            yield hidden.pop(name)
            suspects.remove(name)
            if not suspects:
                break
            result = run(plan, suspects)
        yield from [hidden.pop(name) for name in suspects if hidden[name].cpu_s >= cpu_s_max]
        if not hidden:
            return
    yield from hidden.values()


def _culprit(failure: Result, suspects: Sequence[str], run: RunWithBugs) -> tuple[str, Result] | None:
    """One of the bugs of a failed run that also fails by itself. None if the failure needs both halves of them."""
    if len(suspects) == 1:
        return suspects[0], failure
    for half in (suspects[:len(suspects) // 2], suspects[len(suspects) // 2:]):
        if (result := run(failure.plan, half)).violation:
            return _culprit(result, half, run)
    return None


def _compatible(names: Iterable[str]) -> list[str]:
    """Of two bugs that replace the same text, the second waits until the first has been found or given up."""
    chosen: list[str] = []
    for name in names:
        try:
            mutated_sources(_mutations([*chosen, name]))
        except BadMutation:
            if not chosen:
                raise
        else:
            chosen.append(name)
    return chosen


def _mutations(names: Iterable[str]) -> list[Mutation]:
    return [mutation for name in names for mutation in BUGS.get(name) or [mutant(name)]]
