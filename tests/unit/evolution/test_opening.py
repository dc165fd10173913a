"""`evolve` beside the other arguments of Tablet.open(), and what earlier ways to add columns make of a class."""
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


def test_add_missing_columns_refuses_a_default_of_none_that_the_column_cannot_hold(tmp_path):
    with Tablet.create(tmp_path, schema_of(Contact, "id")) as table:
        table.add_missing_columns(dataclasses.make_dataclass("Call", [("phone", str | None), ("id", int | None, None)]))
        with pytest.raises(InvalidArgument, match="'phone' is None by default, but column 'phone' is not nullable"):
            table.add_missing_columns(dataclasses.make_dataclass("Contact", [("id", int), ("phone", str | None, None)]))


def test_allow_added_columns_accepts_a_nested_class_that_has_gained_a_field(tmp_path):
    for fields in ([("dark", bool, False)], [("dark", bool, False), ("language", str, "en")]):
        settings = dataclasses.make_dataclass("Settings", fields, frozen=True)
        profile = dataclasses.make_dataclass("Profile", [("id", int), ("settings", settings, settings())])
        with Tablet.open(tmp_path, create=schema_of(profile, "id"), allow_added_columns=True) as table:
            table.insert_ignore(profile(1))
            assert table.to_objects(profile) == [profile(1)]
