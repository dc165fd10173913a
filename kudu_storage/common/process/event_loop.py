"""The event loop that runs in the current thread. Asking for it does not import asyncio."""
import sys
lazy from asyncio import AbstractEventLoop

from kudu_storage.errors import Unsupported


def current_loop() -> AbstractEventLoop | None:
    """Return the event loop that is running in this thread, if there is one."""
    find = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)       # Another thread may be importing it.
    return None if find is None else find()


def running_loop() -> AbstractEventLoop:
    """Like `current_loop()`, but raise Unsupported, which is a RuntimeError, if there is none."""
    if (loop := current_loop()) is None:
        raise Unsupported("this call needs a running event loop of asyncio, and does not support trio",
                          intact="it had no effect",
                          advice="under trio, `await log.append()`, or a blocking method in trio.to_thread.run_sync()")
    return loop
