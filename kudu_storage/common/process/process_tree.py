"""Ends a child process together with the processes that it has started. Reads /proc, and blocks.

A process group would be simpler, but outside the foreground group, ssh and sudo cannot ask for a password.
"""
import os
import signal
import subprocess
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage.common.process.process_state import stat_fields

_POLL_S: Final = 0.05


class _Process(NamedTuple):
    pid: int
    started_at: int     # tells it from a later process with the same pid


def end_process_tree(child: subprocess.Popen[bytes], grace_s: float) -> None:
    """Send SIGTERM to a running child and its descendants, and SIGKILL to those that are left after `grace_s`.

    Daemons, which have a session of their own, and the processes of other users are left running.
    """
    if child.poll() is not None:
        return
    deadline = time.monotonic() + grace_s
    tree = _with_descendants(one for one in _parents() if one.pid == child.pid)
    try:
        _send(tree, signal.SIGTERM)
        while (tree := _with_descendants(tree)) and time.monotonic() < deadline:
            time.sleep(_POLL_S)
    finally:
        _send(tree, signal.SIGKILL)
        with suppress(PermissionError):
            child.kill()        # It is not in the tree if it has left the session, or if /proc is missing.


def _send(processes: Iterable[_Process], number: signal.Signals) -> None:
    for process in processes:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(process.pid, number)


def _with_descendants(roots: Iterable[_Process]) -> list[_Process]:
    """Return those that still run. Parents come first, so that no shell outlives a step and begins the next one."""
    parents = _parents()
    tree = [one for one in roots if one in parents]
    for member in tree:
        tree += [one for one, parent in parents.items() if parent == member.pid and one not in tree]
    return tree


def _parents() -> dict[_Process, int]:
    """Return the parent's pid for each running process of this process's session."""
    parents, own_session = {}, os.getsid(0)
    for folder in Path("/proc").glob("[0-9]*"):
        if fields := stat_fields(int(folder.name)):
            state, parent, _, session = fields[:4]
            if state != b"Z" and int(session) == own_session:
                parents[_Process(int(folder.name), started_at=int(fields[19]))] = int(parent)
    return parents
