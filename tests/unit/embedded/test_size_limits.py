"""The limits on new rows are options of one process, and no file records them."""
import shutil

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.backends.log_sink import WalSink
from kudu_storage.errors import RowInvalid

SCHEMA = schema_of({"key": "string key", "version": "int64"})


@pytest.mark.parametrize("version_column", [None, "version"])
def test_a_rejected_key_stays_rejected_after_a_crash(tmp_path, monkeypatch, version_column):
    queued, commit, sync = [], WalSink.commit, WalSink.sync

    def write_and_sync(sink):
        while queued:
            commit(sink, queued.pop(0))
        sync(sink)

    with Tablet.create(tmp_path / "live", SCHEMA, version_column=version_column) as table, \
            monkeypatch.context() as patch:
        patch.setattr(WalSink, "commit", lambda _, message: queued.append(message))
        patch.setattr(WalSink, "sync", write_and_sync)
        with pytest.raises(RowInvalid):
            table.upsert(("k" * 20_000, 1))
        shutil.copytree(tmp_path / "live", tmp_path / "crashed", ignore=shutil.ignore_patterns("*.kudutmp*"))
    with Tablet.open(tmp_path / "crashed") as table:
        assert table.count() == 0


def test_a_scan_resumes_after_a_long_key(tmp_path):
    with Tablet.create(tmp_path, SCHEMA, max_key_size="30KiB") as table:
        table.insert_many([("a" * 20_000, 1), ("b", 2)])
        (page := table.scan(limit=1).ordered()).read_all_tuples()
        assert table.scan().resume(page.position).read_all_tuples() == [("b", 2)]
