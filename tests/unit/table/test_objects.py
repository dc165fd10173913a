"""Objects as rows: their schemas, their round trips, and rows with names. test_tables.py has the other tables."""
from __future__ import annotations

import collections
import contextlib
import copy
import datetime
import enum
import pickle
import sqlite3
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.errors import InvalidArgument

NOON = datetime.datetime(2030, 1, 2, 12, tzinfo=datetime.UTC)
ONE = UUID(int=1)


class Color(enum.Enum):
    RED = 1
    BLUE = 2


class Point(NamedTuple):
    x: int
    at: datetime.date | None = None


class Stamp(TypedDict):
    by: str


@dataclass(frozen=True, slots=True)
class Tree:
    id: UUID
    children: list[Tree] = field(default_factory=list)


@dataclass
class Opened:
    kind: Literal["opened"] = "opened"


@dataclass
class Closed:
    kind: Literal["closed"] = "closed"


@dataclass
class ClosedBy(Closed):
    by: str = ""


VALUES = [
    (bool, True, "BOOL"), (NewType("Id", int), 7, "INT64"), (int | float, 0.5, "DOUBLE"), (bytes, b"\xff", "BINARY"),
    (Annotated[str, "text"], "[1]", "STRING"), (Decimal, Decimal("1.25"), "DECIMAL128"), (UUID, ONE, "STRING"),
    (datetime.datetime, NOON, "UNIXTIME_MICROS"), (datetime.date, NOON.date(), "DATE"), (Color, Color.BLUE, "INT64"),
    (Literal[Color.RED], Color.RED, "INT64"), (Color | None, None, "INT64"),
    *((annotation, value, "STRING") for annotation, value in [
        (Literal["a", "b"], "a"), (Path, Path("a/b")), (datetime.time, NOON.time()), (IPv4Address, IPv4Address(1)),
        (dict, {"a": [1, None, {"é": 0.5}]}), (dict[int, Decimal], {1: Decimal("0.10")}), (set[Color], {*Color}),
        (dict[UUID, list[datetime.datetime]], {ONE: [NOON]}), (tuple[int, ...], (1, 2)), (tuple[UUID, str], (ONE, "")),
        (list[str] | str, ["a"]), (list[int] | None, []), (Point | Tree, Tree(ONE, [Tree(ONE)])),
        (list[Opened | Closed | ClosedBy], [Closed(), ClosedBy(), Opened()]), (Literal["a"] | str, "b"),
        (list[Point | None], [Point(1, NOON.date()), None])])]


@pytest.fixture
def pydantic():
    return pytest.importorskip("pydantic")


@pytest.fixture
def create(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *arguments, **named: stack.enter_context(
            Tablet.create(tmp_path / "t", schema_of(*arguments, **named), durability="os"))


@pytest.mark.parametrize("kind", ["dataclass", "named tuple", pytest.param("model", marks=pytest.mark.slow),
                                  pytest.param("pydantic's dataclass", marks=pytest.mark.slow)])
def test_each_type_of_field_comes_back_as_it_was_written(kind, create, request):
    fields = [*((f"f{i}", annotation) for i, (annotation, _, _) in enumerate(VALUES)), ("id", UUID)]
    if kind == "model":
        cls = request.getfixturevalue("pydantic").create_model("All", __config__={"strict": True}, **dict(fields))
    elif kind == "pydantic's dataclass":
        cls = request.getfixturevalue("pydantic").dataclasses.dataclass(make_dataclass("All", fields))
    else:
        cls = (make_dataclass if kind == "dataclass" else NamedTuple)("All", fields)
    written = cls(id=ONE, **{f"f{i}": value for i, (_, value, _) in enumerate(VALUES)})
    tablet = create(cls, "id", types={"id": "binary"})
    assert [column.type.name for column in tablet.schema] == ["BINARY", *(name for _, _, name in VALUES)]
    assert sum(column.nullable for column in tablet.schema) == 2
    tablet.insert(written)
    assert tablet.to_objects(cls) == [written] == [tablet.get_object(cls, written)]


def test_a_value_that_would_come_back_changed_is_refused(create):
    tablet = create({"id": "int64 key", "v": "string"})
    for annotation, value in [
            (dict, {1: 2}), (dict[str, Any], {"a": ONE}), (list, [(1, 2)]), (list[float], [float("nan")]),
            (list[int], ["1"]), (list[UUID | str], [ONE]), (list[datetime.date], [NOON]), (tuple[int, int], (1,)),
            (list[bytes], [b""]), (Tree, Point(1)), (Any, {"a": 1}), ("Unknown", [1]), (Stamp, {"by": ONE}),
            (dict, "not JSON"), (Color, "green"), (UUID, "not a UUID"), (UUID | str, ONE), (Any, ONE),
            (collections.OrderedDict, collections.OrderedDict(b=1, a=2))]:
        with pytest.raises(InvalidArgument, match="field 'v'"):
            tablet.insert(make_dataclass("One", [("id", int), ("v", annotation)])(1, value))
    assert tablet.count() == 0


@pytest.mark.slow
def test_a_model_that_a_read_would_change_or_reject_is_refused(pydantic, create):
    tablet = create({"id": "int64 key", "v": "string"})
    for annotation, value in [
            (list[float | Decimal], [Decimal("0.1")]), (list[Color | int], [Color.RED]), (dict[str, Any], {"a": ONE}),
            ((str, pydantic.Field("", min_length=1)), None),
            (Annotated[str, pydantic.AfterValidator(lambda text: f"({text})")], "a")]:
        model = pydantic.create_model("One", id=int, v=annotation)(id=1, **({"v": value} if value else {}))
        with pytest.raises(InvalidArgument, match="would not be read back"):
            tablet.insert(model)
    tablet.insert({"id": 1, "v": "a"})
    assert tablet.to_objects(type(model)) == [model]
    tablet.delete(model)


@pytest.mark.slow
def test_a_value_of_a_model_may_take_on_the_type_of_its_field(pydantic, create):
    class Inner(pydantic.BaseModel, use_enum_values=True):
        color: Color = Color.RED
        tags: list[str] = ()
        _cache: object = pydantic.PrivateAttr(default_factory=object)

    class Outer(Inner):
        id: UUID = str(ONE)
        at: datetime.datetime = NOON.isoformat()
        ratio: float = float("nan")
        inner: dict[str, list[Inner]]

    tablet = create(Outer, "id")
    tablet.insert(Outer(inner={"a": [Inner()]}))
    tablet.update(Outer.model_construct(tags=["a"]))
    found = tablet.get_object(Outer, ONE)
    assert (found.at, found.tags, found.inner["a"][0].color) == (NOON, ["a"], 1)


def test_a_nested_dataclass_of_pydantic_takes_a_literal_of_an_enum(pydantic, create):
    inner = pydantic.dataclasses.dataclass(make_dataclass("Inner", [("color", Literal[Color.RED])]))
    outer = make_dataclass("Outer", [("id", int), ("inner", inner)])
    tablet = create(outer, "id")
    tablet.insert(written := outer(1, inner(Color.RED)))
    assert tablet.to_objects(outer) == [written]


def test_defaults_projections_and_fields_outside_the_constructor(create):
    @dataclass(kw_only=True)
    class Job:
        id: int | None = None
        tags: list[str] = field(default_factory=list)
        color: Color = Color.BLUE
        tries: int = field(init=False, default=0)

    tablet = create(Job, "id")
    tablet.insert({"id": 1, "tries": 3})
    assert vars(tablet.get_object(Job, 1)) == {"id": 1, "tags": [], "color": Color.BLUE, "tries": 3}
    assert tablet.scan(columns="id").to_objects(Job) == [tablet.get_object(Job, 1)]
    assert tablet.update_where(tablet["color"] == Color.BLUE, {"color": Color.RED}) == 1
    tablet.update({"id": 1, "tags": "{"})
    for mistake, text in [
            (lambda: tablet.to_objects(Job), "column 'tags'"), (lambda: tablet.to_objects(Point), "field 'x'"),
            (lambda: tablet.to_objects(dict), "not the class"), (lambda: schema_of(Job), "primary_key="),
            (lambda: schema_of(Job, "id", types={"x": "int8"}), "no field 'x'"),
            (lambda: schema_of(collections.namedtuple("Untyped", "id"), "id"), "no column type")]:
        with pytest.raises(InvalidArgument, match=text):
            mistake()


@pytest.mark.slow
def test_a_model_keeps_aliased_and_excluded_fields_and_updates_only_those_given(pydantic, create):
    class Inner(pydantic.BaseModel):
        secret: str = pydantic.Field("", alias="Secret", exclude=True)

    class User(pydantic.BaseModel):
        user_id: int = pydantic.Field(alias="userId")
        full_name: str = pydantic.Field("nobody", alias="fullName")
        price: Annotated[Decimal, pydantic.Field(max_digits=5, decimal_places=2)] | None = None
        inner: Inner | None = None
        home: pydantic.HttpUrl | None = None
        data: pydantic.JsonValue = None
        seen: pydantic.AwareDatetime = NOON
        tags: list[str] = pydantic.Field(default_factory=list)

    tablet = create({"userId": "int32 key"}).add_missing_columns(User)
    assert tablet.schema.names[:3] == ["userId", "full_name", "price"] and tablet.schema.columns[2].precision == 5
    user = User(userId=1, fullName="Ada", price=1, inner=Inner(Secret="s"), home="https://example.org", data="1")
    tablet.insert(user)
    assert tablet.get_object(User, 1).data == "1"
    with tablet.transaction() as transaction:
        transaction.update(User(userId=1, price=None, data={"a": [1, None]}))
    assert vars(tablet.get_object(User, 1)) == vars(user) | {"price": None, "data": {"a": [1, None]}}
    user.tags.append("new")
    tablet.update(user)
    assert tablet.get_object(User, 1).tags == ["new"]
    tablet.upsert(User(userId=1))
    assert vars(tablet.get_object(User, 1)) == vars(User(userId=1))


def test_a_row_is_still_a_tuple_whatever_its_columns_are_called(create):
    tablet = create({"keys": "int64 key", "count": "int64", "_fields": "string"})
    tablet.insert((1, 1, "ab"))
    for row in (tablet.get(1), *tablet.scan().rows(), *tablet.to_rows()):
        assert row == (1, 1, "ab") == tuple(row) and hash(row) == hash(tuple(row)) and repr(row) == "(1, 1, 'ab')"
        assert (row.count(1), row[-1], row[:2], "keys" in row, row["count"]) == (2, "ab", (1, 1), False, 1)
        for same in (row, pickle.loads(pickle.dumps(row)), copy.deepcopy(row)):
            assert dict(same) == {**same} == {"keys": 1, "count": 1, "_fields": "ab"}
    assert type(tablet.scan().read_all_tuples()[0]) is type(next(iter(tablet.scan()))) is tuple
    assert dict(tablet.scan(columns=["_fields", "count"]).to_rows()) == {"ab": 1}


@pytest.mark.slow
@pytest.mark.frames
def test_pandas_takes_a_row_for_a_tuple(create):
    tablet, frame = create({"a": "int64 key", "b": "int64"}), pytest.importorskip("pandas").DataFrame(index=["x", "y"])
    tablet.insert((1, 2))
    frame["v"] = row = tablet.get(1)
    assert frame["v"].tolist() == [1, 2] and frame["v"].replace(row, 0).tolist() == [0, 0] and 2 in row


def test_a_row_of_sqlite_is_matched_by_name(create):
    tablet = create({"a": "int64 key", "b": "int64"})
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        tablet.insert_many(database.execute("select 1 as b, 2 as a"))
    assert tablet.to_dicts() == [{"a": 2, "b": 1}]


def test_keys_and_bounds_are_matched_by_name(create):
    tablet, key = create({"a": "int64 key", "b": "int64 key", "n": "int64"}), collections.namedtuple("Key", "b a")(1, 2)
    tablet.insert_many([(1, 2, 0), (2, 1, 0)])
    tablet.increment(key, {"n": 5})
    assert tablet.get_many([key]) == tablet.scan().add_lower_bound(key).to_rows() == [(2, 1, 5)]
    with tablet.transaction() as transaction:
        transaction.delete(key)
    assert tablet.to_rows() == [(1, 2, 0)]


def test_a_write_gives_validators_the_cells_that_a_read_would(create):
    pydantic = pytest.importorskip("pydantic")

    class Booking(pydantic.BaseModel):
        id: int = 1
        share: float = pydantic.Field(0.05, le=0.1)
        at: datetime.datetime = NOON

        @pydantic.model_validator(mode="after")
        def within_opening_hours(self):
            assert self.at.hour >= 9
            return self

    tablet = create({"id": "int64 key", "share": "float", "at": "timestamp"})
    tablet.insert(Booking(at="2030-01-02T13:00+01:00"))
    for booking in (Booking(share=0.1), Booking(at="2030-01-02T09:00+01:00")):
        with pytest.raises(InvalidArgument, match="would not be read back"):
            tablet.upsert(booking)
    assert tablet.get_object(Booking, 1).at == NOON


def test_an_update_writes_an_assignment_within_a_default_model(create):
    pydantic = pytest.importorskip("pydantic")
    settings = pydantic.create_model("Settings", theme=(str, "light"))
    user = pydantic.create_model("User", id=(int, 1), n=(int, 0),
                                 settings=(settings, pydantic.Field(default_factory=settings)))
    tablet, ada = create({"id": "int64 key", "n": "int64", "settings": "string"}), user(n=1)
    tablet.insert(ada)
    ada.settings.theme = "dark"
    tablet.update_many([ada, user(n=2)])
    assert tablet.get(1) == (1, 2, '{"theme":"dark"}')


def test_an_update_does_not_drop_a_change_to_the_result_of_a_default_factory(create):
    pydantic = pytest.importorskip("pydantic")
    for_all, for_one = (pydantic.Field(default_factory=make) for make in (lambda: ["user"], lambda data: [data["id"]]))
    user = pydantic.create_model("User", id=(int, 1), n=(int, 0), roles=(list[str], for_all), ids=(list[int], for_one))
    tablet, ada = create({"id": "int64 key", "n": "int64", "roles": "string", "ids": "string"}), user(n=1)
    tablet.insert(ada)
    ada.roles.append("admin")
    with pytest.raises(InvalidArgument, match="'roles' of this User was never assigned"):
        tablet.update(ada)
    ada.roles = ada.roles
    tablet.update_many([ada, user(n=2)])
    assert tablet.get(1) == (1, 2, '["user","admin"]', "[1]")


def test_a_transaction_reads_objects(create):
    tablet, item = create({"id": "int64 key"}), collections.namedtuple("Item", "id")
    with tablet.transaction() as transaction:
        transaction.insert(item(1))
        assert transaction.get_object(item, 1).id == 1 and transaction.get_object(item, 2) is None


def test_a_list_may_begin_with_a_time_and_its_format():
    schema, record = schema_of({"at": "timestamp key", "n": "int8"}), [("14.03.2026Z", "%d.%m.%Y%z"), 1]
    assert schema.new_row(record).values == schema.new_row(["2026-03-14", 1]).values
    with pytest.raises(TypeError, match="a list of rows"):
        schema.new_row([("2026-03-14", 1)])
