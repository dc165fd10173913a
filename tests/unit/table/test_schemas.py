"""Schemas in one expression."""
import pyarrow
import pytest

from kudu_storage import schema_builder, schema_of
from kudu_storage.errors import InvalidArgument

ARROW = pyarrow.schema([("name", pyarrow.string()), ("id", pyarrow.int64())])


@pytest.mark.parametrize(("columns", "key"), [
    ({"id": "int64 key", "name": "string"}, None), ({"name": "STRING", "id": "int64  key"}, None),
    ({"name": "string", "id": "int64"}, "id"), (ARROW, "id"), (ARROW.empty_table(), ["id"])])
def test_each_form_gives_the_schema_of_the_builder(columns, key):
    builder = schema_builder()
    builder.add_column("id", "int64", primary_key=True)
    builder.add_column("name", "string")
    assert schema_of(columns, key) == builder.build()


def test_a_timestamp_is_kudus_unixtime_micros():
    assert schema_of({"at": "timestamp key"}) == schema_of({"at": "unixtime_micros key"})


@pytest.mark.parametrize(("columns", "key", "cause"), [
    ({"id": "int64"}, None, "needs a primary key"), (ARROW, None, "needs a primary key"),
    ({"id": "int64 key"}, "id", "given twice"), ({"id": "int64"}, "other", "not defined"),
    (ARROW, "other", "no column"), ({"id": "long key"}, None, "unknown type"), ({"id": int}, None, "not a type"),
    (["id"], "id", "must be a dict")])
def test_a_mistake_is_named(columns, key, cause):
    with pytest.raises(InvalidArgument, match=cause):
        schema_of(columns, key)
