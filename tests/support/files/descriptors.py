"""A shortage of file descriptors in the test's own process."""
import gc
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def spare_descriptors(count: int) -> Iterator[None]:
    """Within the block, the process can open only `count` more files, and half of its limit is in use."""
    gc.collect()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(count, *map(int, os.listdir("/proc/self/fd")))
    fillers = [os.open(os.devnull, os.O_RDONLY)]
    try:
        while fillers[-1] < highest:
            fillers.append(os.dup(fillers[0]))
        # With a limit of three, not even a descriptor that another thread closes meanwhile is free.
        resource.setrlimit(resource.RLIMIT_NOFILE, (fillers[-1] + 1 + count if count else 3, limits[1]))
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for fd in fillers:
            os.close(fd)


def open_files(directory: str | os.PathLike[str]) -> list[str]:
    """Return the files below a directory that this process has open, once for each descriptor."""
    targets = (os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd"))
    return sorted(target for target in targets if target.startswith(os.path.realpath(directory) + os.sep))
