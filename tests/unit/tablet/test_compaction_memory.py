"""A merge takes memory for a few batches, however much data it rewrites."""
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from support.allocated import IS_REPORTED, allocated_bytes

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage.fs.blocks import BlockTransaction, open_block_manager
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.maintenance.compaction import MergeInput, RowSetCompaction, RowSetFiles

MIB = 1 << 20
CELL_BYTES = 4000
ROWSETS = 3
# About 1 MiB of each input, decoded and as stored; 4 MiB of rows to write, encoded and not; 1 MiB a file written.
BATCHES_BYTES_MAX = 24 * MIB


@dataclass
class WeighingBlock:
    """A block that notes at each write how much memory is in use."""

    block: Any
    weigh: Callable[[], None]

    @property
    def id(self) -> int:
        return int(self.block.id)

    def append(self, data: Any) -> None:
        self.weigh()
        self.block.append(data)

    def finish(self) -> None:
        self.block.finish()


@dataclass
class WeighingTransaction:
    transaction: BlockTransaction
    peak_bytes: int = field(default=0, init=False)
    writes: int = field(default=0, init=False)

    def create_block(self) -> WeighingBlock:
        return WeighingBlock(self.transaction.create_block(), self._weigh)

    def _weigh(self) -> None:
        self.writes += 1
        self.peak_bytes = max(self.peak_bytes, allocated_bytes())


def overlapping_rowsets(directory: Path, rows: int) -> Superblock:
    """So many rows in each of them, keys by turns."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("text", kudu.string).compression("none")
    with Tablet.create(directory, builder.build(), durability="os", maintenance="manual") as tablet:
        for first in range(ROWSETS):
            session = tablet.new_session()
            for key in range(first, rows * ROWSETS, ROWSETS):
                session.apply(tablet.new_insert({"id": key, "text": f"{key:0{CELL_BYTES}}"}))
            session.flush()
            tablet.maintenance.flush_memory()
        tablet_id = tablet.tablet_id
    return read_superblock(directory / "tablet-meta" / tablet_id)


def extra_bytes(directory: Path, rows: int) -> int:
    """The most that merging them took at a time."""
    if not IS_REPORTED:
        pytest.skip("counting what is allocated takes mallinfo2(), of glibc 2.33")
    superblock = overlapping_rowsets(directory, rows)
    blocks = open_block_manager([directory])
    try:
        before = allocated_bytes()
        inputs = [MergeInput(RowSetFiles(blocks, rowset)) for rowset in superblock.message.rowsets]
        assert len(inputs) == ROWSETS
        merge = RowSetCompaction(inputs, RowLayout(superblock.schema), Snapshot((1 << 64) - 1))
        with blocks.transaction() as transaction:
            weighing = WeighingTransaction(transaction)
            written = merge.write(weighing, iter(range(1000, 2000)).__next__)  # type: ignore[arg-type]
            transaction.commit()
        assert sum(rowset.row_count for rowset in written) == rows * ROWSETS
        assert weighing.writes > rows * ROWSETS * CELL_BYTES // (2 * MIB)       # it was looked at all the way
        return weighing.peak_bytes - before
    finally:
        blocks.close()


@pytest.mark.slow
def test_a_merge_takes_memory_for_a_few_batches(tmp_path: Path) -> None:
    rows = 6000
    extra = extra_bytes(tmp_path / "t", rows)
    data = rows * ROWSETS * CELL_BYTES
    print(f"{extra / MIB:.1f} MiB for {data / MIB:.1f}")
    assert data // 2 > BATCHES_BYTES_MAX            # else it would say nothing
    assert extra <= BATCHES_BYTES_MAX
