"""The state of another process, as /proc shows it."""
from __future__ import annotations

from pathlib import Path


def stat_fields(pid: int) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) that follow the process's name, or none if they cannot be read."""
    try:        # The kernel cuts that name after 15 bytes, also within a character.
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def is_stopped(pid: int) -> bool:
    return stat_fields(pid)[:1] in ([b"T"], [b"t"])
