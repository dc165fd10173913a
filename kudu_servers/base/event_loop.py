"""The event loop of a server's process: asyncio's own, whose iterations and timers are native (loop_base.pyx)."""
import asyncio
import selectors

from kudu_storage.rpc.core._native import LoopBase


class ServerLoop(LoopBase, asyncio.SelectorEventLoop):
    """An event loop that batches the work of each iteration. It makes none of the checks of asyncio's debug mode."""

    def __init__(self) -> None:
        selector = selectors.EpollSelector()
        LoopBase.__init__(self, selector)
        asyncio.SelectorEventLoop.__init__(self, selector)

    def close(self) -> None:
        super().close()
        self._cancel_timers()
