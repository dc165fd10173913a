"""A log that is long enough for its replay to map memory ahead and to take the checksum on several threads."""
import os
from pathlib import Path

import pytest
from support.tablet.scanned_table import write

from kudu_storage import Tablet, client
from kudu_storage._native.rows import checksum
from kudu_storage.replay import replay

ROWS = 31_000


@pytest.mark.slow
@pytest.mark.parametrize("key_type", ["int32", "string"])
def test_a_threaded_checksum_counts_each_row_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
                                                  key_type: str) -> None:
    builder = client.schema_builder()
    builder.add_column("id", key_type, nullable=False).primary_key()
    builder.add_column("text", client.binary)
    text, key_of = bytes(range(256)) * 2, str if key_type == "string" else int
    rows = [(key_of(row * 7919 % ROWS - 20_000), text[row % 7:row % 512]) for row in range(ROWS)]
    with Tablet.create(tmp_path / "fs", builder.build(), durability="os", maintenance="manual") as tablet:
        for first in range(0, ROWS, 1000):
            write(tablet, "insert", rows[first:first + 1000])
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})
    done = replay(tmp_path / "fs")
    assert len(done.tablet._rows.cutting_keys(3)) == 2
    blocks = list(done.tablet.scan())
    assert [row for block in blocks for row in block.to_tuples()] == sorted(rows)
    assert (done.report.rows, done.report.checksum) == (ROWS, sum(map(checksum, blocks)) % 2**64)
