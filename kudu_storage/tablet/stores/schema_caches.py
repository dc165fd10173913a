"""The caches of what scans derive from a schema, such as projections, readers and plans.

All tablets of a process share them, so that their size does not grow with the number of tablets. They are emptied
when a schema goes out of use, because its entries would otherwise stay until as many others had displaced them. That
is rare, and the next scan of each kind makes its entry again.
"""
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from kudu_storage.common.process.weak_members import WeakMembers

_caches: WeakMembers[Any] = WeakMembers()


def schema_cache[T](entry_count_max: int) -> Callable[[Callable[..., T]], Callable[..., T]]:
    """Like `functools.lru_cache`, for a function whose arguments or results belong to one version of a schema."""
    def decorate(function: Callable[..., T]) -> Callable[..., T]:
        _caches.add(cached := lru_cache(entry_count_max)(function))
        return cached

    return decorate


def clear_schema_caches() -> None:
    """Call it when a tablet was altered, or has left its server. Any thread may call it."""
    for cached in _caches:
        cached.cache_clear()
