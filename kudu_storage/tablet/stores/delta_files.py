"""Reads a rowset's delta files only as far as a batch of rows needs, so memory is bounded by the batch, not the file.

- The runs returned for rows [first, end) hold all deltas of those rows, in file order.
- A file is skipped only if its footer's statistics show that none of its deltas can affect the snapshot. Decoded deltas
  are validated against those statistics.
- A read holds few blocks of a file, however long a row's history is. A batch ends before it needs more, and a read of
  one row leaves out the blocks whose changes later ones overwrite.

Threads share a DeltaFile; each scan has its own DeltaWindow. May not touch: blocks, superblocks.
"""
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

lazy from google.protobuf.message import DecodeError

from kudu_storage._native.rows import Snapshot
from kudu_storage._native.stores import CFileReader, ColumnCursor, DeltaMemStore, DeltaRun, DeltaStats, decode_mvarint
from kudu_storage._native.tablet import read_delta_leaf
from kudu_storage.common.limits import DELTA_BLOCKS_HELD_MAX
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, CorruptionError

STATS_KEY = "deltafilestats"
_LIVENESS = -1      # stands beside column ids for what a DELETE or REINSERT sets


class _Effect(NamedTuple):
    """The timestamps of a block's deltas, and the ids of the columns that they set."""

    lowest: int
    highest: int
    column_ids: tuple[int, ...]


class DeltaFile:
    """One delta file of a rowset.

    Args:
        reader: Its column file.
        undo: Whether it holds UNDO deltas.
        row_count: The number of rows in its rowset.

    Raises:
        BadFormat: The file is not a delta file.
    """

    def __init__(self, reader: CFileReader, *, undo: bool, row_count: int) -> None:
        if reader.type.name != "BINARY" or not reader.has_value_index:
            raise BadFormat("the CFile is not a delta file", path=reader.name)
        self.reader = reader
        self.undo = undo
        self.row_count = row_count
        self.stats = _stats_of(reader)
        self._leaf_rows: list[int] | None = None
        self._leaf_effects: dict[int, _Effect] = {}     # of the blocks inside long histories

    @property
    def delta_count(self) -> int:
        return self.reader.num_values

    def matters(self, snapshot: Snapshot, since: Snapshot | None = None) -> bool:
        """Return whether any delta could affect the snapshot, or the difference between the two snapshots."""
        if self.stats is None:
            return True
        if self.undo:
            return self.stats.max_timestamp >= (snapshot if since is None else since).all_before
        return self.stats.min_timestamp < snapshot.all_before

    def may_set(self, column_id: int | None) -> bool:
        """Return whether a delta could set a cell of this column. A REINSERT is taken to set all of them."""
        return self.stats is None or self.stats.reinsert_count > 0 or column_id in self.stats.update_counts

    def runs_between(self, since: Snapshot, snapshot: Snapshot, first: int, end: int) -> Iterator[DeltaRun]:
        """Yield the decoded blocks of rows [first, end), unless no delta is between the two snapshots."""
        if is_between(self.stats, since, snapshot):
            cursor = ColumnCursor(self.reader)
            for leaf in self.leaves_of(first, end):
                yield self.decode(cursor, leaf)

    def leaves_of(self, first: int, end: int) -> range:
        """Return the numbers of the blocks that hold all deltas of rows [first, end)."""
        rows = self.leaf_rows()
        begin = max(bisect_left(rows, first) - 1, 0)        # the block before may end with deltas of `first`
        return range(begin, max(bisect_left(rows, end), begin))

    def batch_end(self, first: int, end: int) -> int:
        """Return where a batch of rows [first, end) must end to need few blocks. It has at least one row."""
        leaves = self.leaves_of(first, end)
        if len(leaves) <= DELTA_BLOCKS_HELD_MAX:
            return end
        return max(first + 1, self.leaf_rows()[leaves[DELTA_BLOCKS_HELD_MAX]])

    def needed_leaves(self, first: int, end: int, before: int, since: int | None = None) -> Sequence[int]:
        """Return the blocks that determine rows [first, end) at the snapshot of all timestamps below `before`.

        For a diff scan, they also hold the first and the last delta from `since` on. Raises as decode().
        """
        leaves = self.leaves_of(first, end)
        if len(leaves) <= DELTA_BLOCKS_HELD_MAX or end - first > 1:
            return leaves
        # The outermost blocks may have other rows too. With the second, the row's first delta is among these.
        needed, setters, changed = {leaves[0], leaves[1], leaves[-1]}, {}, []
        for leaf in leaves[2:-1]:
            lowest, highest, column_ids = self._leaf_effects.get(leaf) or self._load_effect(leaf)
            if lowest < before <= highest:
                needed.add(leaf)
            elif (highest < before) != self.undo:       # all its deltas are applied
                setters.update(dict.fromkeys(column_ids, leaf))
            if since is not None and lowest < before and highest >= since:
                changed.append(leaf)
        return sorted(needed.union(setters.values(), changed[:1], changed[-1:]))

    def _load_effect(self, leaf: int) -> _Effect:
        stats = self.decode(ColumnCursor(self.reader), leaf).stats
        column_ids = (*stats.update_counts, *([_LIVENESS] if stats.delete_count or stats.reinsert_count else []))
        effect = self._leaf_effects[leaf] = _Effect(stats.min_timestamp, stats.max_timestamp, column_ids)
        return effect

    def leaf_rows(self) -> list[int]:
        """The row of the first delta in each block."""
        if self._leaf_rows is None:
            rows = [decode_mvarint(key)[0] for key in self.reader.index_keys()]
            if any(a > b for a, b in pairwise(rows)) or (rows and rows[-1] >= self.row_count):
                raise BadFormat("the index of a delta file lists rows out of order or outside its rowset",
                                path=self.reader.name)
            self._leaf_rows = rows
        return self._leaf_rows

    def decode(self, cursor: ColumnCursor, leaf: int) -> DeltaRun:
        """Decode and validate block number `leaf`, using this thread's cursor of `reader`. Raises CorruptionError,
        DiskError.
        """
        cells = read_delta_leaf(cursor, leaf)
        try:
            run = DeltaRun.decode(cells, undo=self.undo, rows=self.row_count)
        except CorruptionError as error:
            error.path = error.path or self.reader.name
            raise
        stats = self.stats
        if stats is not None and run.count and not (stats.min_timestamp <= run.stats.min_timestamp
                                                    and run.stats.max_timestamp <= stats.max_timestamp):
            raise BadFormat("a delta's timestamp is outside the range recorded in the delta file's footer",
                            path=self.reader.name)
        return run

    def window(self, ahead: dict[int, DeltaRun] | None = None) -> DeltaWindow:
        """Start a scan. It takes blocks out of `ahead`, where another reader may leave those that it has decoded."""
        return DeltaWindow(self, ahead)


class DeltaWindow:
    """A scan's position in one delta file. It keeps the decoded blocks of the current batch. Not thread-safe."""

    def __init__(self, file: DeltaFile, ahead: dict[int, DeltaRun] | None = None) -> None:
        self.file = file
        self._ahead = {} if ahead is None else ahead
        self._cursor = ColumnCursor(file.reader)
        self._runs: dict[int, DeltaRun] = {}

    def runs(self, first: int, end: int) -> list[DeltaRun]:
        """Return the decoded blocks that hold all deltas of rows [first, end). Raises CorruptionError."""
        return self._decoded(self.file.leaves_of(first, end))

    def needed_runs(self, first: int, end: int, snapshot: Snapshot, since: Snapshot | None = None) -> list[DeltaRun]:
        """Like runs(), without those that a read at the snapshot does not need."""
        return self._decoded(self.file.needed_leaves(first, end, snapshot.all_before,
                                                     None if since is None else since.all_before))

    def _decoded(self, wanted: Sequence[int]) -> list[DeltaRun]:
        self._runs = {leaf: self._runs.get(leaf) or self._ahead.pop(leaf, None) or self.file.decode(self._cursor, leaf)
                      for leaf in wanted}
        return list(self._runs.values())


def batch_end(windows: Sequence[DeltaWindow], first: int, end: int) -> int:
    """Return where a batch of rows [first, end) must end to need few blocks of each file."""
    for window in windows:
        end = window.file.batch_end(first, end)
    return end


def is_between(deltas: DeltaStats | DeltaMemStore | None, since: Snapshot, snapshot: Snapshot) -> bool:
    """Return whether `snapshot` may include one of the deltas that `since` lacks. None stands for unknown deltas."""
    if deltas is None:
        return True
    lowest, highest = deltas.min_timestamp, deltas.max_timestamp
    return lowest is not None and highest is not None and lowest < snapshot.all_before and highest >= since.all_before


def _stats_of(reader: CFileReader) -> DeltaStats | None:
    data = reader.metadata.get(STATS_KEY)
    if data is None:
        return None
    message = pb.DeltaStatsPB()
    try:
        message.ParseFromString(data)
        return DeltaStats.from_pb(message)
    except DecodeError as error:
        raise BadFormat(f"delta statistics cannot be parsed: {error}", path=reader.name) from None
