"""Builds the error for a path that holds no log, with the nearby logs that may have been meant. Read-only."""
import os
from collections.abc import Iterator
from itertools import islice
from typing import Final

from kudu_storage.errors import NotFound
from kudu_storage.fs.files import kinds
from kudu_storage.wal.reader import is_segment_name

# An embedded log has it from its first opening on; a log without an entry has nothing else.
LOCK_NAME: Final = kinds.LOCK.name
# Logs lie at most so far below a server's root or an application's directory, and a search from / must end soon.
_DEPTH_MAX: Final = 4
_DIRECTORIES_MAX: Final = 2000
_NAMED_MAX: Final = 3


def is_log(folder: str | os.PathLike[str]) -> bool:
    """Return whether the directory holds a log, even an empty one. Raises OSError."""
    return _holds_log(os.listdir(folder))


def has_segments(directory: str | os.PathLike[str] | None) -> bool:
    """Raises OSError."""
    return directory is not None and any(map(is_segment_name, os.listdir(directory)))


def no_log(path: str | os.PathLike[str], advice: str = "") -> NotFound:
    """Return the error for a path without a log, with any further `advice`."""
    name = os.path.abspath(path)
    above = name
    while not os.path.isdir(above):
        above = os.path.dirname(above)
    logs = list(islice(_logs_below(above), _NAMED_MAX + 1))
    if logs:
        places = ", ".join(logs[:_NAMED_MAX]) + (", or another one below it" if len(logs) > _NAMED_MAX else "")
    else:
        places = "" if advice else "the directory that holds the files wal-000000001 and so on"
    advice = "; or ".join(filter(None, (places, advice)))
    return NotFound(f"there is no log here: {_what_is_there(name, above)}", path=name, advice=advice)


def _what_is_there(path: str, above: str) -> str:
    if not os.path.lexists(path):
        return f"this path does not exist ({above} does)"
    if not os.path.isdir(path):
        return "the path is a file that is not a log segment"
    try:
        names = sorted(os.listdir(path))
    except OSError as error:
        return f"the directory cannot be read ({error.strerror})"
    if not names:
        return "the directory is empty"
    shown = ", ".join(names[:_NAMED_MAX])
    return f"the directory holds {shown}" + (f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else "")


def _logs_below(directory: str) -> Iterator[str]:
    """Yield the log directories below a directory, breadth first."""
    level, seen = [directory], 0
    for _ in range(_DEPTH_MAX + 1):
        below: list[str] = []
        for place in level:
            seen += 1
            if seen > _DIRECTORIES_MAX:
                return
            try:
                with os.scandir(place) as entries:
                    found = sorted((entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries)
            except OSError:
                continue
            if _holds_log([name for name, _ in found]):
                yield place
            else:
                below += (os.path.join(place, name) for name, is_directory in found if is_directory)
        level = below


def _holds_log(names: list[str]) -> bool:
    return any(name == LOCK_NAME or is_segment_name(name) for name in names)
