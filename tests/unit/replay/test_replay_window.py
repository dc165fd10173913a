"""Operations that wait for their COMMIT from chunk to chunk: what is kept of them, and what is read again."""
import random
from pathlib import Path

import pytest
from support.wal.crafted_log import KEY_AND_TEXT, CraftedLog, client_of, int64

from kudu_storage._native.rows import Projection, RowLayout
from kudu_storage._native.stores import MemRowSet
from kudu_storage._native.tablet import CLIENT_SCHEMA, DONE, RELOAD, Replayer
from kudu_storage._native.wal import NamedStores
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.wal.reader import open_segment


def late_commits(seed: int) -> CraftedLog:
    """100 inserts, whose COMMITs come late and in any order; the last ten have none. Some are replaced first."""
    rng = random.Random(seed)
    log, waiting = CraftedLog(), []
    while log.next_index <= 100:
        if log.next_index == 50:
            for _ in range(3):
                log.write([(RowOp.INSERT, {0: int64(-1), 1: b"replaced"})])
            log.term, log.next_index = 2, 50
        waiting.append(log.write([(RowOp.INSERT, {0: int64(log.next_index), 1: b"x" * rng.randrange(200)})]))
        while len(waiting) > 10 or (log.next_index == 50 and waiting):
            log.commit(waiting.pop(rng.randrange(len(waiting))), 1)
    return log


@pytest.mark.parametrize("bytes_max", [0, 900, 1 << 20])
@pytest.mark.parametrize("seed", range(5))
def test_operations_wait_across_chunks_within_the_bytes_allowed(seed: int, bytes_max: int, tmp_path: Path) -> None:
    rows, layout = MemRowSet(), RowLayout(KEY_AND_TEXT)
    rows.add_layout(layout)
    replayer = Replayer(rows, layout, NamedStores(-1), pending_bytes_max=bytes_max)
    read_again = 0
    with open_segment(late_commits(seed).save(tmp_path) / "wal-000000001") as segment:
        for chunk in segment.scan(1):
            event = replayer.feed(chunk, 0)
            while event != DONE:
                if event == RELOAD:
                    read_again += 1
                    replayer.reload(segment.batch_at(replayer.event_place[1]))
                else:
                    assert event == CLIENT_SCHEMA
                    replayer.add_projection(Projection(client_of(KEY_AND_TEXT), layout))
                event = replayer.resume()
            replayer.window.check()
    assert replayer.counts["replaced"] == 3
    assert replayer.counts["ops_applied"] == replayer.counts["rows_inserted"] == 100 - replayer.window.pending_count
    without_commit = [index for _, index, _, committed, _, _ in replayer.window.places() if not committed]
    assert len(without_commit) == 10
    assert (read_again > 0) == (bytes_max < 1 << 20)
