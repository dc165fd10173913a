"""Makes a failing plan smaller, for as long as it still fails with the same kind of violation."""
from collections.abc import Callable, Iterator
from dataclasses import replace

from sim.cluster.plan import Plan, Settings
from sim.cluster.runner import Result

RUNS_MAX = 100
# Any change to a plan shifts the timing of all that follows, so a smaller plan gets several schedules.
SCHEDULES = 2


def shrink(failure: Result, run: Callable[[Plan], Result], runs_max: int = RUNS_MAX) -> Result:
    """Returns the failure of the smallest plan that was found."""
    runs_left, tried = runs_max, set()

    def first_that_fails() -> Result | None:
        nonlocal runs_left
        for schedule in range(SCHEDULES):
            for smaller in _smaller_plans(failure.plan):
                plan = replace(smaller, seed=smaller.seed + schedule)
                if runs_left and (text := plan.to_json()) not in tried:
                    tried.add(text)
                    runs_left -= 1
                    if (result := run(plan)).kind == failure.kind:
                        return result
        return None

    while smaller_failure := first_that_fails():
        failure = smaller_failure
    return failure


def _smaller_plans(plan: Plan) -> Iterator[Plan]:
    """The largest reductions come first."""
    steps, size = plan.steps, len(plan.steps)
    while size:
        for first in reversed(range(0, len(steps), size)):
            yield replace(plan, steps=steps[:first] + steps[first + size:])
        size //= 2
    for name in ("preempt_one_in", "stall_s", "data_disk_count", "knobs"):
        if getattr(plan.settings, name) != (plain := getattr(Settings(), name)):
            yield replace(plan, settings=replace(plan.settings, **{name: plain}))
