"""Tuples and dicts are written without a WriteOperation, with the results and errors of any other record."""
import collections
import itertools

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage._native.rows import UNSET
from kudu_storage.errors import InvalidArgument, KuduStorageError, RowErrors
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table import row_lists

SCHEMA = schema_of({"a": "int32 key", "b": "string key", "n": "int8", "x": "double"})
RECORDS = [(1, "b", 2, 0.5), (2, "b"), (3,), (), (4, "b", 1, 0.5, 5), (5, UNSET, 1, 0.5), (6, "b", UNSET, 0.5),
           (7, "b", 128, 0.5), (8, None, 1, 0.5), (1, "b", 3, 0.5), {"x": 1.5, "b": "b", "a": 9}, {"a": 10}, {},
           {"a": 11, "b": "b", "unknown": 1}, {0: 12, "b": "b"}, {"a": 13, "b": "b", "x": float("nan")},
           {"a": 14, "b": UNSET}, {"a": 15, "b": "b", "n": "text"}, {"a": 1, "b": "b", "n": None}]


@pytest.fixture
def tablets(tmp_path):
    with Tablet.create(tmp_path / "a", SCHEMA, durability="os") as one, \
            Tablet.create(tmp_path / "b", SCHEMA, durability="os") as other:
        yield one, other


def not_plain(record):
    return collections.OrderedDict(record) if type(record) is dict else list(record)


def outcome(write, argument):
    try:
        return write(argument)
    except KuduStorageError as error:
        return type(error), str(error), getattr(error, "__notes__", None)


@pytest.mark.parametrize("verb", ["insert", "upsert", "update", "delete"])
def test_a_plain_row_has_the_outcome_of_another_record_with_its_values(tablets, verb):
    plain, other = tablets
    for record in RECORDS:
        for tablet in tablets:
            tablet.upsert((1, "b"))
        assert outcome(getattr(plain, verb), record) == outcome(getattr(other, verb), not_plain(record))
        assert outcome(getattr(plain, f"{verb}_many"), [(0, "b"), record]) == \
            outcome(getattr(other, f"{verb}_many"), [[0, "b"], not_plain(record)])
        assert repr(plain.to_rows()) == repr(other.to_rows())


@pytest.mark.parametrize("limit", [("_REQUEST_ROWS_MAX", 3), ("_REQUEST_BYTES_MAX", 70)])
def test_plain_rows_keep_to_the_limits_of_a_request(tablets, monkeypatch, limit):
    tablet, _ = tablets
    monkeypatch.setattr(row_lists, *limit)
    tablet.insert((4, "b"))
    first = tablet.log.last.index
    with pytest.raises(RowErrors) as caught:
        tablet.insert_many([(key, "b") for key in range(10)])
    assert [error.key for error in caught.value.errors] == [{"a": 4, "b": "b"}]
    assert (tablet.log.last.index - first, tablet.count()) == (4, 10)


def long_list():
    """Runs of plain rows that are longer than one step of the encoding, between other records."""
    return [[key, "b"] if key % 1000 == 999 else (key, "b") for key in range(3000)]


@pytest.mark.parametrize("given_as", [list, iter])
def test_each_row_of_a_long_list_is_written_once(tablets, given_as):
    tablet, _ = tablets
    assert tablet.insert_many(given_as(long_list())) == 3000
    assert tablet.delete_many(given_as(long_list()[1:-1])) == 2998
    assert sorted(row["a"] for row in tablet.to_rows()) == [0, 2999]


@pytest.mark.parametrize("given_as", [list, iter])
@pytest.mark.parametrize("wrong", [(-1, "b", 128), (-1,), UNSET])
@pytest.mark.parametrize("index", [0, 1, 1000, 2500, 3000])
def test_an_error_names_the_index_of_its_row(tablets, given_as, wrong, index):
    tablet, _ = tablets
    records = long_list()
    records.insert(index, wrong)
    with pytest.raises(KuduStorageError, match=f"the row at index {index}\\. No row was written"):
        tablet.insert_many(given_as(records))
    assert tablet.count() == 0


def test_an_event_loop_gets_its_turns_while_plain_rows_are_encoded(tablets):
    rows = row_lists.RowList(tablets[0], RowOp.INSERT, [(key, "b" * 1000) for key in range(1000)])
    sizes = [0, *(rows.requests[0].batch.size_bytes for _ in rows.encoding())]
    assert max(after - before for before, after in itertools.pairwise(sizes)) < 20_000


def test_the_rows_of_an_iterator_are_matched_with_the_columns_of_their_moment(tablets):
    def rows():
        yield from [(1, "b", 1), (2, "b", 2)]
        tablet.new_table_alterer().drop_column("n").drop_column("x").alter()
        yield 3, "b", 3

    tablet, _ = tablets
    with pytest.raises(InvalidArgument, match="3 values for 2 columns"):
        tablet.insert_many(rows())
