"""Runs plans, each in a fresh simulation, from a process that is not simulated itself."""
import contextlib
import ctypes
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from support.files.crash_disk import scratch_root

import kudu_storage
from sim.cluster.kernel.build import preloading_environment
from sim.cluster.line_coverage import Arcs, saved_arcs
from sim.cluster.plan import Plan, Settings

TESTS = Path(__file__).parents[2]
REAL_TIMEOUT_S = 600        # It only ends a hang. On a loaded machine, the longest script takes over 200 s.
_ADDR_NO_RANDOMIZE = 0x0040000


@dataclass(frozen=True)
class Result:
    """digest: equal for two runs only if every thread ran at the same times."""

    plan: Plan
    timeline: str
    violation: str | None
    simulated_s: float = 0
    skipped_s: float = 0
    cpu_s: float = 0
    digest: int = 0
    switch_count: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    late_imports: list[str] = field(default_factory=list)
    offered: list[str] = field(default_factory=list, repr=False)        # See features.py.
    arcs: Arcs = field(default_factory=dict, repr=False)

    @property
    def kind(self) -> str | None:
        """The first line of the violation."""
        return self.violation and self.violation.partition("\n")[0]


def worker_environment(product: Path | None = None) -> dict[str, str]:
    """Nothing of this process's environment is passed on, so that it cannot change the course of a run."""
    path = (*([product] if product else []), Path(kudu_storage.__file__).parents[1], TESTS)
    return {**preloading_environment(), "PYTHONPATH": os.pathsep.join(map(str, path)), "PYTHONSAFEPATH": "1",
            "PYTHONHASHSEED": "0", "PYTHONUTF8": "1", "TZ": "UTC", "ARROW_DEFAULT_MEMORY_POOL": "system",
            "JE_ARROW_MALLOC_CONF": "background_thread:false",      # The worker forks, so it must have no other thread.
            "OMP_NUM_THREADS": "2", "KUDU_USER_NAME": "kudu"}


class Runner:
    """A worker process. All threads of its simulations share one CPU, since only one of them runs at a time."""

    def __init__(self, cpu: int | None = None, product: Path | None = None, *, measures_coverage: bool = False,
                 runs_scripts: bool = False) -> None:
        """product: a directory whose top-level packages are run instead of the installed ones."""
        command = [sys.executable, "-m", "sim.cluster.worker", *["--coverage"] * measures_coverage,
                   *["--scripts"] * runs_scripts]
        environment = worker_environment(product)
        self._cpu = cpu
        libc = ctypes.CDLL(None)
        before = libc.personality(_ADDR_NO_RANDOMIZE)       # OpenSSL mixes addresses into its random numbers
        try:
            self._worker = subprocess.Popen(command, env=environment, bufsize=0, stdin=subprocess.PIPE,
                                            stdout=subprocess.PIPE)
        finally:
            libc.personality(before)
        # Else a thread that is given the turn preempts the one that is about to wait, which doubles the switches.
        with contextlib.suppress(OSError):
            os.sched_setscheduler(self._worker.pid, os.SCHED_BATCH, os.sched_param(0))

    def __enter__(self) -> Runner:
        return self

    def __exit__(self, *_: object) -> None:
        self._worker.kill()
        self._worker.communicate()

    def run(self, plan: Plan, keep: Path | None = None) -> Result:
        """keep: a new directory into which the hosts' files are moved afterwards."""
        return self._run(plan, b"", keep)

    def run_script(self, script: bytes, seed: int) -> Result:
        """Run a pickled test (see script.py), whose failure is the violation. This needs `runs_scripts`."""
        return self._run(Plan(seed, 0, Settings(), ()), script, None)

    def _run(self, plan: Plan, script: bytes, keep: Path | None) -> Result:
        directory = Path(tempfile.mkdtemp(prefix="cluster-", dir=scratch_root()))
        try:
            (directory / "plan.json").write_text(plan.to_json())
            if script:
                (directory / "script.pickle").write_bytes(script)
            has_ended = self._simulate(directory, REAL_TIMEOUT_S)
            timeline = (directory / "timeline").read_text(errors="replace").replace(f"{directory}/hosts", "")
            if not (directory / "result.json").exists():
                violation = "the simulator crashed" if has_ended else "the simulation hangs or spins in real time"
                return Result(plan, timeline, violation)
            return Result(plan, timeline, arcs=saved_arcs(directory),
                          **json.loads((directory / "result.json").read_text()))
        finally:
            if keep is not None:
                shutil.move(directory, keep)
            shutil.rmtree(directory, ignore_errors=True)

    def _simulate(self, directory: Path, timeout_s: float) -> bool:
        worker = self._worker
        os.sched_setaffinity(worker.pid, {ctypes.CDLL(None).sched_getcpu() if self._cpu is None else self._cpu})
        worker.stdin.write(os.fsencode(directory) + b"\n")
        if not (line := worker.stdout.readline()):
            raise RuntimeError("the simulation's worker has exited; its error is above")
        group = int(line)
        try:
            has_ended = bool(select.select([worker.stdout], [], [], timeout_s)[0])
            if not has_ended:
                os.killpg(group, signal.SIGUSR1)        # each process writes its threads' stacks to the timeline
                time.sleep(1)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
        worker.stdout.readline()
        return has_ended
