"""Opens a replica's flushed rowsets for bootstrap, and determines how far back their history goes."""
from collections.abc import Iterable, Sequence
from typing import Final

from kudu_storage._native.stores import BlockCache
from kudu_storage._native.wal import NamedStores
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.common.limits import MIB
from kudu_storage.errors import CorruptionError, DiskError, KuduStorageError, NoSuchBlock
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.files.migration import has_unrecorded_history_age
from kudu_storage.fs.superblock import Superblock
from kudu_storage.tablet.stores.history import (
    HISTORY_SECONDS_DEFAULT,
    HistoryAge,
    KeptHistory,
    mark_by_age,
    mark_by_files,
)
from kudu_storage.tablet.stores.superblock_extras import stored_history_mark
from kudu_storage.wal.report import Problem
lazy from kudu_storage.tablet.stores.disk_rowset import DiskRowSet

# Enough for key lookups of the log's rows; each block of a column is read once anyway.
_CACHE_BYTES: Final = 64 * MIB
# The errors of reading flushed rows whose files are corrupt or missing. store_problem() describes them.
UNREADABLE: Final = (CorruptionError, DiskError, NoSuchBlock)


def open_rowsets(superblock: Superblock, blocks: BlockManager, cache: BlockCache | None = None) -> list[DiskRowSet]:
    """Open the rowsets in the superblock's order. Raises as DiskRowSet.open."""
    cache = cache or BlockCache(_CACHE_BYTES)
    return [DiskRowSet.open(message, blocks, superblock.schema, cache=cache) for message in superblock.message.rowsets]


def store_problem(error: KuduStorageError) -> Problem:
    """Return the problem for a flushed store's error. It names the file, because a store has many."""
    place = f"{error.path}: " if error.path else ""
    return Problem(error.kind, None, error.offset, f"{place}{error.detail}",
                   error.advice or "no rows are shown; copy the tablet from another replica")


def newest_flushed(rowsets: Iterable[DiskRowSet]) -> int:
    """Return the highest timestamp in the rowsets' delta files, or 0 if they have none."""
    return max((rowset.max_timestamp or 0 for rowset in rowsets), default=0)


def is_flushed(superblock: Superblock) -> bool:
    """Return whether anything was ever flushed."""
    return superblock.last_durable_mrs_id >= 0 or bool(superblock.rowsets)


def named_stores(superblock: Superblock | None) -> NamedStores:
    """Return the object that decides which of the stores in a log's COMMITs are flushed."""
    if superblock is None:
        return NamedStores()
    closed = [txn_id for txn_id, state in superblock.message.txn_metadata.items()
              if state.aborted or state.flushed_committed_mrs]
    return NamedStores(superblock.last_durable_mrs_id, [(r.id, r.last_durable_dms_id) for r in superblock.rowsets],
                       closed)


def age_of_history(superblock: Superblock, given: int | None) -> HistoryAge:
    """Return the history age. As on a server, the table's own setting takes precedence over `given`, the server's."""
    message = superblock.message
    if message.extra_config.HasField("history_max_age_sec"):
        return HistoryAge(int(message.extra_config.history_max_age_sec), "table")
    if has_unrecorded_history_age(message):
        return HistoryAge(HISTORY_SECONDS_DEFAULT, "table")
    return HistoryAge() if given is None else HistoryAge(given, "given")


def history_of(superblock: Superblock, rowsets: Sequence[DiskRowSet], newest: int, *, age: HistoryAge,
               until_micros: int, highest_rowset_id: int = -1) -> KeptHistory:
    """Return how far back a stopped replica's rows can be read, as proved by its history age or its files.

    Args:
        newest: The timestamp of its newest operation.
        until_micros: The last time at which its server could have dropped history.
        highest_rowset_id: The highest rowset id in its log.
    """
    if not is_flushed(superblock):
        return KeptHistory(0, age)
    flushed = newest_flushed(rowsets)
    newest = max(newest, flushed)
    mark = mark_by_files(rowsets, newest, highest_rowset_id=highest_rowset_id)
    if age.seconds is not None:
        # The clock may have gone back; it had come to what was flushed.
        mark = min(mark, mark_by_age(age.seconds, max(until_micros, to_micros(flushed))))
    return KeptHistory(mark, age).at_least(min(stored_history_mark(superblock.message), newest + 1))
