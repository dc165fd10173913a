"""Private directories for large temporary files. Each new one removes those that killed processes have left."""
import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kudu_storage._native.base import LockFile
from kudu_storage.common.process.temporary_files import temporary_root

_PREFIX: Final = "kudu-storage.scratch."
_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


@contextlib.contextmanager
def scratch_directory(parent: str | os.PathLike[str] | None = None) -> Iterator[Path]:
    """Yield an empty directory in `parent`, which defaults to TMPDIR or else /var/tmp. Raises OSError."""
    if parent is None:
        parent = temporary_root()
    prefix = f"{_PREFIX}{os.uname().nodename}."     # On NFS, a directory's lock does not exclude other machines.
    for left in Path(parent).glob(f"{prefix}{'?' * 8}"):
        with contextlib.suppress(OSError), LockFile(str(left), _FLAGS) as lock:
            if os.fstat(lock.fd).st_uid == os.geteuid() and os.listdir(left):       # An empty one may be brand new.
                fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(left)
    path = os.path.abspath(tempfile.mkdtemp(prefix=prefix, dir=parent))
    with LockFile(path, _FLAGS) as lock:
        try:
            with contextlib.suppress(OSError):      # Without locks, no other process removes it either.
                fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield Path(path)
        finally:
            shutil.rmtree(path, ignore_errors=True)
