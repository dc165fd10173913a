"""A part of the search, and what makes a failing seed a bug report: it replays exactly and shrinks."""
import pickle
import re
import shutil
import signal
from collections.abc import Iterator
from dataclasses import replace

import pytest
from support.effort import tries

from sim.cluster import bug_hunt, features, line_coverage, registry
from sim.cluster.generator import draw_plan
from sim.cluster.groups import actions
from sim.cluster.groups.plans import draw_group_plan
from sim.cluster.plan import Plan, Settings, Step
from sim.cluster.runner import Result, Runner
from sim.cluster.scripted import test_sharing
from sim.cluster.settings import FIXED_FLAGS
from sim.cluster.shrinker import shrink
from sim.cluster.timeline import readable
from sim.mutate import BUILT

pytestmark = pytest.mark.real_kernel
SEED_COUNT = 4      # `.ci/run search` runs ten times as many, and 2,000 others.


@pytest.fixture(scope="module")
def runner() -> Iterator[Runner]:
    with Runner() as started:
        yield started


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(SEED_COUNT)))
def test_a_seed_finds_no_violation(seed: int, runner: Runner) -> None:
    result = runner.run(draw_plan(seed))
    assert result.violation is None, "\n".join([*readable(result.timeline), f"python -m sim.cluster replay {seed}"])
    assert result.late_imports == [], "worker.py must import these, or the run depends on cached bytecode"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(2)))
def test_a_group_of_nodes_finds_no_violation(seed: int, runner: Runner) -> None:
    result = runner.run(draw_group_plan(seed))
    replay = f"python -m sim.cluster replay {seed} --only nodes"
    assert result.violation is None, "\n".join([*readable(result.timeline), replay])
    assert result.late_imports == [] and result.counts["writes through nodes"]


@pytest.mark.slow
def test_each_rpc_feature_flag_and_table_property_is_demanded_of_a_search(runner: Runner) -> None:
    result = runner.run(Plan(0, 1, Settings(master_count=1, tserver_count=3, flags=FIXED_FLAGS), ()))
    assert result.offered == sorted(features.listed()), "let an action use what is new, and list it in features.txt"
    missing = features.missing(result.counts)
    assert "TabletServerService.Write" not in missing and "kudu_storage.version_column" in missing


@pytest.mark.slow
def test_the_default_plans_have_every_action_and_setting() -> None:
    plans = [draw_plan(seed) for seed in range(300)]
    assert {step.action for plan in plans for step in plan.steps} == registry.ACTIONS.keys() | actions.ACTIONS.keys()
    for flag in ("encrypt_data_at_rest", "authz_policy_file", "log_archive_dir"):
        assert any(f"--{flag}=" in plan.describe() for plan in plans)
    assert any("--encrypt_data_at_rest=True" in plan.describe() for plan in plans[:SEED_COUNT])


@pytest.mark.slow
def test_a_plan_takes_the_same_course_in_another_worker_with_the_product_elsewhere(runner: Runner, tmp_path) -> None:
    plan = draw_plan(1)
    plan = replace(plan, settings=replace(plan.settings, preempt_one_in=50))        # then each system call counts
    for package in ("consensus", "kudu_servers"):
        shutil.copytree(BUILT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)      # as in a shell's background job
    other = Runner(product=tmp_path)
    signal.signal(signal.SIGINT, handler)
    with other:
        first, again = runner.run(plan), other.run(Plan.from_json(plan.to_json()))
    assert first.timeline == again.timeline.replace(str(tmp_path), str(BUILT))
    assert first.digest == again.digest != runner.run(replace(plan, seed=2)).digest


@pytest.mark.slow
def test_processes_that_share_a_log_take_the_same_course_in_another_worker() -> None:
    script = pickle.dumps((test_sharing.test_a_shared_log_has_each_entry_once_and_its_consumers_miss_none,
                           {"seed": 0}, None))
    with Runner(runs_scripts=True) as one, Runner(runs_scripts=True) as other:
        first, again = one.run_script(script, 0), other.run_script(script, 0)
    assert first.digest == again.digest != 0 and first.late_imports == []


@pytest.mark.slow
def test_coverage_comes_from_the_servers_and_the_client() -> None:
    with Runner(measures_coverage=True) as measuring:
        result = measuring.run(Plan(0, 1, Settings(master_count=1, tserver_count=3, flags=FIXED_FLAGS), ()))
    assert result.violation is None
    report = "\n".join(line_coverage.report(result.arcs))
    unreached = {name for line in report.splitlines() for name in line.partition("never reached: ")[2].split(", ")}
    assert "Group.remove" in unreached
    assert not unreached & {"Joining.first_config", "Heartbeater._beat", "Masters.leader"}
    assert re.search(r"^never taken: kudu_servers/tablet_copy/client.py:\d+ .*: except CopySessionLost", report, re.M)
    assert re.search(r"^all +\d+% of \d+ +\d+% of \d+$", report, re.MULTILINE)


@pytest.mark.slow
def test_shrinking_keeps_only_the_steps_that_the_violation_needs() -> None:
    def run(plan: Plan) -> Result:
        names = {step.action for step in plan.steps}
        return Result(plan, "", "lost\nrow 1" if {"c", "h"} <= names else "another kind" if "c" in names else None)

    plan = Plan(0, 10, Settings(preempt_one_in=5), tuple(Step(at, name, 0) for at, name in enumerate("abcdefghijk")))
    smallest = shrink(run(plan), run).plan
    assert [step.action for step in smallest.steps] == ["c", "h"] and smallest.settings == Settings()


def test_the_timeline_names_servers_by_their_hosts_and_keeps_long_messages_together() -> None:
    first, second, tablet = "a" * 32, "b" * 32, "c" * 32
    raw = (f"0.100000 tserver1 I20400101 00:00:00.100 directories] formatted /x for a new server with UUID {first}\n"
           "5.000000 sim * empty tserver1\n"
           f"6.000000 tserver1 I20400101 00:00:06.000 directories] formatted /x for a new server with UUID {second}\n"
           f"7.500000 master1 E20400101 00:00:07.500 tasks] tablet {tablet}: {first} is now {second}\nsecond line\n")
    assert "\n".join(readable(raw)).splitlines() == [
        "       5.0000 sim       * empty tserver1",
        "       7.5000 master1   E tablet cccccc: tserver1 is now tserver1'",
        "                          second line"]


@pytest.mark.slow
def test_a_commit_without_its_condition_is_found(runner: Runner) -> None:
    plan = Plan(0, 5, Settings(master_count=1, tserver_count=3, flags=FIXED_FLAGS),
                tuple(Step(0, "transfer_in_transactions", seed) for seed in range(2)))
    result = runner.run(plan)
    assert result.violation is None and result.counts["aborted transactions"] and result.late_imports == []
    with bug_hunt.runner_with(["commit_without_condition"]) as faulty:
        assert "transaction" in faulty.run(plan).violation
