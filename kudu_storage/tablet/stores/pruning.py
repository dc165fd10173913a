"""Leads a scan of one rowset past the rows that its predicates cannot match, as zone maps and deltas show.

- Rows are passed over only after their deltas were examined.
- Deltas are examined a window of rows ahead of the scan, so a scan that ends early does not read them all. Only those
  are read that could bring an excluded zone back.
- The scan gets the blocks of deltas that were decoded for the window, as many as delta_files.py lets a read hold.

Not thread-safe. Calls block on the disk. May not touch: blocks, superblocks.
"""
from collections.abc import Mapping, Sequence

from kudu_storage._native.rows import Snapshot
from kudu_storage._native.stores import ColumnCursor, DeltaMemStore, DeltaRun
from kudu_storage._native.tablet import CandidateRows
from kudu_storage.common.limits import DELTA_BLOCKS_HELD_MAX
from kudu_storage.tablet.stores.delta_files import DeltaFile

# The rows of a zone in new files. This is a bitshuffle chunk of 8-byte values, the least that is decompressed at once.
ZONE_ROWS = 1024
WINDOW_ROWS = 1 << 17


class RowPruner:
    """Finds the batches of a scan that may have a matching row.

    Args:
        candidates: What the base data allows.
        mutable: The ids of the tested columns outside the key, by their positions in the scan's layout.
        files, stores: The rowset's deltas.

    Attributes:
        decoded: The blocks of deltas that were decoded for the window, by their file and their number.
    """

    def __init__(self, candidates: CandidateRows, snapshot: Snapshot, mutable: Mapping[int, int | None],
                 files: Sequence[DeltaFile], stores: Sequence[DeltaMemStore]) -> None:
        self.candidates = candidates
        self._snapshot = snapshot
        self._stores = [store for store in stores if mutable and store.change_count]
        self._changed = set(mutable if self._stores else ())
        self._files: dict[DeltaFile, set[int]] = {}     # with the numbers of their blocks that were examined
        for file in files:
            if file.matters(snapshot) and (columns := [c for c in mutable if file.may_set(mutable[c])]):
                self._files[file] = set()
                self._changed.update(columns)
        self._examined = range(0)
        self.decoded: dict[DeltaFile, dict[int, DeltaRun]] = {file: {} for file in self._files}

    def next_batch(self, first: int, end: int, rows_max: int) -> tuple[int, int]:
        """Return the next range to read in [first, end). If it is empty, the scan continues at its end.

        Raises CorruptionError, DiskError.
        """
        if self._changed:
            if first not in self._examined:
                self._examine(first, min(end, first + WINDOW_ROWS))
            end = min(end, self._examined.stop)
        return self.candidates.next_batch(first, end, rows_max)

    def _examine(self, first: int, end: int) -> None:
        for file in self._files:
            end = file.batch_end(first, end)
        for file in self._files:
            self._examine_file(file, *self.candidates.doubtful(first, end, self._changed))
        for store in self._stores:
            self.candidates.add_memory(store, self._snapshot, *self.candidates.doubtful(first, end, self._changed))
        self._examined = range(first, end)

    def _examine_file(self, file: DeltaFile, first: int, end: int) -> None:
        examined, decoded = self._files[file], self.decoded[file]
        decoded.clear()
        for leaf in file.leaves_of(first, end) if first < end else ():
            if leaf not in examined:
                run = file.decode(ColumnCursor(file.reader), leaf)
                self.candidates.add_run(run, self._snapshot)
                examined.add(leaf)
                if len(decoded) < DELTA_BLOCKS_HELD_MAX:
                    decoded[leaf] = run
