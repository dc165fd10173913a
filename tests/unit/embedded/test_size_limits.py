"""The limits on new rows are options of one process, and no file records them."""
import itertools

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage._native.rows import RowBatch
from kudu_storage.errors import RowErrors, RowInvalid
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.tablet.backends.log_sink import WalSink

SCHEMA = schema_of({"key": "string key", "version": "int64"})
BLOBS = schema_of({"id": "int64 key", "a": "binary", "b": "binary"})


@pytest.mark.parametrize("version_column", [None, "version"])
def test_a_rejected_key_stays_rejected_without_its_commit(tmp_path, monkeypatch, version_column):
    with monkeypatch.context() as patch, Tablet.create(tmp_path, SCHEMA, version_column=version_column,
                                                       max_key_size=20_000) as table:
        patch.setattr(WalSink, "commit", lambda *_: None)
        with pytest.raises(RowErrors, match=r"2 row .* upsert of .* max_key_size"):
            table.upsert_many([("a" * 20_001, 1), ("b" * 20_000, 2), ("c" * 60_000, 3), ("d", 4)])
    with Tablet.open(tmp_path) as table:
        table.flush()
        assert table.scan(columns="version").read_all_tuples() == [(2,), (4,)]


def test_a_cell_that_the_owner_has_rejected_stays_rejected_without_its_commit(tmp_path, monkeypatch):
    with monkeypatch.context() as patch, Tablet.create(tmp_path, BLOBS, shared=True, max_cell_size=10), \
            Tablet.open(tmp_path, shared=True) as guest:
        patch.setattr(WalSink, "commit", lambda *_: None)
        guest.insert((1, b"a"))
        with pytest.raises(RowInvalid, match="max_cell_size"):
            guest.update((1, None, bytes(11)))
    with Tablet.open(tmp_path) as table:
        assert table.get(1) == (1, b"a", None)


def test_a_batch_measures_keys_as_they_are_encoded():
    schema = schema_of({"a": "binary key", "b": "int8 key", "c": "binary key", "d": "binary"})
    for first, last in itertools.product([b"", b"a\0b", bytes(99)], repeat=2):
        batch, size_bytes = RowBatch(schema), len(encode_key(schema, [first, b"\1", last]))
        for op, rest in ((RowOp.DELETE, ()), (RowOp.UPSERT, (None,)), (RowOp.INSERT, (b"x",))):
            batch.add(op, (first, 1, last, *rest))
        assert batch.unfit_rows(1000, size_bytes) == []
        assert batch.unfit_rows(1000, size_bytes - 1) == [1, 2]
        assert batch.unfit_rows(1000, 1000, 3) == [0, 1]


@pytest.mark.slow
def test_the_history_of_a_row_may_exceed_the_largest_cell(tmp_path):
    large = bytes(33 << 20)
    with Tablet.create(tmp_path, BLOBS, max_cell_size="64MiB", maintenance="manual") as table:
        table.insert((1, large))
        table.update({"id": 1, "b": large})
        before = table.now()
        table.update((1, b"", b""))
        table.flush()
        assert list(map(len, table.get(1, at=before)[1:])) == [len(large)] * 2


def test_an_error_shows_only_the_ends_of_a_long_key(tmp_path):
    with Tablet.create(tmp_path, SCHEMA) as table, pytest.raises(RowInvalid, match=r"'ak+\.{3}k+z'") as raised:
        table.insert((key := "a" + "k" * 20_000 + "z", 1))
    assert len(str(raised.value)) < 600 and raised.value.key == {"key": key}


def test_a_scan_resumes_after_a_long_key(tmp_path):
    with Tablet.create(tmp_path, SCHEMA, max_key_size="30KiB") as table:
        table.insert_many([("a" * 20_000, 1), ("b", 2)])
        (page := table.scan(limit=1).ordered()).read_all_tuples()
        assert table.scan().resume(page.position).read_all_tuples() == [("b", 2)]
