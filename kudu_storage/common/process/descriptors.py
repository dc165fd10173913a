"""Whether the process is running out of file descriptors."""
import contextlib
import os
import resource

from kudu_storage.common.disk_errors import disk_error


def is_scarce(fd: int) -> bool:
    """Whether three quarters of the limit were in use when this descriptor, the lowest free one, was opened.

    Caches and waits can do without one then, and leave the rest to the work that cannot.
    """
    return fd >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 3 // 4


def require_descriptors(count: int, action: str, directory: str) -> None:
    """Raise DiskError unless so many files can be opened now."""
    with contextlib.ExitStack() as opened:
        try:
            for _ in range(count):
                opened.callback(os.close, os.open(directory, os.O_RDONLY | os.O_CLOEXEC))
        except OSError as cause:
            raise disk_error(f"cannot {action}", cause, directory) from cause


def allow_descriptors(count: float = float("inf")) -> int:
    """Raise the soft limit of open files to the hard one if it is below `count`, and return the soft limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < count and soft != hard:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
