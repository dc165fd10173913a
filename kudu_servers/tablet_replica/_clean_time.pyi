from asyncio import Future
from collections.abc import Callable

class CleanTimeBase:
    """Advances the clean time. A subclass provides _wake(), which is called when `time` advances while readers wait."""

    time: int
    _waiting: dict[Future[bool], Callable[[], bool]]     # and whether each is due

    def __init__(self, time: int) -> None: ...
