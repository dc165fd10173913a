"""A repository restores the tables that were created or deleted after its last backup."""
from support.commands import succeeds
from support.files.backups import rows_in
from support.sharing import people_schema

from kudu_storage import Tablet, archive


def write(tmp_path, table_name, key):
    """Archive a row in a segment of its own. Returns the tablet's id and a time after the write."""
    with Tablet.open(tmp_path / "shop", create=people_schema(), table_name=table_name, archive=tmp_path / "safe",
                     maintenance="manual") as tablet:
        tablet.insert((key, table_name))
        return tablet.tablet_id, tablet.now()


def test_expiry_keeps_all_segments_of_a_table_that_is_in_no_backup(tmp_path):
    write(tmp_path, "orders", 1)
    archive.backup(tmp_path / "shop", tmp_path / "safe")
    for key in 1, 2:
        write(tmp_path, "items", key)
    archive.expire(tmp_path / "safe", keep=1)
    archive.restore(tmp_path / "safe", "shop", tmp_path / "out", surviving=False)
    assert rows_in(tmp_path / "out", table_name="items") == [(1, "items"), (2, "items")]


def test_a_restore_of_a_time_before_a_table_was_deleted_has_that_table(tmp_path):
    write(tmp_path, "orders", 1)
    write(tmp_path, "items", 1)
    archive.backup(tmp_path / "shop", tmp_path / "safe")
    tablet_id, at = write(tmp_path, "items", 2)
    write(tmp_path, "orders", 2)
    succeeds("local_replica", "delete", tablet_id, "--fs_wal_dir", str(tmp_path / "shop"), "--clean_unsafe")
    archive.restore(tmp_path / "safe", "shop", tmp_path / "out", at=at, surviving=False, allow_short_log=True)
    assert rows_in(tmp_path / "out", table_name="items") == [(1, "items"), (2, "items")]
