"""Which errors report a shortage of disk space, file descriptors or memory. Pure."""
import errno
from typing import Final

from kudu_storage.errors import NoSpace

_ERROR_NUMBERS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS})


def is_shortage(error: BaseException | None) -> bool:
    """Whether the error, or one of its causes, is a shortage. A shortage can pass, and says nothing about the files."""
    seen: set[int] = set()      # A chain of causes may be circular.
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, (NoSpace, MemoryError)) or getattr(error, "errno", None) in _ERROR_NUMBERS:
            return True
        error = error.__cause__
    return False
