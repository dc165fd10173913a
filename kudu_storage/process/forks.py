"""What a forked child has to forget, also if a host program such as uWSGI forks without running Python's fork hooks."""
from __future__ import annotations

import _thread
import os
from collections.abc import Callable

_hooks: list[Callable[[], None]] = []
_pid = os.getpid()
_noticing = _thread.RLock()


def after_fork_in_child(hook: Callable[[], None]) -> None:
    """Call `hook` in each forked child: at the fork, or else at the child's first notice_fork()."""
    _hooks.append(hook)


def notice_fork() -> None:
    """Run the hooks if this process was forked without them."""
    if _pid != os.getpid():
        with _noticing:
            if _pid != os.getpid():
                _run_hooks()


def _run_hooks() -> None:
    global _pid
    for hook in _hooks:
        hook()
    _pid = os.getpid()


os.register_at_fork(after_in_child=_run_hooks)
