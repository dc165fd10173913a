"""A replica's Raft history (its trail): elections, votes, config changes, starts and stops, one line each in a small
file beside the metadata. Operators read it to reconstruct events, also after a crash.

    2026-12-19T18:39:45.123Z <tab> won the election and became leader of term 4

- Nothing waits for the file or depends on it. Its own threads write and sync it, so it delays no vote or log write. A
  failure to write it is logged once.
- It takes at most twice FILE_BYTES_MAX: a full file replaces the previous one.
- An isolated member repeats its pre-election indefinitely. The repetitions are only counted, so that they do not push
  out the events that led to them.
Each line also goes to the program's log. Runs in the event loop.
"""
import asyncio
import contextlib
import logging
import os
import time
from collections import deque
from concurrent import futures  # Its ThreadPoolExecutor cannot be imported after the main thread has ended.
from typing import Final

from consensus.raft.effects import Role, RoleChanged
from kudu_storage.common.process.forks import PerProcess
from kudu_storage.common.times import utc_text
from kudu_storage.fs.files.presence import read_if_present

_log = logging.getLogger(__name__)
FILE_BYTES_MAX: Final = 128 << 10
LINE_CHARACTERS_MAX: Final = 2000
BEFORE: Final = ".before"


class TrailFile:
    """Appends to one replica's Raft history. `name` identifies the replica in log lines."""

    def __init__(self, path: str, name: str) -> None:
        self.path = path
        self._name = name
        self._lines: list[str] = []
        self._writing: asyncio.Future[None] | None = None
        self._roles: deque[tuple[Role, int, str | None]] = deque(maxlen=2)      # noted last
        self._repeated = 0
        self._failed = False

    # -- events --------------------------------------------------------------------------------------------------------
    def note(self, text: str) -> None:
        """Record an event. Call this from the loop's thread."""
        text = " ".join(text.split())[:LINE_CHARACTERS_MAX]
        _log.info("%s: %s", self._name, text)
        now = utc_text(time.time(), "milliseconds")
        self._lines.append(f"{now}\t{text}\n")
        if self._writing is None:
            self._flush_lines()

    def role(self, change: RoleChanged) -> None:
        """Notes a change of this replica's role, or of the leader."""
        now = (change.role, change.term, change.leader_id)
        if now in self._roles:
            self._repeated += 1
            return
        self._roles.append(now)
        again = f" ({self._repeated} repeated role changes omitted)" if self._repeated else ""
        self._repeated = 0
        self.note(role_text(change) + again)

    async def written(self) -> None:
        """Wait until all recorded events are on disk, or have failed to be written."""
        while self._writing is not None:
            await asyncio.wait([self._writing])

    # -- the file ------------------------------------------------------------------------------------------------------
    def _flush_lines(self) -> None:
        lines, self._lines = self._lines, []
        text = "".join(lines)
        try:
            loop = asyncio.get_running_loop()
            _threads.get().submit(self._write_for, loop, text)
        except RuntimeError:                # the interpreter is exiting and starts no threads, so write here
            with contextlib.suppress(OSError):
                self._write(text)
        else:
            self._writing = loop.create_future()

    def _write_for(self, loop: asyncio.AbstractEventLoop, text: str) -> None:
        """Write in a worker thread, and report back to the loop."""
        failure = None
        try:
            self._write(text)
        except Exception as error:
            failure = error
        with contextlib.suppress(RuntimeError):     # the loop has ended meanwhile
            loop.call_soon_threadsafe(self._ended, failure)

    def _ended(self, failure: Exception | None) -> None:
        done, self._writing = self._writing, None
        if failure is not None and not self._failed:
            self._failed = True
            _log.warning("%s: failed to write the diagnostic Raft event log (trail): %s", self._name, failure)
        if self._lines:
            self._flush_lines()
        if done is not None:
            done.set_result(None)

    def _write(self, text: str) -> None:
        """Append and sync. This bypasses the replica's Disk, where a failure would stop the replica."""
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
        try:
            os.write(descriptor, text.encode("utf-8", "replace"))
            os.fdatasync(descriptor)
            size = os.fstat(descriptor).st_size
        finally:
            os.close(descriptor)
        if size > FILE_BYTES_MAX:
            os.replace(self.path, self.path + BEFORE)


# Trails have their own threads, so that votes do not queue behind them.
_threads = PerProcess(lambda: futures.ThreadPoolExecutor(2, "trails"))


def read_trail(path: str) -> list[tuple[str, str]]:
    """Return (time, event) pairs, oldest first, without a line torn by a crash. Raises DiskError."""
    text = b"".join(read_if_present(name, "the Raft history (trail) file") or b"" for name in (path + BEFORE, path))
    lines = text.decode("utf-8", "replace").split("\n")[:-1]
    return [(when, what) for when, tab, what in (line.partition("\t") for line in lines) if tab]


# -- texts -------------------------------------------------------------------------------------------------------------
def role_text(change: RoleChanged) -> str:
    """Describe a replica's new role for the log."""
    term, leader = change.term, change.leader_id
    if change.role is Role.LEADER:
        return f"won the election and became leader of term {term}"
    if change.role is Role.PRE_CANDIDATE:
        reason = f": no heartbeat from leader {leader}" if leader else ""
        return f"starting a pre-election for term {term + 1}{reason}"
    if change.role is Role.CANDIDATE:
        return f"starting an election as candidate of term {term}"
    return f"{change.role.value} in term {term}, " + (f"the leader is {leader}" if leader else "no leader is known")
