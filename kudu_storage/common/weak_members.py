"""Objects that belong to a set for as long as they live.

weakref.WeakSet forgets a member in Python code, where a Ctrl-C is dropped like any exception of a callback. Here the
callback is a method of `set`, which runs no handler of a signal.
"""
from __future__ import annotations

import weakref
from collections.abc import Iterator
from typing import Generic, TypeVar

_T = TypeVar("_T")


class WeakMembers(Generic[_T]):
    """Threads may share it. Members are hashed by identity."""

    def __init__(self) -> None:
        self._references: set[weakref.ref[_T]] = set()

    def add(self, member: _T) -> None:
        self._references.add(weakref.ref(member, self._references.discard))

    def discard(self, member: _T) -> None:
        self._references.discard(weakref.ref(member))

    def __iter__(self) -> Iterator[_T]:
        """Those that live now; others may come and go meanwhile."""
        return iter([member for reference in self._references.copy() if (member := reference()) is not None])
