"""The layout of a shared log's lock file. It means nothing once no process has the log open, and is never synced.

    0          the page (_native/wal/page.pxd)
    1536       the cells
    2048       a record for each process (`PARTICIPANT_BYTES`)
    526336     the settings (settings.py)

Locks on the file's first bytes guard the log (`Lock`). A process shows that it is alive by a lock on the byte of the
directory that has its record's number, which also tells of processes whose lock file has been removed. Locks far
beyond the file's end show the retention policies (policy_locks.py).
"""
import enum
from typing import Final

from kudu_storage._native.wal import PAGE_BYTES
from kudu_storage.wal.lock_space import FIRST_SEQUENCE_OFFSET, PARTICIPANT_BYTES, PARTICIPANTS_OFFSET

# Two releases can share a log if they have the same number. Raise it when the page, a cell or the settings change.
FORMAT: Final = int.from_bytes(b"kudutl03", "little")


class Lock(enum.IntEnum):
    """Each is the byte of the lock file with its number."""

    TAIL = 0            # to write segments
    JOINING = 1         # to become a participant
    RETENTION = 2       # to remove segments, or to create, reset or drop a consumer
    POSITIONS = 3       # Commits of consumers share it, and a truncation excludes them.
    ARCHIVE = 4         # for as long as a process is the one that archives
    PRESENCE = 5        # All participants share it.
    ARCHIVERS = 6       # The participants that can archive share it, until they begin to leave.


class Cell(enum.IntEnum):
    """The offsets of 64-bit numbers that any process can read and write atomically."""

    FORMAT = PAGE_BYTES
    PARTICIPANT_COUNT = FORMAT + 8           # of the records that have been used
    FIRST_SEQUENCE = FIRST_SEQUENCE_OFFSET      # Log GC has removed the segments below it, or is about to.
    ANCHOR_FLOOR = FORMAT + 24
    LOWEST_ANCHOR = FORMAT + 32         # the lowest index anchored so far, or 0 (wal/short_runs.py)
    ARCHIVED = FORMAT + 40              # a segment's number, and the history to which it belongs
    TIMELINE = FORMAT + 48
    ARCHIVED_AT_US = FORMAT + 56
    DIRECTORY = FORMAT + 64             # its inode, because a copy made of hard links has the same lock file
    ADMITTED = FORMAT + 72              # whether the directory may write under its archive's name
    HOLDERS = FORMAT + 80               # for each lock, the id of the process that took it last


class Field(enum.IntEnum):
    """The offsets within a process's record. All but the last are cells."""

    ID = 0                  # random
    PID = 8
    ANCHOR_COUNT = 16
    ANCHOR_INDEX = 24       # of its lowest anchor, or 0 if it has none
    ANCHOR_SINCE_US = 32
    ANCHOR_OWNER = 40       # UTF-8, padded with zeros


def field_of(participant_number: int, field: Field) -> int:
    return PARTICIPANTS_OFFSET + participant_number * PARTICIPANT_BYTES + field
