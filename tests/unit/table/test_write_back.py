"""What a write takes from an object that was read. test_tables.py has the other kinds of tables."""
from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
import datetime
import gc
import json
import pickle
import shutil
import warnings
import weakref
from typing import Annotated, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4

import pydantic
import pytest

from kudu_storage import AsyncTablet, FormerName, Tablet, schema_of
from kudu_storage.errors import ConditionFailed, InvalidArgument


@dataclasses.dataclass
class Plain:
    id: int
    label: str = ""
    credit: int = 0
    tags: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(slots=True, weakref_slot=True)
class Slotted:
    id: int
    label: str = ""
    credit: int = 0
    tags: list[str] = dataclasses.field(default_factory=list)


@pydantic.dataclasses.dataclass
class Validated(Plain):
    pass


class Model(pydantic.BaseModel):
    id: int
    label: str = ""
    credit: int = 0
    tags: list[str] = []


class Checked(Model, validate_assignment=True):
    pass


every_class = pytest.mark.parametrize("cls", [Plain, Slotted, Validated, Model, Checked])
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture
def create(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda cls, name="t": stack.enter_context(
            Tablet.create(tmp_path / name, schema_of(cls, "id"), durability="os"))


@pytest.fixture
def accounts(create):
    tablet = create(Plain)
    tablet.insert(Plain(1, "old", 1, ["a"]))
    return tablet


def in_session(tablet, record):
    with tablet.new_session() as session:
        session.apply(session.new_update(record))


def in_transaction(tablet, record):
    with tablet.transaction() as transaction:
        transaction.update(record)


def in_batch(tablet, record):
    with tablet.atomic_batch() as batch:
        batch.update(record)


def in_async_transaction(tablet, record):
    async def write():
        async with AsyncTablet(tablet).transaction() as transaction:
            await transaction.update(record)

    asyncio.run(write())


@every_class
def test_each_way_to_update_leaves_another_writers_column_alone(cls, accounts):
    for credit, update in enumerate([Tablet.update, Tablet.update_ignore, in_session, in_transaction, in_batch,
                                     in_async_transaction], start=2):
        account = accounts.get_object(cls, 1)
        accounts.increment(1, {"credit": 1})
        account.label = update.__name__
        account.tags.append("b")
        update(accounts, account)
        assert accounts.get_object(Plain, 1) == Plain(1, update.__name__, credit, account.tags)


@every_class
def test_a_change_is_sent_until_it_is_written_and_can_be_taken_back(cls, accounts):
    account = accounts.get_object(cls, 1)
    account.label = "new"
    with pytest.raises(ConditionFailed):
        accounts.update(account, expect={"credit": 9})
    with contextlib.suppress(ZeroDivisionError), accounts.transaction() as transaction:
        transaction.update(account)
        raise ZeroDivisionError
    accounts.update(account)
    assert accounts.get(1)["label"] == "new"
    for write in accounts.update, accounts.upsert:
        account.tags.append("b")
        write(account)
        account.tags.pop()
        accounts.update(account)
        assert accounts.get(1)["tags"] == '["a"]'


def test_an_expected_column_is_written_too(accounts):
    saved = accounts.get_object(Plain, 1)
    accounts.update({"id": 1, "label": "other", "credit": 2})
    accounts.update(saved, expect={"credit": 2})
    assert accounts.get(1)[:3] == (1, "other", 1)


def test_a_model_writes_what_was_assigned_even_if_it_is_the_same_and_so_do_its_copies(accounts):
    account = accounts.get_object(Model, 1)
    accounts.update({"id": 1, "label": "other", "credit": 2})
    accounts.update(copy.deepcopy(account).model_copy(update={"label": "old"}))
    assert accounts.get(1)[:3] == (1, "old", 2)
    accounts.update(account.model_copy(update={"label": "new"}))
    accounts.update({"id": 1, "label": "other"})
    accounts.update(account.model_copy(update={"credit": 3}))
    assert accounts.get(1)[:3] == (1, "other", 3)


@every_class
@pytest.mark.parametrize("columns", [None, ["id", "label"]])
def test_an_assignment_of_the_same_value_is_written(cls, columns, accounts):
    accounts.update({"id": 1, "credit": 0})
    [account] = accounts.scan(columns=columns).to_objects(cls)
    accounts.update({"id": 1, "label": "other", "credit": 2})
    account.label, account.credit = "old", 0
    accounts.update(account)
    # A dataclass shows no assignment of the very object that a field holds, unless the field was not read.
    is_unknown = cls is Slotted or (cls is not Model and columns is None)
    assert accounts.get(1)[:3] == (1, "old", 2 if is_unknown else 0)


def test_what_a_validator_makes_of_a_cell_is_written(accounts):
    class Upper(Model):
        label: Annotated[str, pydantic.AfterValidator(lambda label: label.upper())]

    accounts.update_many(accounts.to_objects(Upper))
    assert accounts.get(1)["label"] == "OLD"


@pytest.mark.parametrize("write", [Tablet.upsert, in_session, in_transaction, in_batch, in_async_transaction])
def test_each_way_to_write_confirms_a_change(write, accounts):
    account = accounts.scan().to_arrow().to_objects(Model)[0]
    account.label = "new"
    write(accounts, account)
    accounts.update({"id": 1, "label": "other"})
    in_session(accounts, account)
    in_batch(accounts, account)
    assert accounts.get(1)["label"] == "other"


@every_class
def test_any_other_write_takes_all_fields(cls, accounts, create):
    other, before = create(Plain, "other"), accounts.now()
    other.insert(Plain(1))
    other.update(account := accounts.get_object(cls, 1))
    accounts.delete(account)
    accounts.insert(account)
    accounts.increment(1, {"credit": 1})
    accounts.upsert(account)
    assert accounts.to_rows() == other.to_rows() == [(1, "old", 1, '["a"]')]
    for earlier in accounts.get_object(cls, 1, at=before), *accounts.scan().set_snapshot(before).to_objects(cls):
        accounts.update(Plain(1))
        accounts.update(earlier)
        assert accounts.to_rows() == other.to_rows()
    accounts.insert(Plain(2))
    account.id = 2
    accounts.update(account)
    assert accounts.get(2) == (2, "old", 1, '["a"]')


def test_an_object_from_a_copy_of_the_directory_restores_its_row(accounts, tmp_path):
    accounts.close()
    shutil.copytree(tmp_path / "t", tmp_path / "copy")
    with Tablet.open(tmp_path / "t") as live, Tablet.open(tmp_path / "copy", read_only=True) as copied:
        live.update(Plain(1))
        live.update(copied.get_object(Plain, 1))
        assert live.to_rows() == copied.to_rows()


@every_class
def test_an_object_that_was_read_is_like_any_other_and_ends_with_its_last_reference(cls, accounts):
    account, made = accounts.get_object(cls, 1), cls(id=1, label="old", credit=1, tags=["a"])
    assert account == made == pickle.loads(pickle.dumps(account)) and b"kudu_storage" not in pickle.dumps(account)
    assert getattr(account, "__dict__", None) == getattr(made, "__dict__", None)
    if issubclass(cls, Model):
        assert account.model_dump_json(exclude_unset=True) == made.model_dump_json()
    account.label = "new"
    accounts.update(account)
    ended = weakref.ref(account)
    del account
    gc.collect(0)
    assert ended() is None


@every_class
@pytest.mark.parametrize("verb", ["update", "upsert"])
def test_an_object_of_some_columns_leaves_the_others_alone(cls, verb, accounts):
    scan = lambda: accounts.scan(columns=["id", "label"])       # noqa: E731
    for item in *scan().to_objects(cls), *scan().to_arrow().to_objects(cls), next(scan().rows()).as_object(cls):
        item.label += "!"
        getattr(accounts, verb)(item)
        assert accounts.get(1) == (1, "old!", 1, '["a"]')
    item.credit = 7
    getattr(accounts, verb)(item)
    assert accounts.get(1) == (1, "old!", 7, '["a"]')


def test_a_generated_default_never_replaces_a_stored_value(create):
    @dataclasses.dataclass
    class Key:
        id: int
        label: str
        token: UUID = dataclasses.field(default_factory=uuid4)
        note: str | None = None

        def __post_init__(self):
            self.note = self.note or "none"

    keys, copies = create(Key), create(Key, "copies")
    keys.insert(stored := Key(1, "old", note="kept"))
    [key] = keys.scan(columns=["id", "label"]).to_objects(Key)
    key.label = stored.label = "new"
    keys.update(key)
    with pytest.raises(InvalidArgument, match="'token' of this Key was not read"):
        keys.upsert(key)
    copies.upsert(key)
    assert keys.to_objects(Key) == [stored] and copies.to_objects(Key) == [key]


def test_a_write_warns_where_it_cannot_know_what_was_changed(accounts):
    class Pair(NamedTuple):
        id: int
        credit: int = 0

    [item], [pair] = (accounts.scan(columns="id").to_objects(cls) for cls in (Plain, Pair))
    unchanged = accounts.get_object(Model, 1)
    accounts.increment(1, {"credit": 1})
    with pytest.warns(UserWarning, match="writes nothing"):
        accounts.update_many([unchanged])
    for made in pair._replace(), dataclasses.replace(item, label="new"):
        with warnings.catch_warnings(action="error"), pytest.raises(UserWarning, match="stores credit"):
            accounts.update(made)
    accounts.update(pair._replace(credit=2))


@pytest.mark.parametrize("kind", ["model", "dataclass"])
def test_nested_values_of_other_releases_are_kept(kind, create):
    if kind == "model":
        line = pydantic.create_model("Line", sku=str, count=(int, pydantic.Field(0, alias="n")))
        order = pydantic.create_model("Order", id=int, lines=list[line], note=(str, ""))
    else:
        line = dataclasses.make_dataclass("Line", [("sku", str), ("count", Annotated[int, FormerName("n")], 0)])
        order = dataclasses.make_dataclass("Order", [("id", int), ("lines", list[line]), ("note", str, "")])
    orders, lines = create(order), [{"sku": sku, "n": 1, "gift": sku == "b"} for sku in "abc"]
    orders.insert({"id": 1, "lines": lines})
    found = orders.get_object(order, 1)
    found.lines[1].count = lines[1]["n"] = 2
    orders.update(found)
    assert json.loads(orders.get(1)["lines"]) == lines
    found = orders.get_object(order, 1)
    del found.lines[0]
    orders.upsert(found)
    assert json.loads(orders.get(1)["lines"]) == lines[1:]
    found = orders.get_object(order, 1)
    found.lines = [dataclasses.replace(found.lines[0]) if kind == "dataclass" else line(sku="b", n=2), found.lines[0]]
    found.lines[1].count = 7
    orders.update(found)
    assert json.loads(orders.get(1)["lines"]) == [{"sku": "b", "count": 2}, lines[1] | {"n": 7}]
    found = orders.get_object(order, 1)
    orders.update({"id": 1, "lines": []})
    found.note = "new"
    orders.update(found)
    assert orders.get(1) == (1, "[]", "new")


def test_another_member_of_a_union_keeps_nothing_of_the_former_one(create):
    card = pydantic.create_model("Card", kind=(Literal["card"], "card"), number=str)
    cash = pydantic.create_model("Cash", kind=(Literal["cash"], "cash"))
    order = pydantic.create_model("Order", id=int, payment=card | cash)
    orders = create(order)
    orders.insert({"id": 1, "payment": {"kind": "card", "number": "1", "holder": "Ada"}})
    orders.update(orders.get_object(order, 1).model_copy(update={"payment": cash()}))
    assert orders.get(1)["payment"] == '{"kind":"cash"}'


class Item(pydantic.BaseModel):
    sku: Annotated[str, pydantic.AfterValidator(lambda sku: sku.upper())] = pydantic.Field(
        validation_alias=pydantic.AliasChoices("code", "sku"))


class StampedItem(Item):
    token: UUID = pydantic.Field(default_factory=uuid4)
    delay: datetime.timedelta = datetime.timedelta(1)


class ItemDict(TypedDict):
    code: str


@dataclasses.dataclass(slots=True)
class SlottedItem:
    code: str


def cart_of(item):
    by_text = pydantic.AfterValidator(lambda items: sorted(items, key=repr))
    return pydantic.create_model("Cart", id=int, items=Annotated[list[item], by_text], note=(str, ""))


@pytest.mark.parametrize("item", [Item, StampedItem, ItemDict, SlottedItem])
def test_nested_values_are_unchanged_whatever_their_class_makes_of_them(item, create):
    carts = create(cart := cart_of(item))
    carts.insert({"id": 1, "items": [{"code": code, "gift": code} for code in "ba"]})
    found = carts.get_object(cart, 1)
    carts.update({"id": 1, "items": []})
    found.note = "new"
    carts.update(found)
    assert carts.get(1) == (1, "[]", "new")
    found.items.pop()
    carts.update(found)
    assert len(json.loads(carts.get(1)["items"])) == 1
    carts.update({"id": 1, "items": []})
    carts.update(found.model_copy(update={"note": "newer"}))
    assert carts.get(1) == (1, "[]", "newer")


@pytest.mark.parametrize("item", [Item, StampedItem])
@pytest.mark.parametrize("codes", ["BA", "ba", "bA", "aA"])
def test_items_keep_their_own_fields_if_validators_change_and_sort_them(item, codes, create):
    carts = create(cart := cart_of(item))
    carts.insert({"id": 1, "items": [{"code": code, "sku": "stale", "gift": code} for code in codes]})
    carts.upsert(carts.get_object(cart, 1))
    assert {(one["code"], one["gift"]) for one in json.loads(carts.get(1)["items"])} == {
        (code.upper(), code) for code in codes}


@pytest.mark.parametrize("slots", [False, True])
def test_a_nested_object_keeps_its_fields_in_any_column_of_any_object(slots, create):
    cart = dataclasses.make_dataclass("Cart", [("id", int), ("items", list[Item]), ("saved", list[Item])], slots=slots)
    carts, items = create(cart), [{"sku": "A", "gift": True}]
    carts.insert({"id": 1, "items": items, "saved": []})
    found = carts.get_object(cart, 1)
    found.saved.append(found.items.pop())
    carts.update(found)
    carts.insert_many([dataclasses.replace(found, id=2), cart(3, [], carts.get(1).as_object(cart).saved)])
    assert [json.loads(row["saved"]) for row in carts.to_rows()] == [items] * 3


def test_a_stored_key_is_left_out_if_it_would_hide_a_change(create):
    class Migrated(pydantic.BaseModel):
        sku: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def migrate(cls, data):
            return {"sku": data["code"]} if "code" in data else data

    carts = create(cart := cart_of(Migrated))
    carts.insert({"id": 1, "items": [{"code": "a"}]})
    found = carts.get_object(cart, 1)
    found.items[0].sku = "b"
    carts.update(found)
    assert carts.get(1)["items"] == '[{"sku":"b"}]'


def test_a_frozendict_is_read_as_one_and_stored_as_a_dict(create):
    @dataclasses.dataclass(frozen=True)
    class Stock:
        id: int
        counts: frozendict[str, int] = dataclasses.field(default_factory=frozendict)

    stocks = create(Stock)
    stocks.insert_many([Stock(1, frozendict(b=1, a=2)), frozendict(id=2, counts=frozendict(b=1, a=2))])
    stocks.insert({"id": 3})
    assert [row["counts"] for row in stocks.to_rows()] == ['{"a":2,"b":1}'] * 2 + ["{}"]
    found = stocks.get_object(Stock, 1)
    assert {found} == {Stock(1, frozendict(a=2, b=1))}
    stocks.update(dataclasses.replace(found, counts=found.counts | {"c": 3}))
    assert stocks.get_object(Stock, 1).counts == frozendict(a=2, b=1, c=3)
