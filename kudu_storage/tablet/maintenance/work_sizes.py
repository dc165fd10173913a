"""The sizes of blocks, batches and rowsets that keep a flush or compaction within a number of bytes. Pure.

A rowset's writer holds an open block of each column, a dictionary of each string column, and the start of each file
until that is worth a write. A merge also holds a block and a dictionary of each column of each input. So the sizes
shrink when many columns share little memory, and only then.
"""
from typing import Final, NamedTuple

from kudu_storage.common.limits import BLOCK_BUFFER_BYTES, KIB, MIB
from kudu_storage.schema.schema import Schema

# The sizes for a column that sets no block size. Kudu has 256 KiB for both, but a read of one row must fetch and verify
# a whole block of each column.
_BLOCK_BYTES: Final = 64 * KIB
_DICTIONARY_BYTES: Final = 256 * KIB
_BLOCK_BYTES_MIN: Final = 8 * KIB
_BATCH_BYTES: Final = MIB
_BATCH_ROWS_MIN, _BATCH_ROWS_MAX = 256, 4096
_DECODER_BYTES: Final = 24 * KIB
_INPUT_BYTES_MIN: Final = 2 * MIB
_NO_LIMIT: Final = 1 << 62


class WorkSizes(NamedTuple):
    """The sizes for one tablet. `input_count_max` is the most rowsets that a merge reads; 0 means no limit."""

    block_bytes: int = _BLOCK_BYTES
    dictionary_bytes: int = _DICTIONARY_BYTES
    rowset_bytes_max: int = _NO_LIMIT
    batch_rows: int = _BATCH_ROWS_MAX
    input_count_max: int = 0
    writer_bytes: int = 0       # about what the writer of a rowset holds at most


USUAL_SIZES: Final = WorkSizes()


def work_sizes(schema: Schema, memory_bytes: int) -> WorkSizes:
    """Return sizes with which a writer needs about `memory_bytes` at most, and so do a merge's inputs. 0: no limit."""
    if not memory_bytes:
        return USUAL_SIZES
    column_count, string_count = len(schema), sum(column.type.is_binary for column in schema)
    block_bytes = max(_BLOCK_BYTES_MIN, min(_BLOCK_BYTES, memory_bytes // 8 // column_count))
    dictionary_bytes = max(_BLOCK_BYTES_MIN, min(_DICTIONARY_BYTES, memory_bytes // 8 // max(string_count, 1)))
    buffered_bytes = column_count * BLOCK_BUFFER_BYTES
    rowset_bytes_max = memory_bytes // 2 if buffered_bytes > memory_bytes // 2 else _NO_LIMIT
    open_bytes = column_count * block_bytes + string_count * dictionary_bytes
    input_bytes = max(_INPUT_BYTES_MIN, _BATCH_BYTES + open_bytes + column_count * _DECODER_BYTES)
    row_bytes = sum(column.type.width_bytes or 4 for column in schema)
    return WorkSizes(block_bytes, dictionary_bytes, rowset_bytes_max,
                     max(_BATCH_ROWS_MIN, min(_BATCH_ROWS_MAX, memory_bytes // 16 // row_bytes)),
                     max(2, memory_bytes // input_bytes),
                     min(buffered_bytes, rowset_bytes_max) + 2 * open_bytes)
