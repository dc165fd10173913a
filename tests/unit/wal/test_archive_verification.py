"""The archiver copies no corrupt segment."""
import os

import pytest

from kudu_storage import Log
from kudu_storage.errors import CorruptionError, DiskError

ID = "ab" * 16
FAULTS = {
    "a zeroed sector": lambda data: data[:1024] + bytes(512) + data[1536:],
    "a zeroed end": lambda data: data[:-512] + bytes(512),
    "a cut": lambda data: data[:5000],
    "another number": lambda data: data.replace(ID.encode() + b"\x30\x02", ID.encode() + b"\x30\x06"),
    "another tablet": lambda data: data.replace(ID.encode(), b"c" * 32),
}


@pytest.mark.parametrize(("fault", "key"), [*((fault, None) for fault in FAULTS), ("a cut", b"k" * 32)])
def test_archiving_stops_at_a_corrupt_segment_until_it_is_restored(tmp_path, fault, key):
    archive, segment = tmp_path / "archive", tmp_path / "log/wal-000000002"
    archive.mkdir()
    (archive / ID).touch()      # Nothing can be archived yet.
    with Log.open(tmp_path / "log", create=True, tablet_id=ID, segment_size="16KiB", archive=archive, key=key) as log:
        for _ in range(4):
            log.append(os.urandom(9000)).wait()
        with pytest.raises(DiskError):
            log.flush_archive()
        assert log.stats()["archive"]["pending_bytes"]
        intact = segment.read_bytes()
        segment.write_bytes(FAULTS[fault](intact))
        (archive / ID).unlink()
        with pytest.raises(CorruptionError, match=r"wal-000000002.*cannot be archived"):
            log.flush_archive()
        assert "cannot be archived" in log.stats()["archive"]["last_error"]
        assert [path.name for path in archive.glob("*/wal-*")] == ["wal-000000001"]
        assert log.stats()["archive"]["last_archived_segment"] == 1
        segment.write_bytes(intact)
        log.flush_archive()
    assert (archive / ID / segment.name).read_bytes() == intact
