"""A weak set that does not swallow KeyboardInterrupt.

weakref.WeakSet removes a member in Python code, where a Ctrl-C is dropped like any exception in a callback. Here the
callback is a method of `set`, which runs no signal handler.
"""
import weakref
from collections.abc import Iterator


class WeakMembers[T]:
    """A thread-safe weak set. Members are hashed by identity."""

    def __init__(self) -> None:
        self._references: set[weakref.ref[T]] = set()

    def add(self, member: T) -> None:
        self._references.add(weakref.ref(member, self._references.discard))

    def discard(self, member: T) -> None:
        self._references.discard(weakref.ref(member))

    def __iter__(self) -> Iterator[T]:
        """Iterate over the members that are alive now. Others may be added or removed meanwhile."""
        return iter([member for reference in self._references.copy() if (member := reference()) is not None])
