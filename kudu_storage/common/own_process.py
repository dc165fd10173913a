"""A quicker start for processes that are this package's own: the command, and the keeper of a local cluster.

Nothing here has an effect in a program that imports the package, since its interpreter is not ours to tune.
"""
from __future__ import annotations

import atexit
import contextlib
import gc
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

_OUR_MODULES: Final = ("kudu_storage.", "consensus.")
_is_claimed = False


def claim() -> None:
    """Say that the process runs no other program's code. To be called before the bulk of the imports."""
    global _is_claimed
    if _is_claimed:
        return
    _is_claimed = True
    atexit.register(gc.freeze)      # the interpreter would search all objects for cycles several times before it ends
    if sys.version_info < (3, 13):
        _defer_dataclass_methods()


def is_claimed() -> bool:
    return _is_claimed


@contextlib.contextmanager
def importing() -> Iterator[None]:
    """Modules stay for good, so the collector looks at them neither while they load nor later."""
    if not _is_claimed or not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _defer_dataclass_methods() -> None:
    """Python 3.11 and 3.12 run the compiler for each method of each dataclass: a thousand times for a server, which is
    a quarter of its imports, and few of these methods are ever called. Both versions get security fixes only, so their
    private `_create_fn` stays as it is."""
    import dataclasses

    create = vars(dataclasses)["_create_fn"]

    def create_or_defer(name: str, *source: Any, **options: Any) -> Any:
        make = partial(create, name, *source, **options)
        module = (options.get("globals") or {}).get("__name__", "")
        return _DeferredMethod(name, make) if module.startswith(_OUR_MODULES) else make()

    vars(dataclasses)["_create_fn"] = create_or_defer


class _DeferredMethod:
    """When it is first looked up, it puts the compiled method in its own place. Threads may do so side by side."""

    def __init__(self, name: str, make: Callable[[], Any]) -> None:
        self.__name__, self._make = name, make
        self._made: Any = None

    def _method(self) -> Any:
        self._made = self._made or self._make()
        return self._made

    def __get__(self, instance: object, owner: type) -> Any:
        method = self._method()
        for holder in owner.__mro__:
            if vars(holder).get(self.__name__) is self:
                method.__qualname__ = f"{holder.__qualname__}.{self.__name__}"
                setattr(holder, self.__name__, method)
        return method.__get__(instance, owner)

    def __call__(self, instance: object) -> Any:
        """`__repr__` is not looked up: a guard against recursion stands in the class, and calls it."""
        return self._method()(instance)
