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


def in_list(tablet, record):
    tablet.update_many([record])


def in_asyncio(tablet, record):
    async def write():
        await AsyncTablet(tablet).update(record)

    asyncio.run(write())


def in_async_list(tablet, record):
    async def write():
        await AsyncTablet(tablet).update_many([record])

    asyncio.run(write())


UPDATES = [Tablet.update, Tablet.update_ignore, in_list, in_session, in_transaction, in_batch, in_asyncio,
           in_async_list, in_async_transaction]


@every_class
def test_each_way_to_update_leaves_another_writers_column_alone(cls, accounts):
    for credit, update in enumerate(UPDATES, start=2):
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
def test_only_a_model_that_notes_an_assignment_of_the_same_value_writes_it(cls, accounts):
    accounts.update({"id": 1, "credit": 0})
    [account] = accounts.to_objects(cls)
    accounts.update({"id": 1, "label": "other", "credit": 2})
    account.label, account.credit = "old", 0
    accounts.update(account)
    assert accounts.get(1)[:3] == ((1, "old", 0) if cls is Model else (1, "other", 2))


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


class Pair(NamedTuple):
    id: int
    credit: int = 0


@dataclasses.dataclass(slots=True)
class Unreferenced:
    id: int
    credit: int = 0


@pytest.mark.parametrize("update", UPDATES)
def test_an_object_whose_changes_are_unknown_is_not_updated(update, accounts, create):
    (other := create(Plain, "other")).insert(Plain(1))
    accounts.insert(Plain(2))
    before, plain, model = accounts.now(), accounts.get_object(Plain, 1), accounts.get_object(Model, 1)
    unknown = [Plain(1), dataclasses.replace(plain, label="new"), copy.copy(plain), copy.deepcopy(plain), Pair(1),
               accounts.get_object(Pair, 1)._replace(credit=0), accounts.get_object(Unreferenced, 1),
               pickle.loads(pickle.dumps(model)).model_copy(update={"label": "new"})]
    for cls in Plain, Model:
        (moved := accounts.get_object(cls, 2)).id = 1
        unknown += [pickle.loads(pickle.dumps(accounts.get_object(cls, 1))), accounts.get(1).as_object(cls), moved,
                    other.get_object(cls, 1), accounts.get_object(cls, 1, at=before),
                    accounts.scan().ordered().set_snapshot(before).to_objects(cls)[0]]
    accounts.increment(1, {"credit": 1})
    for record in unknown:
        with pytest.raises(InvalidArgument, match=r"changes of this \w+ are unknown.* a dict .* upsert\(\)"):
            update(accounts, record)
    assert accounts.get(1) == (1, "old", 2, '["a"]')


def test_a_new_model_updates_the_fields_that_it_was_given(accounts):
    accounts.update(Model(id=1).model_copy(update={"label": "new"}))
    assert accounts.get(1) == (1, "new", 1, '["a"]')


@every_class
def test_an_insert_and_an_upsert_take_all_fields(cls, accounts, create):
    other, before = create(Plain, "other"), accounts.now()
    other.upsert(account := accounts.get_object(cls, 1))
    accounts.delete(account)
    accounts.insert(account)
    for restored in account, accounts.get_object(cls, 1, at=before), other.get_object(cls, 1):
        accounts.upsert(Plain(1))
        accounts.upsert(restored)
        assert accounts.to_rows() == other.to_rows() == [(1, "old", 1, '["a"]')]


def test_an_object_from_a_copy_of_the_directory_can_only_replace_its_row(accounts, tmp_path):
    accounts.close()
    shutil.copytree(tmp_path / "t", tmp_path / "copy")
    with Tablet.open(tmp_path / "t") as live, Tablet.open(tmp_path / "copy", read_only=True) as copied:
        live.upsert(Plain(1))
        with pytest.raises(InvalidArgument, match="are unknown"):
            live.update(copied.get_object(Plain, 1))
        live.upsert(copied.get_object(Plain, 1))
        assert live.to_rows() == copied.to_rows()


@every_class
def test_an_object_that_was_read_is_like_any_other_and_ends_with_its_last_reference(cls, accounts):
    account, made = accounts.get_object(cls, 1), cls(id=1, label="old", credit=1, tags=["a"])
    assert account == made == pickle.loads(pickle.dumps(account))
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
def test_a_scanner_reads_all_columns_of_a_class_and_rows_without_them_are_refused(cls, accounts):
    def scan():
        return accounts.scan(columns=["id", "label"])

    async def read():
        return await AsyncTablet(accounts).scan(columns="label").to_objects(cls)

    assert scan().to_objects(cls) == asyncio.run(read()) == [accounts.get_object(cls, 1)]
    with accounts.transaction() as transaction:
        staged = transaction.scan(columns=["id", "label"])
    for result in scan().open(), scan().to_arrow(), scan().next_batch(), staged:
        with pytest.raises(InvalidArgument, match=r"lack 'credit', 'tags'.* a class without those fields, or dicts"):
            result.to_objects(cls)
    [row] = accounts.get_range(columns=["id", "label"])
    for one in row, next(scan().rows()), pickle.loads(pickle.dumps(row)):
        with pytest.raises(InvalidArgument, match="lack 'credit', 'tags'"):
            one.as_object(cls)
    smaller = dataclasses.make_dataclass("Label", [("id", int), ("label", str)])
    (label := row.as_object(smaller)).label = "new"
    accounts.update(label)
    assert accounts.get(1) == (1, "new", 1, '["a"]')


def test_the_key_of_a_deleted_row_is_no_object(accounts):
    with accounts.changes(follow=False) as stream:
        *_, checkpoint = stream
    accounts.delete(1)
    with accounts.changes(since=checkpoint, follow=False) as stream:
        [deleted] = (event for event in stream if type(event).__name__ == "Deleted")
    with pytest.raises(InvalidArgument, match="lack 'label'"):
        deleted.keys.to_objects(Plain)


@every_class
def test_a_field_without_a_column_is_updated_only_if_it_has_changed(cls, create):
    accounts = create(dataclasses.make_dataclass("Label", [("id", int), ("label", str)]))
    accounts.insert((1, "old"))
    account = accounts.get_object(cls, 1)
    accounts.update(account)
    account.label = "new"
    accounts.update(account)
    accounts.add_missing_columns(Plain).update({"id": 1, "credit": 5})
    account.tags.append("a")
    accounts.update(account)
    assert accounts.get(1) == (1, "new", 5, '["a"]')


@pytest.mark.parametrize("update", UPDATES)
def test_an_unchanged_object_writes_nothing(update, accounts):
    unchanged = accounts.get_object(Model, 1)
    accounts.increment(1, {"credit": 1})
    update(accounts, unchanged)
    assert accounts.get(1)["credit"] == 2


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
    carts.upsert(found)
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
    stocks.upsert(dataclasses.replace(found, counts=found.counts | {"c": 3}))
    assert stocks.get_object(Stock, 1).counts == frozendict(a=2, b=1, c=3)
