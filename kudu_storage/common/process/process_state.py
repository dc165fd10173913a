"""The state of another process, as /proc shows it."""
from pathlib import Path
from typing import Final

# For how long an event loop waits for another process.
STOPPED_S: Final = 0.25     # A profiler or a tracer stops a process for less.
SILENT_S: Final = 30.0      # A process in a paused container does not show as stopped.


def stat_fields(pid: int) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) that follow the process's name, or none if they cannot be read."""
    try:        # The kernel cuts that name after 15 bytes, also within a character.
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def is_stopped(pid: int) -> bool:
    return stat_fields(pid)[:1] in ([b"T"], [b"t"])
