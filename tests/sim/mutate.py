"""Breaks the code on purpose, one rule at a time, and shows that a transcript, a test or a seed catches the bug.

    python -m sim.mutate [--markdown FILE] [RULE...]        with tests/ and the root on the path

Each mutation (mutations.py) replaces text in one file of a copy of the packages, and a native module is rebuilt there.
raft-mutations.md is this script's output.
"""
import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

import pytest
from tidy.native_modules import EXTENSIONS

import kudu_storage
from sim.mutations import MUTATIONS, Mutation

ROOT = Path(__file__).resolve().parents[2]
# Where what was built is: the checkout itself, or where the package was installed.
BUILT = Path(kudu_storage.__file__).resolve().parents[1]
SEEDS = {"core": 120, "fast_path": 120, "stack": 40, "group": 15, "": 0}
STACK_SEEDS_BESIDE_A_TEST = 5       # each takes a second, and the test decides whether the bug is caught
TIMEOUT_S = 600
GROUP_SIMULATION = ("tests/sim/cluster/scripted/test_group_procedures.py"
                    "::test_no_procedure_loses_more_than_it_says_or_repeats_a_term")
PYTEST = "-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", "-c", f"{ROOT}/pyproject.toml", "--rootdir", str(ROOT)


class Verdict(NamedTuple):
    """What noticed, and what it said; None: it did not, or was not asked."""

    mutation: Mutation
    scenario: str | None = None
    test: str | None = None
    seed: str | None = None

    @property
    def missed(self) -> bool:
        """What is named beside a mutation must notice it; where nothing is, a seed must."""
        m = self.mutation
        if m.scenario and self.scenario is None:
            return True
        return self.scenario is None and self.test is None and self.seed is None


class BadMutation(Exception):
    """The text to replace is not there, or not once; or what was made of it cannot be built."""


def mutated_sources(mutations: Iterable[Mutation]) -> dict[str, str]:
    """The new text of each file that they change, by its path."""
    texts: dict[str, str] = {}
    for mutation in mutations:
        text = texts.get(mutation.path) or (ROOT / mutation.path).read_text()
        if text.count(mutation.old) != 1 or not mutation.old:
            times = text.count(mutation.old)
            raise BadMutation(f"{mutation.what}: the text to replace is {times} times in {mutation.path}")
        texts[mutation.path] = text.replace(mutation.old, mutation.new)
    return texts


def mutated(bug: Mutation | list[Mutation], into: Path, *, copies_all: bool = False) -> None:
    """A copy of the packages with one bug in it."""
    mutations = [bug] if isinstance(bug, Mutation) else bug
    texts = mutated_sources(mutations)
    unneeded = shutil.ignore_patterns("*.pyx", "*.proto")       # cached bytecode stays valid for unchanged files
    # The processes that tests start look for all packages beside kudu_storage.
    needs_all = copies_all or any(mutation.path.endswith(".pyx") or mutation.tests or mutation.seeds == "group"
                                  for mutation in mutations)
    for package in ("kudu_storage", "consensus", "kudu_servers"):
        if needs_all or package == "consensus" or any(path.startswith(f"{package}/") for path in texts):
            shutil.copytree(BUILT / package, into / package, ignore=unneeded)
    for path, text in texts.items():
        (into / path).parent.mkdir(exist_ok=True)       # An installed package has no directories of Cython files.
        (into / path).write_text(text)
        Path(cache_from_source(into / path)).unlink(missing_ok=True)
    if modules := [name for name, files in EXTENSIONS.items() if any(ROOT / path in files for path in texts)]:
        _build(modules, into, mutations[0].what)


def _build(modules: list[str], into: Path, what: str) -> None:
    """Build only these extension modules: the others' sources are not copied."""
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE", "NOTICE"):
        shutil.copy(ROOT / name, into / name)
    for pattern in ("kudu_storage/**/*.pxd", "kudu_storage/**/*.h", "consensus/**/*.pxd", "kudu_servers/**/*.pxd"):
        for source in ROOT.glob(pattern):
            (target := into / source.relative_to(ROOT)).parent.mkdir(exist_ok=True)
            shutil.copy(source, target)
    for module in modules:
        for source in EXTENSIONS[module]:
            if not (target := into / source.relative_to(ROOT)).exists():
                target.parent.mkdir(exist_ok=True)
                shutil.copy(source, target)
        for built in into.glob(f"{module.replace('.', '/')}.*.so"):
            built.unlink()
    done = subprocess.run([sys.executable, "setup.py", "-q", "build_ext", "--inplace"], cwd=into, capture_output=True,
                          text=True, timeout=TIMEOUT_S)
    if done.returncode:
        raise BadMutation(f"{what}: {done.stderr[-2000:]}")


def _run(into: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join(map(str, (into, ROOT / "tests", ROOT / "tests", BUILT)))
    try:
        return subprocess.run([sys.executable, "-B", *arguments], env={**os.environ, **variables, "PYTHONPATH": path},
                              cwd=into, capture_output=True, text=True, timeout=TIMEOUT_S)
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(arguments, 1, f"nothing within {TIMEOUT_S} s", "")


# A bug of the core must be noticed by what it does, not because the fast path does otherwise: BothWays is switched off.
_PLAY = ("import sys; from pathlib import Path; from sim.stage import Stage; import consensus.raft as r; "
         "from sim.both_ways import BothWays; del BothWays.step; "
         "assert r.__file__.startswith(sys.argv[2]), r.__file__; Stage().play(Path(sys.argv[1]))")

# What a bug makes of the rest of a run may be any error. The first seed is wanted, so they come one after the other.
_SEEDS = """
import logging, sys
import consensus.raft as raft
assert raft.__file__.startswith(sys.argv[1]), raft.__file__
logging.disable(logging.CRITICAL)
from sim.stack import StackWorld
from sim.world import World
from sim.both_ways import BothWays
if sys.argv[2] != "fast_path":
    del BothWays.step
for seed in range(int(sys.argv[3])):
    try:
        if sys.argv[2] == "stack":
            StackWorld(seed).run(5.0)
        else:
            World(seed).run(2000)
    except Exception as error:
        print(f"seed {seed}: {str(error).splitlines()[0] if str(error) else repr(error)}")
        sys.exit(1)
"""


def by_scenario(mutation: Mutation, into: Path) -> str | None:
    """The line of the transcript that notices."""
    done = _run(into, "-c", _PLAY, str(ROOT / "tests/scenarios" / f"{mutation.scenario}.txt"), str(into))
    if not done.returncode:
        return None
    line = re.search(rf"{mutation.scenario}\.txt:\d+: .*", done.stderr)
    return line[0] if line else _last_line(done)


def by_test(mutation: Mutation, into: Path) -> str | None:
    """The first test that fails, in the first tier or else in the full one."""
    for tier in (), ("--full",):
        done = _run(into, *PYTEST, *tier, *(str(ROOT / name) for name in mutation.tests.split()))
        if done.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            failed = re.search(r"^(?:FAILED|ERROR) .*?(tests/\S+)", done.stdout, re.MULTILINE)
            return failed[1] if failed else _last_line(done)
    return None


def by_seed(mutation: Mutation, into: Path, count: int) -> str | None:
    """The first seed that notices, and what it says."""
    if mutation.seeds == "group":
        return by_group_seed(into, count)
    done = _run(into, "-c", _SEEDS, str(into), mutation.seeds, str(count))
    return _last_line(done) if done.returncode else None


def by_group_seed(into: Path, count: int) -> str | None:
    for seed in range(count):
        done = _run(into, *PYTEST, "--full", "-n0", f"{ROOT / GROUP_SIMULATION}[{seed}]", KUDU_STORAGE_EFFORT="10")
        if done.returncode:
            said = re.search(r"^(?:E +)?([\w.]+(?:Error|Timeout)\b.*)", done.stdout, re.MULTILINE)
            return f"seed {seed} of the group: {said[1] if said else _last_line(done)}"
    return None


def _last_line(done: subprocess.CompletedProcess[str]) -> str:
    said = (done.stdout.strip() or done.stderr.strip()).splitlines()
    return said[-1] if said else f"exit code {done.returncode}"


def judge(mutation: Mutation, seeds: dict[str, int]) -> Verdict:
    """`seeds` has the most seeds to try with each simulator."""
    count = seeds[mutation.seeds]
    if mutation.seeds == "stack" and mutation.tests:
        count = min(count, STACK_SEEDS_BESIDE_A_TEST)
    with tempfile.TemporaryDirectory(prefix="mutated-") as directory:
        into = Path(directory)
        mutated(mutation, into)
        return Verdict(mutation, by_scenario(mutation, into) if mutation.scenario else None,
                       by_test(mutation, into) if mutation.tests else None,
                       by_seed(mutation, into, count) if count else None)


def _row(verdict: Verdict) -> str:
    """One line of the page."""
    m = verdict.mutation
    cells = (m.rule, m.what, verdict.scenario or verdict.test or ("MISSED" if verdict.missed else "-"),
             re.sub(r"/\S*/stack-\w+/", "", verdict.seed or "-"))      # a run's scratch directory
    shortened = (textwrap.shorten(text, 160, placeholder=" ...") for text in cells)
    return "| " + " | ".join(text.replace("|", "\\|") for text in shortened) + " |"


HEAD = """# Deliberate bugs, and what catches them

Output of `python -m sim.mutate --markdown tests/sim/raft-mutations.md` (with `tests/` and the root
on the path). Each mutation replaces text in one file of a copy of the packages, and a native module is rebuilt there.
{missed} of {count} are missed. The third column has the line of a transcript in `tests/scenarios`, or the test, that
catches the bug. The fourth has the first seed that catches it unaided, among {core} seeds of the core's simulator,
{stack} of the full stack's ({beside_a_test} if a test catches the bug), or {group} of an operated group's.
A `-` there means that no seed did: some bugs
only cost time, are masked by a second rule, or need what the simulators lack (readers, logs without syncs). The test
suite runs a sample of the mutations (`tests/sim/test_mutations.py`).

R1 to R17 are the [invariants of Raft](../../docs/internals/raft.md#the-invariants), and W1 to W8 are
[those of the log](../../docs/internals/log.md#the-invariants). Other rules are named by their subject: `origin` is
about [empty directories](../../docs/internals/raft.md#an-empty-directory); `driver`, `log port`, `rounds` and
`state machine` are parts of a [replica](../../docs/internals/replica.md); the
[fast path](../../docs/internals/fast_path.md) has its own page.

| rule | mutation | transcript and line, or test, that catches it | first seed that catches it |
| --- | --- | --- | --- |
"""


def run_all(mutations: Iterable[Mutation], seeds: dict[str, int], workers: int,
            kept: Path | None = None) -> list[Verdict]:
    """All verdicts. `kept`: a file that has those of before, and gets each as it comes: what was stopped goes on."""
    known = _known(kept)
    verdicts = []
    with ThreadPoolExecutor(workers) as pool:
        for verdict in pool.map(lambda m: known.get(m) or judge(m, seeds), mutations):
            if kept is not None and verdict.mutation not in known:
                with kept.open("a") as file:
                    file.write(json.dumps([astuple(verdict.mutation), *verdict[1:]]) + "\n")
            _print_verdict(verdict)
            verdicts.append(verdict)
    return verdicts


def _known(kept: Path | None) -> dict[Mutation, Verdict]:
    """A mutation that was changed is another one; the code around it may have changed, too: then remove the file."""
    if kept is None or not kept.exists():
        return {}
    rows = [json.loads(line) for line in kept.read_text().splitlines()]
    return {m: Verdict(m, *said) for fields, *said in rows for m in [Mutation(*fields)]}


def _print_verdict(verdict: Verdict) -> None:
    m = verdict.mutation
    print(f"{'SURVIVED' if verdict.missed else 'caught  '} {m.rule:<12} {m.what}", flush=True)
    for said in (verdict.scenario, verdict.test, verdict.seed):
        if said is not None:
            print(f"         {said[:200]}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help="rules, such as R8 or driver; all by default")
    parser.add_argument("--core-seeds", type=int, default=SEEDS["core"], help="at most so many for each")
    parser.add_argument("--stack-seeds", type=int, default=SEEDS["stack"])
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--markdown", metavar="FILE")
    parser.add_argument("--keep", type=Path, metavar="FILE", help="verdicts, to go on from when stopped")
    arguments = parser.parse_args()
    seeds = {**SEEDS, "core": arguments.core_seeds, "fast_path": arguments.core_seeds, "stack": arguments.stack_seeds}
    chosen = [m for m in MUTATIONS if not arguments.names or m.rule in arguments.names]
    verdicts = run_all(chosen, seeds, arguments.workers, arguments.keep)
    missed = sum(v.missed for v in verdicts)
    print(f"{len(verdicts)} mutations, {missed} missed")
    if arguments.markdown:
        head = HEAD.format(missed=missed or "None", count=len(verdicts), beside_a_test=STACK_SEEDS_BESIDE_A_TEST,
                           **seeds)
        Path(arguments.markdown).write_text(head + "".join(_row(v) + "\n" for v in verdicts))
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
