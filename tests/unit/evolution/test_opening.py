"""`evolve` beside the other arguments of Tablet.open(), and the other ways to check a class."""
from __future__ import annotations

import dataclasses
import datetime
import pickle
from typing import Annotated

import pytest

from kudu_storage import FormerName, Tablet, schema_of
from kudu_storage.errors import InvalidArgument

COLUMNS = {"id": "int64 key", "n": "int32"}
LONG_AGO = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Contact:
    id: int
    phone: str


@pytest.mark.parametrize("shared", [False, True])
def test_the_ttl_may_name_a_column_that_the_same_start_adds(tmp_path, shared):
    Tablet.open(tmp_path, create=schema_of(COLUMNS)).close()
    newer = schema_of({**COLUMNS, "seen": "timestamp"})
    with Tablet.open(tmp_path, create=newer, evolve=True, shared=shared, ttl=("seen", 60)) as table:
        table.insert_many([(1, 1, LONG_AGO), (2, 2, None)])
        table.expire_rows()
        assert table.to_rows() == [(2, 2, None)]


@pytest.mark.parametrize(("columns", "options"), [
    ({"n": "string"}, {}), ({"n": "string"}, {"ttl": ("seen", 60)}), ({}, {"ttl": ("n", 60)}),
    ({}, {"version_column": "n"}), ({}, {"read_only": True})])
def test_a_refused_start_alters_and_expires_nothing_and_holds_no_lock(tmp_path, columns, options):
    first = COLUMNS | {"seen": "timestamp"}
    with Tablet.open(tmp_path, create=schema_of(first)) as table:
        table.insert((1, 1, LONG_AGO))
    with pytest.raises(InvalidArgument):
        Tablet.open(tmp_path, create=schema_of(first | columns | {"more": "bool"}), evolve=True, **options)
    with Tablet.open(tmp_path) as table:
        assert table.schema.equals(schema_of(first)) and table.count() == 1


@pytest.mark.parametrize(("evolve", "text"), [(False, '{"code":"1"}'), (True, '{"code":"1","zip":"1"}')])
def test_only_a_table_that_evolves_stores_nested_fields_under_their_former_names(tmp_path, evolve, text):
    address = dataclasses.make_dataclass("Address", [("code", Annotated[str, FormerName("zip")])])
    shop = dataclasses.make_dataclass("Shop", [("id", int), ("address", address)])
    with Tablet.open(tmp_path, create=schema_of(shop, "id"), evolve=evolve) as table:
        table.insert(shop(1, address("1")))
        assert table.get(1) == (1, text)


def test_evolve_needs_a_schema(tmp_path):
    with pytest.raises(InvalidArgument, match="evolve has no effect without create"):
        Tablet.open(tmp_path, evolve=True)


def test_the_schema_of_a_class_equals_that_of_its_columns_and_keeps_its_declarations_in_a_pickle():
    schema, plain = schema_of(Contact, "id"), schema_of({"id": "int64 key", "phone": "string not null"})
    assert schema == plain and plain == schema and hash(schema) == hash(plain) and repr(schema) == repr(plain)
    assert pickle.loads(pickle.dumps(schema)).declarations == schema.declarations


def contact(*fields):
    return dataclasses.make_dataclass("Contact", [("id", int), *fields])


WAYS = {
    "open": lambda path, cls: Tablet.open(path, create=schema_of(cls, "id")).close(),
    "shared": lambda path, cls: Tablet.open(path, create=schema_of(cls, "id"), shared=True).close(),
    "evolve": lambda path, cls: Tablet.open(path, create=schema_of(cls, "id"), evolve=True).close(),
    "class": lambda path, cls: add_missing_columns(path, cls),
    "schema": lambda path, cls: add_missing_columns(path, schema_of(cls, "id")),
}


def add_missing_columns(path, columns):
    with Tablet.open(path) as table:
        table.add_missing_columns(columns)


@pytest.mark.parametrize("way", WAYS)
def test_each_way_checks_a_class_by_the_same_rule(tmp_path, way):
    phone, note = ("phone", str), ("note", str, "")
    Tablet.create(tmp_path, schema_of(contact(phone, note), "id")).close()
    for fields, reason in [([("phone", int)], "changed to INT64"), ([("phone", str | None, None)], "STRING NULLABLE"),
                           ([("phone", list[str])], "holds text"), ([note], "column 'phone' has no field"),
                           ([phone, ("rank", int)], "needs a default")]:
        with pytest.raises(InvalidArgument, match=reason):
            WAYS[way](tmp_path, contact(*fields))
    for fields in [phone], [("note", str), ("phone", str, "1")], [("tel", Annotated[str, FormerName("phone")])]:
        WAYS[way](tmp_path, contact(*fields))
    longer = contact(phone, ("rank", int, 1))
    if way in ("open", "shared"):
        with pytest.raises(InvalidArgument, match="has no column 'rank'; try: evolve=True"):
            WAYS[way](tmp_path, longer)
        way = "evolve"
    WAYS[way](tmp_path, longer)
    with Tablet.open(tmp_path) as table:
        assert table.schema.names == ["id", "phone", "note", "rank"]


def test_add_missing_columns_takes_the_sizes_of_the_table_and_a_class_of_only_some_columns(tmp_path):
    with Tablet.create(tmp_path, schema_of(Contact, "id", types={"id": "int16", "phone": "varchar(9)"})) as table:
        table.add_missing_columns(Contact).add_missing_columns(dataclasses.make_dataclass("More", [("n", int, 1)]))
        assert table.schema.names == ["id", "phone", "n"]


def test_the_record_of_a_class_is_neither_compared_nor_logged_with_each_write(tmp_path):
    with Tablet.create(tmp_path, schema_of(Contact, "id"), compression="none") as table:
        for key in range(20):
            table.insert(Contact(key, "100"))
        assert "holds" in table.schema.columns[1].comment and table.schema.equals(schema_of(Contact, "id"))
    assert 0 < max(path.read_bytes().count(b"holds") for path in tmp_path.rglob("wal-*")) < 20


def test_a_nested_class_may_gain_a_field(tmp_path):
    for fields in ([("dark", bool, False)], [("dark", bool, False), ("language", str, "en")]):
        settings = dataclasses.make_dataclass("Settings", fields, frozen=True)
        profile = dataclasses.make_dataclass("Profile", [("id", int), ("settings", settings, settings())])
        with Tablet.open(tmp_path, create=schema_of(profile, "id")) as table:
            table.insert_ignore(profile(1))
            assert table.to_objects(profile) == [profile(1)]
