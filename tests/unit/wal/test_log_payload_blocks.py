"""payload_blocks() returns what payloads() does, in blocks of a bounded size."""
import itertools
import pickle
import random
import struct

import pyarrow
import pytest

from kudu_storage import Log
from kudu_storage.errors import NotYetWritten


@pytest.mark.parametrize("sizes", [(0,), (0, 1, 300), (10, 70_000)], ids=str)
def test_the_blocks_hold_each_payload_once_under_its_index(sizes, tmp_path):
    draw = random.Random(1)
    payloads = [draw.randbytes(draw.choice(sizes)) for _ in range(20 if max(sizes) > 1000 else 20_000)]
    with Log.open(tmp_path, create=True, durability="os", segment_size="256KiB") as log:
        for first in range(0, len(payloads), 7):
            log.append_many(payloads[first:first + 7]).wait()
        blocks = list(log.payload_blocks(3))
        assert [block.first_index for block in blocks] == list(itertools.accumulate(map(len, blocks[:-1]), initial=3))
        assert len(blocks) > 1 and all(block.offsets[-2] + 8 * len(block) < 64 << 10 for block in blocks)
        column = pyarrow.chunked_array(
            pyarrow.Array.from_buffers(pyarrow.large_binary(), len(block),
                                       [None, pyarrow.py_buffer(block.offsets), pyarrow.py_buffer(block.data)])
            for block in pickle.loads(pickle.dumps(blocks)))
        column.validate(full=True)
        assert column.to_pylist() == payloads[2:]


def test_blocks_take_the_range_of_read(tmp_path):
    with Log.open(tmp_path, create=True, durability="os") as log:
        assert list(log.payload_blocks()) == []
        log.append_many([struct.pack("<q", number) for number in range(5)]).wait()
        [block] = log.payload_blocks(2, max_bytes=16)
        assert list(struct.iter_unpack("<q", block.data)) == [(1,), (2,)]
        with pytest.raises(NotYetWritten):
            log.payload_blocks(7)
