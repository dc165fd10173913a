"""Checks that a function which promises durability has synced its changes when it returns.

A power cut shows a missing sync only if it comes before another sync hides it. The disk's journal shows it every time.
"""
import contextlib
import functools
import os
import threading
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from kudu_storage.fs.blocks.container import Container
from kudu_storage.tablet.replica.replicated import store
from kudu_storage.tablet.replica.replicated.log_retention import KeptLog
from kudu_storage.wal import log_recovery
from kudu_storage.wal.log_gc import Collector
from sim.cluster.disk_journal import Change, Entry, UnsyncedChanges
from sim.cluster.invariants import checking
from sim.cluster.kernel import kernel

_REMOVALS = (Change.REMOVED, Change.REMOVED_DIRECTORY)
_FOOTER_BYTES_MAX = 30


class _Promise(NamedTuple):
    """The function's own changes on one disk are durable, except those of the kinds that `may_return`.

    Attributes:
        path: Returns a path on that disk, given the function's first argument.
        covers: A pattern of files in that directory, whose earlier changes by anyone are durable too.
    """

    owner: Any
    function: str
    path: Callable[[Any], str | Path]
    covers: str | None = None
    may_return: Collection[int] = ()


_PROMISES = (
    _Promise(log_recovery, "_settle", str, covers="wal-*", may_return=_REMOVALS),
    _Promise(store, "prepare_log_directory", lambda files: files.wal_dir, may_return=_REMOVALS),
    _Promise(KeptLog, "sync_log", lambda kept: kept.log.path, covers="wal-*", may_return=tuple(Change)),
    _Promise(Collector, "_remove", lambda collector: collector.reading.path),
    *(_Promise(Container, name, lambda container: container.path)
      for name in ("create_files", "compact", "cut_records")),
)
_disks: dict[int, UnsyncedChanges] = {}
_reading = threading.Lock()


def install() -> None:
    for promise in _PROMISES:
        setattr(promise.owner, promise.function, _checked(promise, getattr(promise.owner, promise.function)))


def _checked(promise: _Promise, function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def checked(first: Any, *arguments: Any) -> Any:
        path = Path(promise.path(first))
        # The files are listed first, because another thread may sync and rename a new segment at any time.
        inodes = _inodes(path.glob(promise.covers)) if promise.covers else ()
        before = _unsynced(path)
        result = function(first, *arguments)
        left, thread = _unsynced(path), kernel.journal_thread()
        if promise.covers:      # A file that was removed needs no sync.
            kept = _inodes(path.glob("*"))
            left = {entry for entry in left if entry.change != Change.CHANGED or entry.inode in kept}
        own = [entry for entry in left - before if entry.thread == thread and entry.change not in promise.may_return]
        earlier = [entry for entry in left & before
                   if entry.change == Change.CHANGED and entry.inode in inodes and not _cuts_off_zeros(entry)
                   and not _closes_segment_for_archive(first, entry)]
        with checking():
            assert not own and not earlier, f"{function.__qualname__} leaves changes unsynced: {(own + earlier)[:3]}"
        return result

    return checked


def _cuts_off_zeros(entry: Entry) -> bool:
    """An idle log gives back its preallocated space without a sync, because nothing is lost if the zeros return."""
    return entry.offset + entry.size == entry.old_file_size and not entry.payload


def _closes_segment_for_archive(owner: object, entry: Entry) -> bool:
    """The archive's timeout may write a footer at any moment. Nobody waits for that sync, and no entry needs it."""
    return isinstance(owner, KeptLog) and owner.log._backend.archive is not None and entry.size <= _FOOTER_BYTES_MAX


def _unsynced(path: Path) -> set[Entry]:
    if (disk := kernel.disk_at(os.fsencode(path))) < 0:
        return set()
    with _reading:
        return _disks.setdefault(disk, UnsyncedChanges(disk)).update().all()


def _inodes(paths: Iterable[Path]) -> set[int]:
    with contextlib.suppress(OSError):      # The disk is failing, or the process has no descriptor left.
        return {path.stat().st_ino for path in paths}
    return set()
