"""The chunks of arenas: they are counted, recycled on request, and otherwise returned to the kernel."""
import gc
import struct

import pytest
from support.tablet.delta_rows import SCHEMA
from support.tablet.memrows import MemRows

from kudu_storage._native.base import arena_growth_bytes, drop_spare_chunks, recycle_chunks, spare_chunk_bytes
from kudu_storage.common.limits import MIB
from kudu_storage.schema.row_codec import RowOp


def filled():
    """Rows in three chunks."""
    rows = MemRows(SCHEMA)
    for key in range(100):
        rows.write(key + 1, (RowOp.INSERT, {0: struct.pack("<i", key), 1: None, 2: bytes(50_000), 3: bytes(2)}))
    return rows


@pytest.mark.slow
def test_freed_chunks_are_kept_only_on_request_and_then_reused():
    def change():
        gc.collect()
        return (arena_growth_bytes() - before) // MIB, spare_chunk_bytes() // MIB

    gc.collect()
    drop_spare_chunks()
    before = arena_growth_bytes()
    filled()
    assert change() == (0, 0)
    recycle_chunks(6 * MIB)
    try:
        rows = [filled(), filled()]
        assert change() == (12, 0)
        rows.clear()
        assert change() == (0, 6)
        rows.append(filled())
        assert change() == (6, 2)       # a first chunk is always a fresh one
        drop_spare_chunks(1)
        assert change() == (6, 0)
    finally:
        recycle_chunks(0)
        drop_spare_chunks()
