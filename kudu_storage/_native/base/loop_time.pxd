"""An event loop's time() without its Python frame. Header only."""
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec


cdef inline object own_time(loop):
    """For loop_time(): None if the loop reads the system's clock, as asyncio's and a server's do; else its method."""
    time = loop.time
    return None if getattr(time, "__qualname__", None) in ("BaseEventLoop.time", "LoopBase.time") else time


cdef inline double loop_time(time) except? -1:
    cdef timespec now
    if time is not None:
        return time()
    clock_gettime(CLOCK_MONOTONIC, &now)
    return now.tv_sec + now.tv_nsec / 1e9
