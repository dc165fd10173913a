from collections.abc import Callable
from typing import TypeVar, final

_T = TypeVar("_T")

@final
class Uninterrupted:
    def __enter__(self) -> None: ...
    def __exit__(self, kind: object = None, error: object = None, trace: object = None) -> None: ...

@final
class Interruptible:
    def __enter__(self) -> None: ...
    def __exit__(self, kind: object = None, error: object = None, trace: object = None) -> None: ...
    def check(self) -> None: ...

def finalizer(method: Callable[[_T], None]) -> Callable[[_T], None]: ...

uninterrupted: Uninterrupted
interruptible: Interruptible
