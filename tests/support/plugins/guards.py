"""Plugins for one process of the first tier. They fail a test that needs another marker than it has."""
import asyncio
import functools
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from typing import Any

import pytest
from sim.cluster.kernel import kernel

from kudu_storage.common.process import child_output

_PROCESS_EVENTS = {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}


class SimulatedGuard:
    """A simulated test can start a program only with subprocess.run() or output_of(), which wait for its end. The
    simulation stands still until then.
    """

    def __init__(self) -> None:
        self._is_outside = False
        subprocess.run, child_output._run = self._outside(subprocess.run), self._outside(child_output._run)
        sys.addaudithook(self._refuse_processes)

    def _outside(self, real_run: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(real_run)
        def run(*arguments: Any, **options: Any) -> Any:
            thread, self._is_outside = kernel.leave(), True
            try:
                return real_run(*arguments, **options)
            finally:
                self._is_outside = False
                kernel.reenter(thread)

        return run

    def _refuse_processes(self, event: str, _: tuple[object, ...]) -> None:
        if event in _PROCESS_EVENTS and not self._is_outside:
            pytest.fail("a simulated test cannot start a process that runs beside it: mark it real_kernel or real_time")


class RealKernelGuard:
    """A test on the real kernel may not sleep, set a timer of an event loop, or use the network."""

    def __init__(self) -> None:
        from kudu_storage.rpc.event_loop import EventLoop

        self._violations: list[str] = []
        real_sleep = time.sleep

        def sleep(seconds: float) -> None:
            if seconds and sys._getframe(1).f_globals["__name__"] != "subprocess":     # It polls for a child's end.
                self._violations.append("sleeps")
            real_sleep(seconds)

        def set_timer(loop: asyncio.AbstractEventLoop, real: Any, *arguments: Any, **options: Any) -> Any:
            self._violations.append("sets a timer of an event loop")
            return real(loop, *arguments, **options)

        time.sleep = sleep
        for kind, name in (asyncio.BaseEventLoop, "call_at"), (EventLoop, "call_at"), (EventLoop, "call_later"):
            setattr(kind, name, functools.partialmethod(set_timer, getattr(kind, name)))
        sys.addaudithook(self._note_sockets)

    def _note_sockets(self, event: str, arguments: tuple[socket.socket, ...]) -> None:
        if event in ("socket.bind", "socket.connect") and arguments[0].family != socket.AF_UNIX:
            self._violations.append("uses the network")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self) -> Generator[None]:
        try:
            yield
            if self._violations:
                pytest.fail(f"this test {self._violations[0]} on the real kernel: mark it real_time", pytrace=False)
        finally:
            self._violations.clear()
