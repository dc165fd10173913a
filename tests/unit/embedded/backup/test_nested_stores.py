"""A backup's directory is replaced as a whole, so it must hold no other store."""
import pytest

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import InvalidArgument


def test_a_backup_does_not_replace_a_store_in_its_data_directory(tmp_path):
    with Tablet.create(tmp_path / "shop", schema_of({"id": "int64 key"})) as table, \
            Log.open(tmp_path / "outbox", create=True) as log:
        table.backup(tmp_path / "copy")
        log.backup(tmp_path / "copy/data/outbox")
        with pytest.raises(InvalidArgument, match="also holds 'data/outbox'"):
            table.backup(tmp_path / "copy")
    Log.open(tmp_path / "copy/data/outbox", read_only=True).close()
