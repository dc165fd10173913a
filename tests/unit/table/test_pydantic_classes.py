"""What is left to pydantic: its kinds of classes, its aliases, its types and its errors."""
import collections
import contextlib
import dataclasses
import datetime
import time
from decimal import Decimal
from typing import Annotated, NamedTuple

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, SecretStr, create_model

from kudu_storage import FormerName, Tablet, schema_of
from kudu_storage.errors import InvalidArgument

NOON = datetime.datetime(2030, 1, 2, 12)
HOUR = datetime.timedelta(hours=1)
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture
def create(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *arguments, **named: stack.enter_context(
            Tablet.create(tmp_path / "t", schema_of(*arguments, **named), durability="os"))


@pytest.mark.parametrize("kind", ["model", "dataclass"])
def test_pydantics_types_come_back_in_columns_and_in_nested_objects(kind, create):
    values = [(SecretStr, "s", "s"), (pydantic.SecretBytes, b"\xff", b"\xff"), (pydantic.Secret[int], 1, 1),
              (datetime.timedelta, HOUR, "PT1H"), (datetime.timedelta | None, None, None),
              (list[bytes], [b"a"], '["a"]'),
              (collections.deque[int], [1], "[1]"), (dict[str, SecretStr], {"a": "s"}, '{"a":"s"}'),
              (pydantic.Base64Str, "WVdKalpBPT0=", "WVdKalpBPT0="), (pydantic.Json[str], '"1"', '"1"'),
              (create_model("Login", word=SecretStr, lasts=datetime.timedelta), {"word": "s", "lasts": 1},
               '{"lasts":"PT1S","word":"s"}')]
    fields = {"id": int} | {f"f{i}": annotation for i, (annotation, _, _) in enumerate(values)}
    cls = create_model("All", **fields) if kind == "model" else pydantic.dataclasses.dataclass(
        type("All", (), {"__annotations__": fields}))
    tablet, written = create(cls, "id"), cls(id=1, **{f"f{i}": value for i, (_, value, _) in enumerate(values)})
    tablet.insert(written)
    assert tablet.get(1) == (1, *(cell for _, _, cell in values))
    assert tablet.to_objects(cls) == [written]


def test_defaults_of_pydantics_types_become_those_of_their_columns(create):
    cls = create_model("Job", id=int, every=(datetime.timedelta, HOUR), word=(SecretStr, SecretStr("s")))
    tablet = create(cls, "id")
    tablet.insert({"id": 1})
    assert tablet.to_objects(cls) == [cls(id=1)]


def test_a_serializer_for_an_api_does_not_change_what_is_stored(create):
    masked = Annotated[str, pydantic.PlainSerializer(lambda _: "***")]
    inner = create_model("Inner", card=(masked, Field(alias="Card")), at=datetime.datetime)
    cls = create_model("Outer", id=int, card=masked, inner=inner)
    tablet = create(cls, "id")
    tablet.insert(cls(id=1, card="1", inner=inner(Card="2", at="2030-01-02T12:00Z")))
    assert tablet.get(1) == (1, "1", '{"at":"2030-01-02T12:00:00+00:00","card":"2"}')


def test_a_dataclass_of_pydantic_has_its_constraints_aliases_and_validators(create):
    @pydantic.dataclasses.dataclass(config={"strict": True})
    class Item:
        id: int = Field(alias="ID")
        price: Decimal = Field(default=Decimal("4.90"), max_digits=5, decimal_places=2)
        tags: set[str] = Field(default_factory=set)
        seen: int = dataclasses.field(init=False, default=0)

        @pydantic.model_validator(mode="before")
        @classmethod
        def has_arguments(cls, given):
            assert given.kwargs
            return given

    tablet = create(Item, "id")
    tablet.insert_many([Item(ID=1, tags={"a"}), {"id": 2, "seen": 3}])
    assert tablet.get_object(Item, 1) == Item(ID=1, tags={"a"}) and tablet.get_object(Item, 2).seen == 3
    assert tablet.schema.columns[1].precision == 5


def test_a_dataclass_of_pydantic_keeps_nested_fields_outside_the_constructor(create):
    inner = dataclasses.make_dataclass("Inner", [("seen", int, dataclasses.field(init=False, default=0))])
    cls = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Outer", [("id", int), ("inner", inner)]))
    tablet = create(cls, "id")
    tablet.insert((1, {"seen": 3}))
    assert tablet.get_object(cls, 1).inner.seen == 3


@pytest.mark.slow
def test_the_classes_of_sqlmodel_are_rows(create):
    import sqlmodel

    class Base(sqlmodel.SQLModel):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)
        name: str = sqlmodel.Field(default="", alias="Name")
        age: int = 0

    class Hero(Base, table=True):
        pass

    tablet = create(Hero, "id")
    for cls in Base, Hero:
        tablet.upsert(cls.model_validate({"id": 1, "Name": "Ada"}))
        hero = tablet.get_object(cls, 1)
        assert (type(hero), hero.name) == (cls, "Ada")
        tablet.increment(1, {"age": 1})
        hero.name = "Bob"
        tablet.update(hero)
        assert tablet.get(1) == (1, "Bob", 1)


@pytest.mark.parametrize("alias", ["old", AliasChoices("new", "old"), AliasChoices(AliasPath("old"), "older")])
def test_a_renamed_field_is_read_by_its_alias(alias, create):
    renamed = (int, Field(0, validation_alias=alias))
    cls = create_model("Outer", id=int, new=renamed, inner=list[create_model("Inner", new=renamed)])
    tablet = create({"id": "int64 key", "old": "int64 not null", "inner": "string not null"}).add_missing_columns(cls)
    tablet.insert((1, 2, [{"old": 3}, {"new": 4}]))
    assert tablet.get_object(cls, 1).model_dump() == {"id": 1, "new": 2, "inner": [{"new": 3}, {"new": 4}]}


def test_an_alias_does_not_take_the_value_of_another_field(create):
    swapped = {"a": (int, Field(alias="b")), "b": (int, Field(alias="a"))}
    cls = create_model("Outer", id=int, inner=create_model("Inner", **swapped))
    tablet = create(cls, "id")
    tablet.insert(written := cls(id=1, inner={"a": 1, "b": 2}))
    assert tablet.to_objects(cls) == [written]


def test_a_former_name_is_followed_or_refused(create):
    inner = dataclasses.make_dataclass("Inner", [("new", Annotated[int, FormerName("old")], 0)])
    cls = dataclasses.make_dataclass("Outer", [("id", int), ("inner", Annotated[inner, FormerName("was")])])
    tablet = create({"id": "int64 key", "was": "string"})
    tablet.insert_many([(1, {"old": 1}), cls(2, inner(2))])
    assert tablet.to_objects(cls) == [cls(1, inner(1)), cls(2, inner(2))]
    with pytest.raises(InvalidArgument, match="ignores its FormerName"):
        tablet.to_objects(create_model("Model", id=int, was=inner))


def test_a_row_that_fails_is_named_by_its_key(create):
    class Stock(BaseModel):
        count: int = Field(ge=0)
        code: str = ""

        @pydantic.field_validator("code")
        @classmethod
        def is_known(cls, code):
            if code == "?":
                raise ValueError("unknown")
            return {"": code}[code]

    tablet = create({"shop": "string key", "id": "int64 key", "count": "int64", "code": "string"})
    tablet.insert_many([("a", 1, 0, ""), ("a", 2, -1, "?"), ("a", 3, 0, "x")])
    with pytest.raises(pydantic.ValidationError, match="Stock in the row with the key shop='a', id=2") as raised:
        tablet.to_objects(Stock)
    assert [error["type"] for error in raised.value.errors()] == ["greater_than_equal", "value_error"]
    with pytest.raises(KeyError, match="the key shop='a', id=3"):
        tablet.get_object(Stock, ("a", 3))
    with pytest.raises(InvalidArgument, match="in the row that begins with id=1, column 'code'"):
        tablet.scan(columns=["id", "code"]).to_objects(create_model("Other", code=list))


def test_a_local_time_is_refused_unless_its_field_is_naive(create, monkeypatch):
    tablet = create({"id": "int64 key", "at": "timestamp"})
    makers = (dataclasses.make_dataclass, NamedTuple, lambda name, fields: create_model(name, **dict(fields)))
    for make in makers:
        for offset in 0, 18_000:
            monkeypatch.setattr(time, "timezone", offset)
            monkeypatch.setattr(time, "altzone", offset)
            with pytest.raises(InvalidArgument, match=r"'at'.*no time zone") if offset else contextlib.nullcontext():
                tablet.upsert(make("Visit", [("id", int), ("at", datetime.datetime)])(id=1, at=NOON))
        naive = make("Visit", [("id", int), ("at", pydantic.NaiveDatetime | None)])
        tablet.upsert(visit := naive(id=1, at=NOON))
        assert tablet.to_objects(naive) == [visit] and schema_of(naive, "id").columns[1].type.name == "UNIXTIME_MICROS"


def test_a_decimal_has_the_places_that_its_field_declares(create):
    cls = create_model("Item", id=int, price=Annotated[Decimal, Field(decimal_places=2)] | None)
    tablet = create(cls, "id", types={"price": "decimal(38, 9)"})
    tablet.insert_many([cls(id=1, price="4.90"), {"id": 2, "price": Decimal("4.905")}])
    assert tablet.get_object(cls, 1).model_dump_json() == '{"id":1,"price":"4.90"}'
    with pytest.raises(pydantic.ValidationError, match="2 decimal places"):
        tablet.get_object(cls, 2)
