"""Every pair of annotations, in every kind of change to a model. pydantic's own round trip through JSON is the oracle.

One release writes. Another starts, reads, changes one field and writes back, and then the first does the same with a
row of the second. Each pair comes in both orders, so the second is the newer release once and the older one once.
A start may be refused, and a read may fail where pydantic's fails. No other value may change, and no write may fail.
"""
import datetime
import enum
import json
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID

import pytest

from kudu_storage.errors import InvalidArgument

pydantic = pytest.importorskip("pydantic")
pytestmark = [pytest.mark.simulated_servers,
              pytest.mark.parametrize("cluster_client", ["tablet", "cluster"], indirect=True)]


class Color(enum.Enum):
    RED = "red"


class MoreColors(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Address(pydantic.BaseModel):
    zip: str | None = None


class LongerAddress(Address):
    country: str = "NO"


class StricterAddress(Address):
    city: str


class RenamedAddress(pydantic.BaseModel):
    postcode: str | None = pydantic.Field(None, validation_alias=pydantic.AliasChoices("zip", "postcode"),
                                          serialization_alias="zip")


# Each annotation has a value to write, which differs from its other value, the default.
SAMPLES = {
    "bool": (bool, True, False),
    "int": (int, 1, 0),
    "optional int": (int | None, None, 3),
    "float": (float, 1.5, 0.0),
    "decimal": (Decimal, Decimal("4.123456789"), Decimal(0)),
    "price": (Annotated[Decimal, pydantic.Field(max_digits=9, decimal_places=2)], Decimal("4.90"), Decimal(0)),
    "str": (str, "red", ""),
    "str like JSON": (str, '["a"]', ""),
    "optional str": (str | None, None, ""),
    "bytes": (bytes, b"red", b""),
    "date": (datetime.date, datetime.date(2020, 1, 2), datetime.date(2000, 1, 1)),
    "datetime": (datetime.datetime, datetime.datetime(2020, 1, 2, 3, tzinfo=datetime.UTC),
                 datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)),
    "time": (datetime.time, datetime.time(3, 4), datetime.time()),
    "timedelta": (datetime.timedelta, datetime.timedelta(seconds=90), datetime.timedelta()),
    "uuid": (UUID, UUID(int=1), UUID(int=0)),
    "enum": (MoreColors, MoreColors.BLUE, MoreColors.RED),
    "smaller enum": (Color, Color.RED, Color.RED),
    "literal": (Literal["red", "green"], "red", "green"),
    "list": (list[int], [1, 2], []),
    "list of str": (list[str], ["1", "a"], []),
    "set": (frozenset[int], frozenset([2]), frozenset()),
    "dict": (dict[str, str | None], {"zip": "0150", "other": "x"}, {}),
    "str or list": (str | list[str], "red", ""),
    "nested": (Address, Address(zip="0150"), Address()),
    "optional nested": (Address | None, None, Address()),
    "nested with a new default": (LongerAddress, LongerAddress(zip="0150", country="SE"), LongerAddress()),
    "nested with a required field": (StricterAddress, StricterAddress(city="Oslo"), StricterAddress(city="")),
    "nested with an alias": (RenamedAddress, RenamedAddress(postcode="0150"), RenamedAddress()),
    "list of nested": (list[Address], [Address(zip="0150")], []),
}
# Refusing everything would satisfy the oracle, so all pairs within one of these groups must be accepted.
COMPATIBLE = [{"str", "str like JSON", "literal"}, {"enum", "smaller enum"}, {"list", "str or list"},
              {"nested", "nested with a new default", "nested with a required field", "nested with an alias", "dict"}]
QUICK = {"str", "nested with a new default"}
EACH = [pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in SAMPLES]


class Release:
    """`field` is the name of the field that changes between releases, or None if this one lacks it."""

    def __init__(self, sample, field="value", *, has_default=True, alias=None):
        annotation, self.value, default = SAMPLES[sample]
        options = {} if alias is None else {"validation_alias": pydantic.AliasChoices(alias, field),
                                            "serialization_alias": alias}
        info = pydantic.Field(default if has_default else ..., **options)
        fields = {} if field is None else {field: (annotation, info)}
        self.sample, self.field = sample, field
        self.model = pydantic.create_model("Row", id=(int, ...), label=(str, ""), **fields)

    def __repr__(self):
        return f"<{self.field}: {self.sample}>"

    def row(self, key):
        return self.model(id=key, **({} if self.field is None else {self.field: self.value}))


def round_trip(writer, row, reader):
    """A table differs from JSON in two ways: it has NULL for a missing field, and both names of a nested one."""
    data = row.model_dump(mode="json", by_alias=True)
    if reader.field is not None and reader.model.model_fields[reader.field].is_required():
        data.setdefault("value", None)
    if writer.field is not None and isinstance(writer.value, RenamedAddress):
        data["value"] |= writer.value.model_dump()
    return reader.model.model_validate_json(json.dumps(data))


def read_and_write_back(writer, written_to, reader, read_from, key):
    written_to.upsert(row := writer.row(key))
    try:
        expected = round_trip(writer, row, reader)
    except pydantic.ValidationError:
        with pytest.raises(ValueError):
            read_from.get_object(reader.model, key)
        return
    found, stored = read_from.get_object(reader.model, key), written_to.get(key).as_dict()
    assert found == expected, (writer, reader)
    found.label = "changed"
    read_from.update(found)
    assert written_to.get(key).as_dict() == stored | {"label": "changed"}, (writer, reader)
    assert written_to.get_object(writer.model, key) == row.model_copy(update={"label": "changed"}), (writer, reader)


def deploy(place, first, running, second):
    """Start the second release beside the first, and then roll back. Returns whether its start was accepted."""
    before = place.open().schema
    try:
        table = place.start(second.model)
    except InvalidArgument as refusal:
        assert "column 'value'" in str(refusal) and refusal.advice
        assert place.open().schema == before
        return False
    read_and_write_back(first, running, second, table, 1)
    for old in (running, place.start(first.model)):
        read_and_write_back(second, table, first, old, 2)
    return True


@pytest.mark.parametrize("change", [{}, {"has_default": False}, {"field": "renamed", "alias": "value"}],
                         ids=["retyped", "required", "renamed"])
@pytest.mark.parametrize("old", EACH)
def test_a_field_gets_each_other_annotation(place, old, change):
    first = Release(old)
    running = place.start(first.model)
    accepted = {new for new in SAMPLES if deploy(place, first, running, Release(new, **change))}
    assert accepted >= {old}.union(*(group for group in COMPATIBLE if old in group))


@pytest.mark.parametrize("has_default", [True, False])
@pytest.mark.parametrize("sample", EACH)
def test_a_field_is_added(place, sample, has_default):
    first, second = Release(sample, None), Release(sample, has_default=has_default)
    is_accepted = deploy(place, first, place.start(first.model), second)
    assert is_accepted == (has_default or sample.startswith("optional"))


@pytest.mark.parametrize("has_default", [True, False])
@pytest.mark.parametrize("sample", EACH)
def test_a_field_is_removed(place, sample, has_default):
    first, second = Release(sample, has_default=has_default), Release(sample, None)
    is_accepted = deploy(place, first, place.start(first.model), second)
    assert is_accepted == (has_default or sample.startswith("optional"))
