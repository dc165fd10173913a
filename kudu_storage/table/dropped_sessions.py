"""Counts the operations of manual sessions that were dropped without a flush, so that their loss is reported.

Such a session writes nothing: an exception may have left its batch unfinished, and the collector may come after newer
writes. Closing its owner, which is a tablet or a client, raises for its operations. Otherwise the exit fails.
"""
import weakref
from collections import Counter

from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.process_end import at_process_end, fail_exit

_counts: Counter[weakref.ref[object]] = Counter()
after_fork_in_child(_counts.clear)


def note_dropped(owner: object, count: int) -> None:
    if count:
        _counts[weakref.ref(owner)] += count


def take_dropped(owner: object) -> int:
    """Return the number of the owner's dropped operations, which the caller has to report."""
    return _counts.pop(weakref.ref(owner), 0)


def _fail_if_unreported() -> None:
    if _counts:
        fail_exit()


at_process_end(end=_fail_if_unreported)
