"""The known bugs still fit the source. Searching for them takes an hour: `python -m sim.cluster mutate`."""
import pytest

from sim.cluster.bug_hunt import hunt
from sim.cluster.known_bugs import BUGS
from sim.cluster.plan import Plan, Settings
from sim.cluster.runner import Result
from sim.mutate import mutated_sources


@pytest.mark.parametrize("name", BUGS)
def test_each_text_to_replace_is_there_once_and_the_result_compiles(name: str) -> None:
    for path, text in mutated_sources(BUGS[name]).items():
        compile(text, path, "exec")


def test_a_bug_counts_as_found_only_if_it_fails_a_seed_by_itself_that_the_real_product_passes() -> None:
    triggers = {1: [set()], 2: [{"no_reserve", "kept_blocks"}], 3: [{"reused_ids"}, {"kept_blocks"}]}

    def run(plan: Plan, names) -> Result:
        fails = any(needed <= set(names) for needed in triggers.get(plan.seed, []))
        return Result(plan, "", "lost rows" if fails else None, cpu_s=2)

    real_failures = []
    hunts = hunt(["no_reserve", "reused_ids", "kept_blocks"], (Plan(seed, 1, Settings(), ()) for seed in range(100)),
                 cpu_s_max=10, run=run, on_real_failure=real_failures.append)
    assert [(one.name, one.failure and one.failure.plan.seed, one.seed_count, one.cpu_s) for one in hunts] == [
        ("reused_ids", 3, 3, 6), ("kept_blocks", 3, 3, 6), ("no_reserve", None, 5, 10)]
    assert [result.plan.seed for result in real_failures] == [1]


def test_bugs_that_replace_the_same_text_are_hunted_one_after_the_other() -> None:
    names, tried = ["early_read_latest", "stale_read_your_writes"], []

    def run(plan: Plan, bugs) -> Result:
        tried.append(list(bugs))
        return Result(plan, "", None, cpu_s=1)

    assert len(list(hunt(names, [Plan(0, 1, Settings(), ())] * 5, cpu_s_max=1, run=run))) == 2
    assert tried == [names[:1], names[1:]]
