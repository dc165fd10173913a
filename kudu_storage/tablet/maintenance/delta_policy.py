"""Chooses minor and major delta compactions, and the ancient UNDO deltas to delete. Pure.

Every read consults each REDO file of a rowset, so a minor compaction merges many small files into one. Once the changes
are large enough relative to the columns that they change, a major compaction folds them into the base data, where they
cost reads nothing.
"""
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

# From so many REDO files on, a rowset needs a minor compaction as urgently as anything can (score 1).
REDO_FILES_MAX: Final = 1000
# Major compaction: bytes of changes for a byte of the columns that they change.
MAJOR_RATIO_MIN: Final = 0.1
# A rowset is rewritten to free disk space when at least this share of its base data can no longer be read.
GARBAGE_SHARE_MIN: Final = 0.2

Kind = Literal["minor", "major"]


@dataclass(frozen=True, slots=True)
class DeltaFileFacts:
    """The statistics of one delta file, from its footer."""

    block_id: int
    file_bytes: int
    min_timestamp: int
    max_timestamp: int
    delete_count: int = 0
    reinsert_count: int = 0
    update_counts: Mapping[int, int] = field(default_factory=dict)      # by column id


class RowSetDeltas(NamedTuple):
    """One rowset's deltas on disk and the columns they change."""

    rowset_id: int
    column_bytes: Mapping[int, int]                 # base data by column id
    redos: tuple[DeltaFileFacts, ...] = ()          # oldest first
    undos: tuple[DeltaFileFacts, ...] = ()
    live_row_count: int | None = None
    memory_max_timestamp: int | None = None         # of the DeltaMemStore; None while it is empty
    row_count: int | None = None                    # live and deleted


class DeltaCompaction(NamedTuple):
    """A chosen delta compaction. In a minor one, `block_ids` are adjacent REDO files.

    In a major one they are all REDO files, and `column_ids` get new base data.
    """

    kind: Kind
    rowset_id: int
    block_ids: tuple[int, ...]
    column_ids: tuple[int, ...]
    score: float
    read_bytes: int
    write_bytes: int


def minor_compaction(rowset: RowSetDeltas) -> DeltaCompaction | None:
    """Choose the newest REDO files, extending back while an older file is no larger than all newer ones together.

    Each change is therefore rewritten only a logarithmic number of times.
    """
    if len(rowset.redos) < 2:
        return None
    first, newer_bytes = len(rowset.redos) - 1, rowset.redos[-1].file_bytes
    while first and rowset.redos[first - 1].file_bytes <= newer_bytes:
        first -= 1
        newer_bytes += rowset.redos[first].file_bytes
    if first == len(rowset.redos) - 1:      # each is larger than all behind it: the last two, or it would never end
        first -= 1
        newer_bytes += rowset.redos[first].file_bytes
    return DeltaCompaction("minor", rowset.rowset_id, tuple(f.block_id for f in rowset.redos[first:]), (),
                           min(1.0, len(rowset.redos) / REDO_FILES_MAX), newer_bytes, newer_bytes)


def major_compaction(rowset: RowSetDeltas) -> DeltaCompaction | None:
    """Choose a major compaction if the REDO files are large enough relative to the columns that they change."""
    if not rowset.redos:
        return None
    columns = sorted({column for file in rowset.redos for column in file.update_counts})
    redo_bytes = sum(file.file_bytes for file in rowset.redos)
    base_bytes = sum(rowset.column_bytes.get(column, 0) for column in columns)
    if not columns or redo_bytes == 0:
        return None
    ratio = redo_bytes / base_bytes if base_bytes else 1.0
    if ratio < MAJOR_RATIO_MIN:
        return None
    # New base data, and an UNDO for each REDO.
    return DeltaCompaction("major", rowset.rowset_id, tuple(f.block_id for f in rowset.redos), tuple(columns),
                           min(1.0, ratio), redo_bytes + base_bytes, redo_bytes + base_bytes)


def worst_deltas(rowsets: Iterable[RowSetDeltas], kind: Kind) -> DeltaCompaction | None:
    """Return the delta compaction with the highest score among the available `rowsets`, or None."""
    choose = minor_compaction if kind == "minor" else major_compaction
    found = [c for c in map(choose, rowsets) if c is not None]
    return max(found, key=lambda c: (c.score, -c.rowset_id), default=None)


def ancient_undos(rowset: RowSetDeltas, history_mark: int) -> Sequence[DeltaFileFacts]:
    """Return the UNDO files that no allowed snapshot can need, because all their deltas precede the history mark."""
    return [file for file in rowset.undos if file.max_timestamp < history_mark]


def is_dead_and_ancient(rowset: RowSetDeltas, history_mark: int) -> bool:
    """Return whether the entire rowset can be dropped, because no row has been live since the history mark.

    One of the REDOs deleted the last row, so it suffices that all of them are ancient. A rowset without REDOs has had
    no row deleted, and is left alone.
    """
    return rowset.live_row_count == 0 and _has_only_ancient_changes(rowset, history_mark)


def garbage_bytes(rowset: RowSetDeltas, history_mark: int, column_ids: Set[int] | None) -> int:
    """Estimate the base data that a rewrite would free. Returns 0 if that is too little to be worth one.

    It counts rows deleted and cells overwritten before the mark, and columns that are not in `column_ids` (None means
    all columns). A rowset without live rows counts as 0, because it is dropped later without being read.
    """
    if not rowset.row_count or not rowset.live_row_count:
        return 0
    if (not rowset.redos and rowset.live_row_count == rowset.row_count
            and (column_ids is None or rowset.column_bytes.keys() <= column_ids)):
        return 0        # as in most rowsets of a large tablet, each of which is examined at every poll
    ancient = [file for file in rowset.redos if file.max_timestamp < history_mark]
    if _has_only_ancient_changes(rowset, history_mark):
        dead_count = rowset.row_count - rowset.live_row_count
    else:
        dead_count = max(0, sum(_ancient_delete_count(file, history_mark) for file in rowset.redos)
                         - sum(file.reinsert_count for file in rowset.redos))
    garbage = 0
    for column, size in rowset.column_bytes.items():
        if column_ids is not None and column not in column_ids:
            garbage += size
        elif dead_count or ancient:
            cell_count = dead_count + sum(file.update_counts.get(column, 0) for file in ancient)
            garbage += min(size, size * cell_count // rowset.row_count)
    return garbage if garbage >= GARBAGE_SHARE_MIN * sum(rowset.column_bytes.values()) else 0


def _ancient_delete_count(file: DeltaFileFacts, history_mark: int) -> int:
    """Estimate how many of the file's deletes are older than the history mark, assuming an even rate.

    While deletes go on, minor compactions keep adding new ones to the old ones' file, so it is never ancient as a
    whole. A wrong guess costs one rewrite, which leaves no change older than the mark and so starts the estimate anew.
    """
    span = file.max_timestamp - file.min_timestamp + 1
    return file.delete_count * min(max(history_mark - file.min_timestamp, 0), span) // span


def _has_only_ancient_changes(rowset: RowSetDeltas, history_mark: int) -> bool:
    """Whether the rowset has REDO deltas, on disk or in memory, and all are older than the history mark."""
    latest = [file.max_timestamp for file in rowset.redos]
    if rowset.memory_max_timestamp is not None:
        latest.append(rowset.memory_max_timestamp)
    return bool(latest) and max(latest) < history_mark
