"""The names in an archive of log segments. Pure.

    ARCHIVE/<tablet id>/wal-000000001       a copy of a closed segment
    ARCHIVE/<tablet id>/keys/<digest>       an instance file with a wrapped server key, for an encrypted log
    ARCHIVE/<tablet id>/latest              the name and the writer of the last segment (latest.py)
    ARCHIVE/<tablet id>/origin              the log's host, path and table (log_origin.py)
    ARCHIVE/<tablet id>/consumers           the positions of the log's consumers, if it has had any
    ARCHIVE/<tablet id>/expired             the name of the first segment that has not expired, if any has
    ARCHIVE/<tablet id>/deleted             when the tablet was deleted, if it was (deletion.py)
    ARCHIVE/<tablet id>.2/                  the second timeline, with the same layout

A timeline holds one history of a log. Names that begin with a dot are unfinished copies.
"""
import hashlib
import re
from typing import Final

from kudu_storage.fs.files.key_providers import WrappedKey

CONSUMERS: Final = "consumers"
DELETED: Final = "deleted"
EXPIRED: Final = "expired"
UNFINISHED: Final = ".kudutmp"
_TIMELINE: Final = re.compile(r"([\w-]{1,200})(?:\.([2-9]|[1-9]\d{1,8}))?", re.ASCII)


def timeline_name(tablet_id: str, number: int) -> str:
    """Return the name of a timeline's directory. Timelines are numbered from 1."""
    return tablet_id if number == 1 else f"{tablet_id}.{number}"


def parse_timeline(name: str) -> tuple[str, int] | None:
    """Return the tablet id and the number of a timeline's directory, or None for any other name."""
    found = _TIMELINE.fullmatch(name)
    return None if found is None else (found[1], int(found[2] or 1))


def tablet_id_of(timeline: str) -> str:
    return timeline.partition(".")[0]


def key_name(key: WrappedKey) -> str:
    """Return the name of a key's file in the directory `keys`."""
    return hashlib.sha256(f"{key.material.hex()}:{key.iv.hex()}:{key.version}".encode()).hexdigest()


def temporary_name(name: str, content_mark: bytes) -> str:
    """Return the name under which a file is written. A retry replaces what a crash left, and another writer does not.
    """
    return f"{UNFINISHED}.{name}.{hashlib.sha256(content_mark).hexdigest()[:16]}"
