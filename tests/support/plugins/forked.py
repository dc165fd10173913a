"""A plugin of pytest that runs the first tier: each file of tests in a fork of the process that collected them.

pytest starts again with the simulated kernel preloaded and a fixed hash seed. It collects once and runs no test itself,
so each file begins in the same state, whatever ran before. A fork turns the kernel on, unless its tests have the marker
`real_kernel`. Then one thread runs at a time, in an order that a fixed seed decides, and waiting takes no real time.
"""
import contextlib
import ctypes
import gc
import importlib
import json
import multiprocessing.connection
import os
import random
import signal
import sys
import tempfile
import time
import traceback
from collections import defaultdict, deque
from pathlib import Path
from typing import Any, NoReturn
from warnings import WarningMessage

import pytest
from sim.cluster.kernel import kernel
from sim.cluster.kernel.build import preloading_environment
from sim.cluster.world import World
from support.plugins import durations, timeouts
from support.plugins.guards import RealKernelGuard, SimulatedGuard

_ADDR_NO_RANDOMIZE = 0x0040000
_EFFORT = 0.25          # The share of each search that the first tier takes (support/effort.py).
_RESIDENT_BYTES_MAX = 4 << 30       # A simulated thread that spins and allocates would otherwise take all memory.
_EXIT_POLL_S = 1.0      # A dead fork's pipe stays open if a child of its test has inherited it.
_RESTARTED = "KUDU_STORAGE_TESTS_PRELOAD"      # holds the former values of the dynamic loader's variables
_real_clock = ctypes.CDLL("libc.so.6").clock_gettime        # The simulated kernel does not replace this one.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--kernel-seed", type=int, default=0, help="decides the order of threads in the first tier")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> Any:
    option = config.option
    if option.full and option.kernel_seed:
        raise pytest.UsageError("--kernel-seed has no effect with --full")
    if not (option.full or option.help or option.markers):
        if option.usepdb or option.trace or option.late:
            raise pytest.UsageError("--pdb, --trace and --late need --full, which runs tests without a fork")
        if _RESTARTED not in os.environ:
            _restart_with_kernel(config)
        for name, former in json.loads(os.environ.pop(_RESTARTED)).items():     # Tests' children are not simulated.
            if former is None:
                del os.environ[name]
            else:
                os.environ[name] = former
        wanted, option.numprocesses = getattr(option, "numprocesses", None), 0      # -n counts forks here.
        count = max(wanted, 1) if isinstance(wanted, int) else len(os.sched_getaffinity(0))
        config.pluginmanager.register(_Runner(1 if option.capture == "no" else count))
    return (yield)


def _restart_with_kernel(config: pytest.Config) -> NoReturn:
    at_start = os.fsdecode(Path("/proc/self/environ").read_bytes())     # conftest.py has changed os.environ since.
    environment = dict(entry.split("=", 1) for entry in at_start.split("\0") if "=" in entry)
    environment.setdefault("KUDU_STORAGE_EFFORT", str(_EFFORT))
    preloading = preloading_environment()
    environment[_RESTARTED] = json.dumps({name: environment.get(name) for name in preloading})
    environment |= {**preloading, "PYTHONHASHSEED": "0"}
    config.pluginmanager.getplugin("capturemanager").stop_global_capturing()
    ctypes.CDLL(None).personality(_ADDR_NO_RANDOMIZE)       # Sets of objects are ordered by their addresses.
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)


class _Runner:
    """The plugin in the parent, which keeps `fork_count` forks running and passes their reports on."""

    def __init__(self, fork_count: int) -> None:
        self._fork_count = fork_count

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.config.option.collectonly:
            return None
        if session.testsfailed and not session.config.option.continue_on_collection_errors:
            raise session.Interrupted(f"{session.testsfailed} errors during collection")
        session.config._tmp_path_factory.getbasetemp()      # Otherwise each fork would make its own.
        waiting, running = _batches(session), {}
        try:
            while waiting or running:
                while waiting and len(running) < self._fork_count:
                    fork = _Fork(waiting.popleft())
                    running[fork.reports] = fork
                multiprocessing.connection.wait(list(running), _EXIT_POLL_S)
                for reports in list(running):
                    if not running[reports].pass_on() and (rest := running.pop(reports).finish()):
                        waiting.appendleft(rest)
                if session.shouldfail:
                    raise session.Failed(session.shouldfail)
                if session.shouldstop:
                    raise session.Interrupted(session.shouldstop)
        finally:
            for fork in running.values():
                fork.kill()
        return True


def _resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def _is_simulated(item: pytest.Item) -> bool:
    return item.get_closest_marker("real_kernel") is None


def _batches(session: pytest.Session) -> deque[list[pytest.Item]]:
    """The tests of each fork, longest first."""
    batches, seconds = defaultdict(list), durations.recorded(session.config)
    for item in session.items:
        place = item.path.parent if item.get_closest_marker("shared_fork") else item.path
        batches[place, _is_simulated(item)].append(item)

    def seconds_of(items: list[pytest.Item]) -> float:
        return sum(seconds[file] for file in {durations.file_of(item.nodeid) for item in items})

    return deque(sorted(batches.values(), key=seconds_of, reverse=True))


class _Fork:
    """The parent's side of a process that runs a batch of tests."""

    def __init__(self, items: list[pytest.Item]) -> None:
        self._items = deque(items)
        self.reports, sender = multiprocessing.Pipe(duplex=False)
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        self._pid = os.fork()
        if self._pid == 0:
            self.reports.close()
            _run(items, sender)
        sender.close()

    def pass_on(self) -> bool:
        """Log the reports of the next test, if they have come. Returns False if the process will send no more."""
        has_exited = os.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
        if not self.reports.poll():
            if _resident_bytes(self._pid) > _RESIDENT_BYTES_MAX:
                os.kill(self._pid, timeouts.SIGNAL)
            return not has_exited
        try:
            message = self.reports.recv()
        except (EOFError, OSError):
            return False
        item, (reports, warnings) = self._items.popleft(), message
        config = item.config
        self._log(item, [config.hook.pytest_report_from_serializable(config=config, data=data) for data in reports])
        for text, file, line in warnings:
            warning = WarningMessage(UserWarning(text), UserWarning, file, line)
            config.hook.pytest_warning_recorded.call_historic(
                kwargs={"warning_message": warning, "when": "runtest", "nodeid": item.nodeid, "location": None})
        return bool(self._items)

    def finish(self) -> list[pytest.Item]:
        """Reap the process. If it died, fail the test that it was running, and return those that it did not begin."""
        status = self.kill()
        if self._items:
            item = self._items.popleft()
            cause = ("timed out, took too much memory or deadlocked; the stacks of its threads are above"
                     if status == -timeouts.SIGNAL else f"ended its process with status {status}")
            self._log(item, [pytest.TestReport(item.nodeid, item.location, {}, "failed", f"the test {cause}", "call")])
        return list(self._items)

    def kill(self) -> int:
        """End the process and those that its tests left behind. Returns its exit code."""
        for kill in (os.kill, os.killpg):       # It may not have made its group yet.
            with contextlib.suppress(ProcessLookupError):
                kill(self._pid, signal.SIGKILL)
        self.reports.close()
        return os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])

    @staticmethod
    def _log(item: pytest.Item, reports: list[pytest.TestReport]) -> None:
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


# -- in a fork ---------------------------------------------------------------------------------------------------------
class _Recorder:
    """Keeps the reports and warnings of the current test. Its durations are real, not simulated."""

    def __init__(self, config: pytest.Config) -> None:
        self._config, self._last_s = config, _real_seconds()
        self._reports: list[dict[str, Any]] = []
        self._warnings: list[tuple[str, str, int]] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        began_s, self._last_s = self._last_s, _real_seconds()
        report.duration = self._last_s - began_s
        self._reports.append(self._config.hook.pytest_report_to_serializable(config=self._config, report=report))

    def pytest_warning_recorded(self, warning_message: WarningMessage, when: str) -> None:
        if when == "runtest":
            self._warnings.append((f"{warning_message.category.__name__}: {warning_message.message}",
                                   warning_message.filename, warning_message.lineno))

    def take(self) -> tuple[list[dict[str, Any]], list[tuple[str, str, int]]]:
        taken, self._reports, self._warnings = (self._reports, self._warnings), [], []
        return taken


def _real_seconds() -> float:
    _real_clock(time.CLOCK_MONOTONIC, reading := (ctypes.c_long * 2)())
    return reading[0] + reading[1] / 1e9


def _simulate_servers(config: pytest.Config) -> None:
    """Turn the kernel on with hosts for servers, and make every LocalCluster of this process a simulated one."""
    from sim.cluster import stand_ins
    from sim.cluster.local_cluster import LocalCluster, Machines, SimulatedCluster

    for name in ("master", "tserver"):      # Otherwise each server would import its code at each start.
        importlib.import_module(f"kudu_servers.{name}.server")
    stand_ins.install()
    LocalCluster.__new__ = lambda *_, **__: object.__new__(SimulatedCluster)
    directory, own_stderr = Path(tempfile.mkdtemp(dir=config._tmp_path_factory.getbasetemp())), os.dup(2)
    with open(directory / "timeline", "ab") as timeline:
        os.dup2(timeline.fileno(), 2)       # The servers inherit it.
    kernel.begin(config.option.kernel_seed, 0, 0)
    Machines(directory)
    os.dup2(own_stderr, 2)


def _run(items: list[pytest.Item], sender: multiprocessing.connection.Connection) -> NoReturn:
    status = 1
    try:
        os.setpgid(0, 0)        # The simulated kernel kills its process group when it cannot go on.
        config = items[0].config
        plugins, recorder = config.pluginmanager, _Recorder(config)
        plugins.register(recorder)
        recorder.take()     # pytest replays all earlier warnings to a new plugin, and the parent has those already.
        config.get_terminal_writer()._file = open(os.devnull, "w")  # noqa: SIM115
        capture = plugins.getplugin("capturemanager")       # All forks would share the parent's files.
        capture.stop_global_capturing()
        capture.start_global_capturing()
        capture.suspend_global_capture()
        gc.freeze()         # Otherwise each fork would walk through the reports of all earlier tests.
        gc.collect()        # This resets the counts that decide when the next collection comes.
        random.seed(config.option.kernel_seed)
        if items[0].get_closest_marker("simulated_servers"):
            _simulate_servers(config)
        elif _is_simulated(items[0]):
            kernel.begin(config.option.kernel_seed, 0, 0)
            World(Path(os.devnull))
        plugins.register(SimulatedGuard() if _is_simulated(items[0]) else RealKernelGuard())
        for item, next_item in zip(items, [*items[1:], None], strict=True):
            config.hook.pytest_runtest_protocol(item=item, nextitem=next_item)
            sender.send(recorder.take())
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)
