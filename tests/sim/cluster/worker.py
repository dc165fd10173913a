"""A process into which the simulated kernel is preloaded. It imports everything once, then forks for each plan.

Each line of its input is a directory that holds `plan.json`. It prints the process group of the run, which writes
`timeline` and `result.json` there, and prints another line when the run has ended. runner.py is the other side.
With `--coverage`, each process of the run leaves the lines that it reached there too. With `--scripts`, the directory
also holds `script.pickle`, a test function that runs in place of the plan's cluster and steps.
"""
# ruff: noqa: E402
from sim.cluster.kernel import hashes

hashes.install()

import faulthandler
import functools
import gc
import importlib
import json
import os
import pkgutil
import random
import signal
import sys
import threading
import traceback
from pathlib import Path
from typing import NoReturn

# A seed must take the same course whether or not these are installed.
sys.modules.update(dict.fromkeys(("numpy", "pandas", "polars", "gssapi", "uvloop", "opentelemetry", "dateutil",
                                  "pytz")))

_tracer = None
if "--coverage" in sys.argv:
    from sim.cluster.line_coverage import Tracer

    _tracer = Tracer()      # before the product is imported

from kudu_storage.common.protos import message_class, pool
from sim.cluster import (
    durability,
    features,
    invariants,
    journal,
    knobs,
    messages,
    options,
    registry,
    situations,
    stand_ins,
)
from sim.cluster.groups.run import GroupRun
from sim.cluster.kernel import kernel, nanoseconds
from sim.cluster.plan import Plan
from sim.cluster.processes import before_death
from sim.cluster.run import Run
from sim.cluster.world import log_to_timeline, now

_RUNS_SCRIPTS = "--scripts" in sys.argv
if _RUNS_SCRIPTS:
    from sim.cluster import script

# An import in the middle of a run would take another course depending on which bytecode is cached.
_PACKAGES = ("kudu_storage", "consensus", "kudu_servers")
_UNUSED = ("kudu_servers.local", ".__main__", "kudu_storage.table.sql.arrow_")
_MODULES = ("encodings.idna", "encodings.ascii", "concurrent.futures.thread", "pyarrow.compute", "pyarrow.parquet",
            "anyio._backends._asyncio", "anyio.to_thread", "uvicorn", "glob", "_strptime")
_SERVICES = ("kudu.master.MasterService", "kudu.tserver.TabletServerService", "kudu.tserver.TabletServerAdminService",
             "kudu.consensus.ConsensusService", "kudu.server.GenericService")


def _import_everything() -> None:
    for name in _PACKAGES:
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            if not any(part in module.name for part in _UNUSED):
                importlib.import_module(module.name)
    for name in _MODULES:
        importlib.import_module(name)
    random.Random("text")       # Newer Pythons import the hash function for such a seed at its first use.
    registry.load()
    # Else each process builds the classes of these messages anew.
    for name in _SERVICES:
        for method in pool().FindServiceByName(name).methods:
            message_class(method.input_type.full_name)
            message_class(method.output_type.full_name)


def _save_coverage(directory: Path) -> None:
    _tracer.save(directory)


def _die() -> NoReturn:
    """End all processes of the run. An exception that is being handled goes to the timeline."""
    if sys.exception() is not None:
        traceback.print_exc()
    os.killpg(0, signal.SIGKILL)


def _simulate(directory: Path) -> NoReturn:
    """In the forked child, which becomes the simulator's own process."""
    os.setpgid(0, 0)
    plan = Plan.from_json((directory / "plan.json").read_text())
    with open(os.devnull, "r+b") as nothing, open(directory / "timeline", "ab") as timeline:
        for file, fd in ((nothing, 0), (nothing, 1), (timeline, 2)):
            os.dup2(file.fileno(), fd)
    if _tracer is not None:
        before_death.append(functools.partial(_save_coverage, directory))
    test = script.Script(directory) if _RUNS_SCRIPTS else None
    os.environ["TMPDIR"] = str(directory)       # Else the files of other runs would change this one's course.
    journal.open_journal(directory)
    knobs.turn(plan.settings.knobs)
    messages.install()
    imported = set(sys.modules)
    gc.freeze()
    gc.collect()        # resets the counts that decide when the next collection comes
    kernel.begin(plan.seed, plan.settings.preempt_one_in, nanoseconds(plan.settings.stall_s))
    faulthandler.enable()
    faulthandler.register(signal.SIGUSR1)
    random.seed(plan.seed)
    ending = threading.Lock()

    def end(violation: str | None) -> NoReturn:
        ending.acquire()
        elapsed_s = now() if test else run.elapsed_s()
        counts = {} if test else run.counts + situations.counted() + features.counted()
        result = {"violation": violation, "simulated_s": elapsed_s, "skipped_s": now() - elapsed_s,
                  "digest": kernel.digest(), "switch_count": kernel.switch_count(), "counts": counts,
                  "late_imports": sorted(set(sys.modules) - imported), "cpu_s": kernel.cpu_ns() / 1e9,
                  "offered": features.offered()}
        try:
            for server in run.cluster.servers if before_death else ():
                server.kill()
            for hook in before_death:
                hook()
            (directory / "result.json").write_text(json.dumps(result))
        finally:
            _die()

    if test:
        test.execute(end)
    run = (GroupRun if plan.settings.node_count else Run)(plan, directory, end)
    log_to_timeline()
    run.execute()


def main() -> None:
    # A shell's background jobs and nohup inherit ignored signals, with which a server starts differently.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    _import_everything()
    stand_ins.install()
    if _RUNS_SCRIPTS:
        script.preload()
    else:
        invariants.install()
        durability.install()
        situations.install()
        features.install()
        options.install()
    for line in sys.stdin:
        if (pid := os.fork()) == 0:
            try:
                _simulate(Path(line.strip()))
            finally:
                _die()
        print(pid, flush=True)
        print(os.waitpid(pid, 0)[1], flush=True)


if __name__ == "__main__":
    main()
