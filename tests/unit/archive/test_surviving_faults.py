"""A restore from a surviving directory that has a fault of its own."""
import os
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet, archive, schema_of
from kudu_storage.errors import CorruptionError


def test_a_corrupt_unarchived_segment_points_to_all_that_is_archived():
    with Log.open("shop", create=True, archive="safe") as log:
        log.append(b"backed up").wait()
        archive.backup("shop", "safe")
        log.append(b"archived").wait()
        log.flush_archive()
        log.append(os.urandom(4000)).wait()
        with max(Path("shop").glob("wal-*")).open("r+b") as segment:
            intact = os.pread(segment.fileno(), 16, 1000)
            os.pwrite(segment.fileno(), bytes(16), 1000)
            with pytest.raises(CorruptionError, match="--repository-only"):
                archive.restore("safe", "shop", "out")
            assert archive.restore("safe", "shop", "out", surviving=False).results[0].count == 2
            os.pwrite(segment.fileno(), intact, 1000)


def test_an_unreadable_position_blocks_no_restore():
    with Log.open("shop", create=True, archive="safe") as log:
        log.append(b"paid").wait()
        archive.backup("shop", "safe")
    os.mkdir("shop/.kudu-storage.consumer.mail")
    archive.restore("safe", "shop", "out")
    with Log.open("out") as log:
        assert log.consumers()["mail"].position == 1


def test_a_table_that_has_lost_all_its_segments_gives_a_warning():
    for name in "kept", "lost":
        with Tablet.open("shop", create=schema_of({"id": "int64 key"}), table_name=name, archive="safe") as table:
            tablet_id = table.tablet_id
    archive.backup("shop", "safe")
    for segment in Path("shop/wals", tablet_id).glob("wal-*"):
        segment.unlink()
    (warning,) = archive.restore("safe", "shop", "out").warnings
    assert f"has lost the log of tablet {tablet_id}" in warning
