"""A key rotation leaves the stores alone that lie within its directory, and have keys of their own."""
import pytest

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key

OLD, NEW = bytes(range(32)), bytes(range(1, 33))
SCHEMA = schema_of({"id": "int64 key"})


@pytest.mark.parametrize(("log_path", "table_path"), [("data/outbox", "snapshots"), ("snapshots", "data/table")])
def test_nested_stores_still_open_after_a_rotation(tmp_path, log_path, table_path):
    for path in tmp_path, tmp_path / table_path:
        with Tablet.create(path, SCHEMA, key=OLD) as table:
            table.insert((1,))
            table.flush()
    with Log.open(tmp_path / log_path, create=True, key=OLD) as log:
        log.append(b"paid").wait()
    rotate_key(server_roots(tmp_path), ClusterKey(OLD), ClusterKey(NEW))
    with Log.open(tmp_path / log_path, key=OLD) as log:
        assert bytes(log.get(1).payload) == b"paid"
    for path, key in (tmp_path, NEW), (tmp_path / table_path, OLD):
        with Tablet.open(path, key=key) as table:
            assert table.get(1) == (1,)


def test_a_nested_archive_is_unchanged(tmp_path):
    Tablet.create(tmp_path, SCHEMA, key=OLD).close()
    with Log.open(tmp_path / "outbox", create=True, key=OLD, archive=tmp_path / "snapshots") as log:
        log.append(b"paid").wait()
    (segment,) = tmp_path.glob("snapshots/*/wal-*")
    before = segment.read_bytes()
    rotate_key(server_roots(tmp_path), ClusterKey(OLD), ClusterKey(NEW))
    assert segment.read_bytes() == before
