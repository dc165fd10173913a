"""Where large temporary files go."""
import contextlib
import os
import stat
import tempfile
from typing import Final

_ON_DISK: Final = "/var/tmp"        # /tmp is often in memory.


def temporary_root() -> str:
    """Return TMPDIR, or else /var/tmp. Raises OSError."""
    return os.environ.get("TMPDIR") or (_ON_DISK if os.access(_ON_DISK, os.W_OK) else tempfile.gettempdir())


def private_path() -> str | None:
    """Return an unused path in a directory that only this user can enter, or None if there can be no such directory.

    It is for a library that makes and removes its own temporary directory, but leaves that open to all users.
    """
    with contextlib.suppress(OSError):
        os.makedirs(parent := os.path.join(temporary_root(), f"kudu-storage.{os.geteuid()}"), 0o700, exist_ok=True)
        if (found := os.lstat(parent)).st_uid == os.geteuid() and not found.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            return os.path.join(os.path.abspath(parent), os.urandom(8).hex())
    return None
