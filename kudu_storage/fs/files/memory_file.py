"""Anonymous in-memory files."""
import os
from typing import Final
lazy import ctypes

from kudu_storage.errors import Unsupported

_MFD_CLOEXEC: Final = 1


def create_memory_file(label: str) -> int:
    """Create an empty in-memory file and return its descriptor, which the caller closes. Raises OSError, Unsupported.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(label)
    # conda's Python is built for old C libraries, and lacks the function also where the machine has it.
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise Unsupported("the C library cannot create an in-memory file (memfd_create)", advice="glibc 2.27 or newer")
    fd: int = create(os.fsencode(label), _MFD_CLOEXEC)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return fd
