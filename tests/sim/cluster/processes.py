"""Simulated processes: each runs one `kudu-storage` command, exactly as the command line would.

They are real processes, so that each has its own interpreter and a kill leaves nothing behind. A launcher without
threads forks them. The simulator talks to it, and to a thread in each process, through a pair of files.
"""
import contextlib
import itertools
import os
import pickle
import resource
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NoReturn

from kudu_storage.cli.main import main
from sim.cluster.kernel import kernel, nanoseconds
from sim.cluster.world import Host, disturb

Program = Callable[[list[str]], object]
DESCRIPTORS_MAX = 16384         # as in kernel.h
_ABORTED_STATUS = 1             # of a command after a Ctrl-C
CRASH_STATUS = 101              # of a process that ended with an uncaught exception
INVARIANT_STATUS = 102          # of one in which invariants.py has found a violation
# Each is called in a process before it ends or is killed.
before_death: list[Callable[[], None]] = []


class ProcessEnded(Exception):
    """The process ended before it responded."""


class _Mailbox:
    """Calls to one other process, one at a time."""

    def __init__(self, directory: Path, number: int) -> None:
        self._number = number
        self._request, self._response = (str(directory / f"{self._number}.{name}") for name in ("request", "response"))
        self._lock = threading.Lock()
        self._is_closed = False

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        with self._lock:
            self._put(self._request, (function, arguments))
            has_failed, result = self._take(self._response)
        if has_failed:
            raise RuntimeError(f"{function} failed in another process:\n{result}")
        return result

    def close(self) -> None:
        self._is_closed = True
        kernel.notify(self._number)

    def serve(self) -> NoReturn:
        while True:
            function, arguments = self._take(self._request)
            try:
                response = False, function(*arguments)
            except Exception:
                response = True, traceback.format_exc()
            self._put(self._response, response)

    def _put(self, path: str, value: object) -> None:
        Path(f"{path}.new").write_bytes(pickle.dumps(value))
        os.rename(f"{path}.new", path)
        kernel.notify(self._number)

    def _take(self, path: str) -> Any:
        while True:
            seen = kernel.notification_count(self._number)
            if os.path.exists(path):
                value = pickle.loads(Path(path).read_bytes())
                os.unlink(path)
                return value
            if self._is_closed:
                raise ProcessEnded
            kernel.wait(self._number, seen)


class Process:
    """A command that runs, or has run, on a host."""

    def __init__(self, host: Host, index: int, real_pid: int, mailbox: _Mailbox, output: Path) -> None:
        self.host, self._index, self._real_pid, self._mailbox, self._output = host, index, real_pid, mailbox, output
        self.status: int | None = None      # the exit status, or minus the signal that ended it
        self.is_paused = self._is_dead = False
        self._descriptors_max = DESCRIPTORS_MAX
        self._ended = threading.Event()
        threading.Thread(target=self._reap, daemon=True).start()

    def _reap(self) -> None:
        status = kernel.wait_for_exit(self._index)
        self._die()
        kernel.release_process(self._index)
        self.status = status
        self._ended.set()

    def _die(self) -> None:
        if not self._is_dead:
            self._is_dead = True
            kernel.kill(self._index)
            self._mailbox.close()

    @property
    def is_alive(self) -> bool:
        return not self._is_dead

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Returns `status`, which is None if the process still runs."""
        self._ended.wait(timeout_s)
        return self.status

    def output(self) -> str:
        """What it has written to its standard output. Its standard error is in the timeline."""
        return self._output.read_text()

    def kill(self) -> None:
        """SIGKILL. Its files and sockets are closed when this returns."""
        disturb(self.host.name)
        for hook in before_death:
            self.set_paused(False)
            with contextlib.suppress(ProcessEnded):
                self.call(hook)
        self._die()

    def send_signal(self, number: signal.Signals) -> None:
        """For a signal that the process handles."""
        disturb(self.host.name)
        with contextlib.suppress(ProcessEnded):
            self.call(signal.raise_signal, number)

    def set_paused(self, is_paused: bool) -> None:
        """SIGSTOP and SIGCONT. The host's kernel still accepts its connections and acknowledges data."""
        if self.is_alive:
            disturb(self.host.name)
            self.is_paused = is_paused
            kernel.set_paused(self._index, is_paused)

    def limit_descriptors(self, count: int = DESCRIPTORS_MAX) -> None:
        """The process can open no descriptor with this number or a higher one."""
        disturb(self.host.name)
        self._descriptors_max = count
        self._apply_limit(count)

    def _apply_limit(self, count: int) -> None:
        if self.is_alive:
            hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            resource.prlimit(self._real_pid, resource.RLIMIT_NOFILE, (min(count, hard), hard))

    def descriptors(self) -> dict[int, str]:
        """What each open descriptor refers to. A simulated socket looks like an eventfd."""
        directory, found = f"/proc/{self._real_pid}/fd", {}
        for name in sorted(os.listdir(directory), key=int):
            with contextlib.suppress(FileNotFoundError):        # The process may get a turn meanwhile.
                found[int(name)] = os.readlink(f"{directory}/{name}")
        return found

    @property
    def thread_count(self) -> int:
        return kernel.thread_count(self._index)

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Run a module's function in a thread of the process. It waits while that is paused. Raises ProcessEnded."""
        self._apply_limit(DESCRIPTORS_MAX)      # the mailbox needs one
        try:
            return self._mailbox.call(function, *arguments)
        finally:
            self._apply_limit(self._descriptors_max)


def wait_for_steps(processes: Sequence[Process], count: int, hold_s: float, timeout_s: float) -> Process | None:
    """Wait until so many sends on Unix sockets and changes to files have happened, and return whose the last one was.

    Its thread stands still there for `hold_s`, while the others go on. Returns None after the timeout.
    """
    index = kernel.wait_for_steps(count, nanoseconds(hold_s), nanoseconds(timeout_s))
    return next((process for process in processes if process.is_alive and process._index == index), None)


class Launcher:
    """Starts processes. It must be created before the simulator has a second thread."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._directory.mkdir()
        self._numbers = itertools.count(1)
        self._mailbox = _Mailbox(directory, next(self._numbers))
        _fork(0, self._serve)

    def _serve(self) -> NoReturn:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)       # a killed child is gone at once
        self._mailbox.serve()

    def start(self, host: Host, arguments: Sequence[str], program: Program = main) -> Process:
        """Run `kudu-storage ARGUMENTS`, or another function of a module with these arguments."""
        number = next(self._numbers)
        output = self._directory / f"{number}.output"
        index, real_pid = self._mailbox.call(_launch, host.index, program, list(arguments), number, output)
        return Process(host, index, real_pid, _Mailbox(self._directory, number), output)


def _fork(host: int, run: Callable[[], NoReturn]) -> tuple[int, int]:
    index = kernel.prepare_fork(host)
    if (real_pid := os.fork()) == 0:
        try:
            run()
        finally:
            traceback.print_exc()
            kernel.exit(CRASH_STATUS)
    kernel.start_process(index, real_pid)
    return index, real_pid


def _launch(host: int, program: Program, arguments: list[str], number: int, output: Path) -> tuple[int, int]:
    return _fork(host, lambda: _run_command(program, arguments, _Mailbox(output.parent, number), output))


def _run_command(program: Program, arguments: list[str], mailbox: _Mailbox, output: Path) -> NoReturn:
    with open(output, "wb") as file:
        os.dup2(file.fileno(), 1)
    try:
        threading.Thread(target=mailbox.serve, daemon=True).start()
    except KeyboardInterrupt:       # That thread has delivered a Ctrl-C before the command could begin.
        kernel.exit(_ABORTED_STATUS)
    status = 0
    try:
        program(arguments)
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
    except Exception:
        sys.stderr.write(traceback.format_exc())
        status = CRASH_STATUS
    sys.stdout.flush()
    for hook in before_death:
        hook()
    kernel.exit(status)
