"""Puts blind bugs into a copy of the product, and says which simulation of the embedded library finds each.

    python -m sim.library_hunt --draw 4 [NAME...]        with tests/ and the root on the path

A simulation first runs with all bugs that are still hidden, and they are halved for a case that fails. A bug counts as
found if it fails by itself a case that the real product passes. KUDU_STORAGE_EFFORT scales the simulations.
"""
import argparse
import functools
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from sim.cluster.known_bugs import BLIND_BUGS, BUGS
from sim.mutate import BUILT, PYTEST, ROOT, mutated

_SCRIPTED = "tests/sim/cluster/scripted"
_OF_THE_FIRST_TIER = f"{_SCRIPTED}/test_members_way_out.py"
# By the package of the bug. All draw or enumerate their calls or their faults, and compare the outcome with a model.
SIMULATIONS = {
    "kudu_storage": (
        "tests/unit/wal/test_log_machine.py",
        "tests/unit/wal/test_log_fault_in.py::test_every_read_returns_the_true_contents",
        "tests/unit/wal/test_log_replaced.py::test_truncated_histories_read_as_if_they_had_ended_there",
        "tests/unit/embedded/test_tablet_histories.py::test_a_random_history_agrees_with_the_model_through_restarts",
        "tests/unit/embedded/test_tablet_wide_histories.py",
        "tests/unit/embedded/test_conditional_writes.py::test_transactions_and_single_writes_agree_with_the_model",
        "tests/unit/replay/test_eventful_lives.py::test_a_log",
        "tests/unit/replay/test_eventful_lives.py::test_a_tablet",
        "tests/unit/replay/test_point_in_time.py",
        *(f"tests/crash/test_{name}_crash.py" for name in ("log", "archive", "backup", "tablet", "tablet_flush")),
        "tests/crash/test_log_disk_faults.py",
        "tests/unit/wal/test_log_filling.py::test_a_filled_log_has_only_its_own_entries_and_a_truthful_report",
        "tests/crash/test_way_out.py",
        "tests/unit/archive/test_successions.py::test_each_time_has_the_rows_of_the_service_after_any_order_of_events",
        "tests/unit/archive/test_successions.py::test_a_name_that_is_backed_up_only_once_has_them_too",
        f"{_SCRIPTED}/test_nodes_way_out.py",
        f"{_SCRIPTED}/test_embedding.py",
        f"{_SCRIPTED}/test_sharing.py"),
    "consensus": (
        f"{_SCRIPTED}/test_state_machines.py",
        "tests/sim/test_stack.py::test_the_shipped_replica_keeps_every_relation_on_all_seeds",
        _OF_THE_FIRST_TIER,
        f"{_SCRIPTED}/test_group_procedures.py"),
}


def failing_case(tests: str, names: Sequence[str], done_cases: list[str]) -> str | None:
    """Run the cases that are not done, up to the first that fails. Those that pass are added to `done_cases`."""
    with tempfile.TemporaryDirectory(prefix="mutated-") as directory:
        mutated([mutation for name in names for mutation in BUGS[name]], Path(directory), copies_all=True)
        path = os.pathsep.join(map(str, (directory, ROOT / "tests", BUILT)))
        tier = [] if tests.startswith(_OF_THE_FIRST_TIER) else ["--full"]
        run = subprocess.run([sys.executable, "-P", *PYTEST, *tier, "-n0", "-rpf", "--test-timeout=300", tests,
                              *(f"--deselect={case}" for case in done_cases)],
                             env={"KUDU_STORAGE_EFFORT": "1", **os.environ, "PYTHONPATH": path}, cwd=ROOT,
                             capture_output=True, text=True)
    done_cases += re.findall(r"^PASSED (.*)$", run.stdout, re.MULTILINE)
    if failed := re.search(r"^FAILED (.*?)(?: - .*)?$", run.stdout, re.MULTILINE):
        return failed[1]
    if run.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        raise RuntimeError(f"{tests} did not run:\n{run.stdout}{run.stderr}")
    return None


@functools.cache
def _fails(case: str, *names: str) -> bool:
    return failing_case(case, names, []) is not None


def _culprit(case: str, suspects: Sequence[str]) -> str | None:
    """Return None if the failure needs several of the bugs, or none of them."""
    while len(suspects) > 1:
        half = suspects[:len(suspects) // 2]
        suspects = half if _fails(case, *half) else suspects[len(half):]
    return suspects[0] if _fails(case, *suspects) and not _fails(case) else None


def hunt(names: Sequence[str], left_out: Sequence[str]) -> Iterator[tuple[str, str | None]]:
    for package, simulations in SIMULATIONS.items():
        hidden = [name for name in names if BLIND_BUGS[name]["path"].startswith(package)]
        for simulation in simulations:
            done_cases = [*left_out, *(BLIND_BUGS[name]["test"] for name in hidden)]
            while hidden and (case := failing_case(simulation, hidden, done_cases)):
                if name := _culprit(case, hidden):
                    hidden.remove(name)
                    yield name, case
                else:
                    print(f"{case} fails, but not because of one bug", file=sys.stderr)
                    done_cases.append(case)
        yield from ((name, None) for name in hidden)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="bugs of blind_bugs.toml")
    parser.add_argument("--draw", type=int, help="all bugs of this draw")
    parser.add_argument("--without", action="append", default=[], metavar="TESTS", help="a simulation to leave out")
    arguments = parser.parse_args()
    names = [*arguments.names, *(name for name, bug in BLIND_BUGS.items() if bug["draw"] == arguments.draw)]
    found_count = 0
    for name, case in hunt(names, arguments.without):
        found_count += case is not None
        print(f"{name}: {case or 'MISSED'}", flush=True)
    print(f"{found_count} of {len(names)} bugs were found.")


if __name__ == "__main__":
    main()
