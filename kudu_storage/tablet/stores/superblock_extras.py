"""What this package keeps in a superblock beside Kudu's fields (kudu_storage.SuperblockExtrasPB). Pure.

Kudu skips these fields, and drops them when it rewrites a superblock.
"""
from collections.abc import Iterable
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.tablet.stores.lineage import TERM_STARTS_MAX, TermStart

# No checkpoint is valid below the history mark, but a copy may come back to its target after a longer time.
_OLD_STARTS_KEPT: Final = 16


def extras_of(superblock: pb.TabletSuperBlockPB) -> pb.SuperblockExtrasPB:
    """Parse a superblock as a SuperblockExtrasPB. Each message type keeps the other's fields as unknown fields."""
    return pb.SuperblockExtrasPB.FromString(superblock.SerializePartialToString())


def stored_history_mark(superblock: pb.TabletSuperBlockPB) -> int:
    """Return the hybrid time below which history GC may have dropped versions, or 0 if none is recorded."""
    return extras_of(superblock).history_mark


def stored_term_starts(superblock: pb.TabletSuperBlockPB) -> list[TermStart]:
    return _term_starts(extras_of(superblock))


def store_generation(superblock: pb.TabletSuperBlockPB, log_needed_from: int, *, next_column_id: int,
                     next_rowset_id: int) -> None:
    """Count one more version of the superblock. Its stores lack no change below the index."""
    extras = extras_of(superblock)
    extras.generation += 1
    extras.log_needed_from = log_needed_from
    extras.next_column_id, extras.next_rowset_id = next_column_id, next_rowset_id
    superblock.ParseFromString(extras.SerializeToString())


def store_history(superblock: pb.TabletSuperBlockPB, mark: int, term_starts: Iterable[TermStart]) -> None:
    """Raise the history mark to `mark`, and add term starts. Most of those below the mark are dropped."""
    extras = extras_of(superblock)
    if mark > extras.history_mark:
        extras.history_mark = mark
    by_term = {start.term: start for start in (*term_starts, *_term_starts(extras))}
    starts = sorted(by_term.values())
    old_count = sum(start.timestamp < extras.history_mark for start in starts)
    kept = starts[max(old_count - _OLD_STARTS_KEPT, 0):]
    del extras.term_starts[:]
    for start in kept[-TERM_STARTS_MAX:]:
        extras.term_starts.add(term=start.term, index=start.op_index, timestamp=start.timestamp)
    superblock.ParseFromString(extras.SerializeToString())


def _term_starts(extras: pb.SuperblockExtrasPB) -> list[TermStart]:
    return [TermStart(start.term, start.index, start.timestamp) for start in extras.term_starts]
