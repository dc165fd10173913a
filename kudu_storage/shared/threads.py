"""The threads of this package. Under gevent they are greenlets. A program does not wait for them when it exits."""
from __future__ import annotations

import _thread
from collections.abc import Callable

_idents: set[int] = set()


def start_thread(function: Callable[[], object]) -> None:
    """Unlike threading.Thread.start(), this does not wait, so the caller may hold a lock. Raises RuntimeError."""
    _thread.start_new_thread(_run, (function,))


def is_background_thread() -> bool:
    """Return whether start_thread() started the current thread. A finalizer must not wait for the owner in one."""
    return _thread.get_ident() in _idents


def _run(function: Callable[[], object]) -> None:
    _idents.add(_thread.get_ident())
    try:
        function()
    finally:
        _idents.discard(_thread.get_ident())
