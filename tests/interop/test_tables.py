"""One suite of behaviour for every kind of table. Through `Awaited`, it uses only their protocols."""
from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import datetime
import functools
import inspect
import re
import textwrap
from itertools import count
from pathlib import Path

import pyarrow
import pytest
from support.real_kudu.oracle import MiniCluster, require_kudu
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import AsyncTableProtocol, AsyncTablet, TableProtocol, Tablet, schema_of
from kudu_storage.changes import Upserted
from kudu_storage.client import aio
from kudu_storage.errors import ConditionFailed, InvalidArgument, RowErrors, RowExists, RowNotFound

pytestmark = pytest.mark.simulated_servers
SCHEMA = schema_of({"id": "int64 key", "name": "string", "n": "int32"})
NUMBERS = count()
PLACES = ["embedded", "guest", "cluster", pytest.param("kudu", marks=pytest.mark.interop)]


class Awaited:
    """A table or scanner with nothing but its protocol, all of whose methods are awaited."""

    def __init__(self, target, is_async):
        self.target, self.is_async = target, is_async
        assert isinstance(target, AsyncTableProtocol if is_async else TableProtocol)

    def __getattr__(self, name):
        getattr(AsyncTableProtocol if self.is_async else TableProtocol, name)
        return lambda *arguments, **named: self.result(getattr(self.target, name)(*arguments, **named))

    def __getitem__(self, column):
        return self.target[column]

    async def result(self, value):
        assert inspect.isawaitable(value) == self.is_async
        return await value if self.is_async else value

    async def rows(self):
        return sorted(await self.result(self.target.scanner().read_all_tuples()))

    @contextlib.asynccontextmanager
    async def atomic_batch(self):
        async with contextlib.AsyncExitStack() as stack:
            batch = self.target.atomic_batch()
            yield await stack.enter_async_context(batch) if self.is_async else stack.enter_context(batch)


@pytest.fixture(scope="module", params=PLACES)
def place(request, tmp_path_factory):
    """Its name, and a client if it is a cluster."""
    with contextlib.ExitStack() as stack:
        if request.param == "cluster":
            yield request.param, stack.enter_context(stack.enter_context(LocalCluster(1)).connect())
        elif request.param == "kudu":
            cluster = stack.enter_context(MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1))
            yield request.param, stack.enter_context(kudu.connect(cluster.master_address))
        else:
            yield request.param, None


@pytest.fixture(params=["blocking", "asyncio"])
def opened(request, place, tmp_path):
    (kind, client), is_async = place, request.param == "asyncio"

    @contextlib.asynccontextmanager
    async def open_table():
        async with contextlib.AsyncExitStack() as stack:
            if client is not None:
                table = create_table(client, f"table {next(NUMBERS)}", SCHEMA, replicas=1)
                if is_async:
                    table = await (await stack.enter_async_context(aio.connect(client.master_addrs))).table(table.name)
            else:
                options = {"create": SCHEMA, "durability": "os", "shared": kind == "guest"}
                if kind == "guest":
                    stack.enter_context(Tablet.open(tmp_path, **options))
                table = await stack.enter_async_context(AsyncTablet.open(tmp_path, **options)) if is_async \
                    else stack.enter_context(Tablet.open(tmp_path, **options))
            yield Awaited(table, is_async)

    open_table.kind = kind
    return open_table


def on_every_table(test=None, *, with_kudu=True):
    if test is None:
        return functools.partial(on_every_table, with_kudu=with_kudu)

    def run(opened):
        async def main():
            async with opened() as table:
                if opened.kind == "kudu" and not with_kudu:
                    with pytest.raises(kudu.KuduNotSupported):
                        await test(table)
                else:
                    await test(table)

        asyncio.run(main())

    return run


def frame(*ids):
    return pyarrow.table({"id": ids, "n": pyarrow.array(ids, pyarrow.int32())})


@on_every_table
async def test_rows_are_written_and_read_in_one_line_each(table):
    assert await table.insert({"id": 1, "name": "one"}) is None
    await table.upsert((2, "two", 2))
    await table.update({"id": 1, "n": 10}, timeout="30s")
    await table.insert_ignore((1, "other", 0))
    await table.update_ignore((3, "absent", 0))
    await table.upsert_ignore((4, "four", 4))
    await table.delete_ignore(3)
    assert (await table.get(1)).as_dict() == {"id": 1, "name": "one", "n": 10}
    assert await table.get_many([4, 3], timeout=30) == [(4, "four", 4), None]
    assert (await table.contains(2), await table.contains({"id": 3}), await table.count()) == (True, False, 3)
    for key in (1, (2,), {"id": 4}):
        await table.delete(key)
    assert await table.to_dicts() == []


@on_every_table
async def test_a_rejected_row_raises_its_own_error_with_its_key(table):
    await table.insert((1, "one", 1))
    for write, error in [(lambda: table.insert((1, "again", 2)), RowExists),
                         (lambda: table.update({"id": 7, "n": 1}), RowNotFound),
                         (lambda: table.delete(7), RowNotFound)]:
        with pytest.raises(error) as caught:
            await write()
        assert caught.value.key == {"id": 1 if error is RowExists else 7}
    with pytest.raises(InvalidArgument):
        await table.insert({"name": "no key"})
    assert await table.rows() == [(1, "one", 1)]


@on_every_table(with_kudu=False)
async def test_conditions_and_increments_see_the_stored_row(table):
    await table.insert((1, "one", 1))
    assert await table.increment(1, {"n": 2}, timeout=30) == {"n": 3}
    with pytest.raises(ConditionFailed) as caught:
        await table.update({"id": 1, "name": "new"}, expect={"n": 1})
    assert caught.value.current == {"n": 3}
    await table.delete(1, expect={"n": 3})
    assert await table.count() == 0


@on_every_table(with_kudu=False)
async def test_an_atomic_batch_is_applied_together_or_not_at_all(table):
    async with table.atomic_batch() as batch:
        batch.insert((1, "one", 1))
        batch.upsert((2, "two", 2))
    with pytest.raises(RowExists):
        async with table.atomic_batch() as batch:
            batch.delete(2)
            batch.insert((1, "again", 1))
    with pytest.raises(ZeroDivisionError):
        async with table.atomic_batch() as batch:
            batch.delete(2)
            batch.update({"id": 1, "n": 1 // 0})
    assert await table.rows() == [(1, "one", 1), (2, "two", 2)]


@on_every_table
async def test_on_error_selects_whether_rejected_rows_of_a_frame_are_raised(table):
    assert await table.insert_arrow(frame(1, 2)) == 2
    with pytest.raises(RowErrors) as caught:
        await table.insert_arrow(frame(2, 3))
    assert [(type(error), error.key) for error in caught.value.errors] == [(RowExists, {"id": 2})]
    report = await table.insert_arrow(frame(2, 3, 4), on_error="collect", error_limit=1)
    assert (report.rows, report.refused, len(report.errors)) == (1, 2, 1)
    assert await table.delete_arrow(frame(4).select(["id"])) == 1
    assert (await table.apply_arrow(frame(9), op="update", on_error="collect")).refused == 1
    with pytest.raises(InvalidArgument, match="on_error"):
        await table.upsert_arrow(frame(5), on_error="ignore")
    assert [key for key, *_ in await table.rows()] == [1, 2, 3]


@on_every_table
async def test_scans_and_changes_by_predicate_take_the_same_predicates(table):
    await table.upsert_arrow(frame(*range(10)))
    assert await table.update_where(table["id"] >= 7, {"name": "high"}) == 3
    assert await table.delete_where((table["n"] >= 2) & (table["n"] < 8)) == 6
    scanner = table.target.scan(table["name"] == "high", ["n", "name"], limit=5).set_fault_tolerant()
    assert await table.result(scanner.to_dicts()) == [{"n": 8, "name": "high"}, {"n": 9, "name": "high"}]
    assert await table.result(table.target.scan(table["id"] < 9).count()) == 3
    assert pyarrow.table(await table.to_arrow()).shape == (4, 3)
    assert table.target.schema.names == SCHEMA.names and table.target.name.startswith("table")


@on_every_table
async def test_reads_at_an_earlier_time_do_not_see_later_writes(table):
    await table.insert((1, "one", 1))
    before = datetime.datetime.now(datetime.UTC) + datetime.timedelta(microseconds=1)
    wait_until(lambda: datetime.datetime.now(datetime.UTC) > before)
    await table.delete(1)
    assert (await table.count(before), await table.contains(1, at=before), await table.count()) == (1, True, 0)
    assert await table.get(1, at=before) == (1, "one", 1)


@on_every_table
async def test_the_change_stream_begins_with_the_stored_rows(table):
    await table.insert((1, "one", 1))
    async with table.target.changes(follow=False) as stream:
        rows = [row async for event in stream if isinstance(event, Upserted) for row in event.rows.tuples()]
    assert rows == [(1, "one", 1)]


@pytest.mark.parametrize("place", PLACES[:3], indirect=True)
@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "asyncio"])
def test_the_quick_starts_program_runs_with_another_line_to_open_its_table(place, is_async, tmp_path, capsys):
    page = (Path(__file__).resolve().parents[2] / "docs/quickstart.md").read_text()
    head, body, printed = re.search(r"## Embed a table\n+```python\n(.*?)with Tablet.*?\n(.*?)```\n+```text\n(.*?)```",
                                    page, re.DOTALL).groups()
    (kind, client), names = place, {"AsyncTablet": AsyncTablet, "aio": aio, "path": tmp_path, "client": place[1]}
    exec(head, names)
    if client is None:
        line = f"with {'Async' * is_async}Tablet.open(path, create=schema, shared={kind == 'guest'}) as cities:"
    else:
        name = create_table(client, f"table {next(NUMBERS)}", names["schema"]).name
        line = f"with aio.connect(client.master_addrs) as own:\n    cities = await own.table({name!r})" if is_async \
            else f"if cities := client.table({name!r}):"
    if is_async:
        body = re.sub(r"cities\.(?:scan\(.*\)\.to_dicts\(\)|\w+\([^()]*\))", r"(await \g<0>)", body)
        exec("async def main():\n" + textwrap.indent(f"async {line}\n{body}", "    "), names)
        asyncio.run(names["main"]())
    else:
        exec(f"{line}\n{body}", names)
    assert capsys.readouterr().out == printed


@on_every_table
async def test_mistakes_are_rejected_with_advice(table):
    with pytest.raises(InvalidArgument, match=r"contains\(key\)"):
        _ = 1 in table.target
    with pytest.raises(InvalidArgument, match="15min"):
        await table.get(1, timeout="5m")


@on_every_table
async def test_a_fraction_fits_no_integer(table):
    await table.insert_many(rows := [(3.0, "three", None), (4, "four", None), (5, "five", None)])
    for write, argument in (table.update, {"id": 3, "n": 1.5}), (table.upsert, (4.9, "other")), (table.delete, 5.9):
        with pytest.raises(InvalidArgument, match="not an integer"):
            await write(argument)
    assert await table.rows() == rows


@on_every_table(with_kudu=False)
async def test_increments_and_batches_treat_a_fraction_in_a_key_as_other_writes_do(table):
    await table.insert_many([(3, "three", 0), (4, "four", 0)])
    await table.increment(3, {"n": 1})
    with pytest.raises(InvalidArgument, match="not an integer"):
        await table.increment(3.9, {"n": 1})
    with pytest.raises(InvalidArgument, match="not an integer"):
        async with table.atomic_batch() as batch:
            batch.delete((4.9,))
    assert await table.rows() == [(3, "three", 1), (4, "four", 0)]


@on_every_table
async def test_pages_continue_at_their_snapshot_without_the_key_in_the_projection(table):
    empty = table.target.scan().ordered()
    assert await table.result(empty.to_dicts()) == []
    await table.insert_arrow(frame(3, 1, 2))
    assert await table.result(table.target.scan().resume(empty.position).count()) == 0
    page = table.target.scan(columns="n", limit=2).ordered()
    for expected in ([{"n": 1}, {"n": 2}], [{"n": 3}], [], []):
        assert await table.result(page.to_dicts()) == expected
        await table.delete_ignore(3)
        page = table.target.scan(columns="n", limit=2).resume(str(page.position))
    with pytest.raises(InvalidArgument, match="not ordered"):
        _ = table.target.scan().position


@dataclasses.dataclass
class Item:
    name: list[str] | None
    id: int


@on_every_table
async def test_lists_of_dicts_and_objects_are_written_in_one_call(table):
    assert await table.insert_many([]) == 0
    assert await table.insert_many(iter([Item(["a"], 1), {"id": 2}, (3, "[]")]), timeout="30s") == 3
    with pytest.raises((InvalidArgument, KeyError), match="index 1"):
        await table.upsert_many([{"id": 4}, {"id": 5, "unknown": 0}])
    with pytest.raises(RowErrors) as rejected:
        await table.update_many([{"id": 4, "name": []}, {"id": 2, "name": ["b"]}])
    assert [error.key for error in rejected.value.errors] == [{"id": 4}]
    for update in table.update, table.update_ignore, lambda item: table.update_many([item]):
        with pytest.raises(InvalidArgument, match="changes of this Item are unknown"):
            await update(Item(["c"], 2))
    assert await table.get_object(Item, Item([], 1)) == Item(["a"], 1) and await table.get_object(Item, 4) is None
    assert await table.delete_many([Item([], 1), 3]) == 2
    assert await table.to_objects(Item) == [Item(["b"], 2)]
    with pytest.raises(InvalidArgument, match="insert_many"):
        await table.insert([{"id": 6}])
    with pytest.raises(InvalidArgument, match="not a list of rows"):
        await table.delete_many({"id": 2})


@dataclasses.dataclass
class Counter:
    id: int
    name: str = ""
    n: int = 1000


@on_every_table
async def test_an_object_that_was_read_writes_back_only_its_changes(table):
    await table.insert_many([Counter(1, "aa"), Counter(2, "bb"), Counter(3, "cc")])
    one, (_, two, three) = await table.get_object(Counter, 1), sorted(await table.to_objects(Counter), key=repr)
    await table.update_many([{"id": key, "n": 5} for key in (1, 2, 3)])
    one.name, two.name = "AA", "BB"
    await table.update(one)
    assert await table.update_many([two, three]) == 2
    assert await table.rows() == [(1, "AA", 5), (2, "BB", 5), (3, "cc", 5)]
    await table.update_many([{"id": key, "name": "other"} for key in (1, 2)])
    one.n = two.n = 6
    await table.update_many([one])
    await table.update(two)
    await table.update(three)
    assert await table.rows() == [(1, "other", 6), (2, "other", 6), (3, "cc", 5)]
    await table.delete(three)
    with pytest.raises(RowNotFound):
        await table.update(three)
    with pytest.raises(RowErrors):
        await table.update_many([three])
    titles = await table.result(table.target.scan(columns=["id", "name"]).to_objects(Counter))
    with pytest.raises(InvalidArgument, match="the rows lack 'n'"):
        (await table.result(table.target.scan(columns=["id", "name"]).to_arrow())).to_objects(Counter)
    for title in titles:
        title.name = "new"
    await table.upsert_many(titles)
    await table.insert(three)
    assert await table.rows() == [(1, "new", 6), (2, "new", 6), (3, "cc", 1000)]


@pytest.mark.slow
@on_every_table
async def test_a_long_list_reports_each_rejected_row(table):
    reused = {}
    with pytest.raises(RowErrors) as rejected:
        await table.insert_many(reused.update(id=number % 10) or reused for number in range(12_000))
    assert (rejected.value.count, await table.count()) == (11_990, 10)


@on_every_table
async def test_values_with_names_never_land_in_another_named_column(table):
    def named(**values):
        return collections.namedtuple("Named", values)(**values)

    await table.insert(named(n=10, id=1))
    await table.insert(named(key=2, text="two"))
    for partly_named in named(id=3, text="three"), named(n=4, text="four"):
        with pytest.raises(InvalidArgument, match=r"tuple\(record\) to match them by position"):
            await table.insert(partly_named)
    await table.insert(tuple(named(id=3, text="three")))
    row, = await table.result(table.target.scan(table["id"] == 1, ["n", "id"]).to_rows())
    assert dict(row) == {"n": 10, "id": 1} and await table.get(row) == (1, None, 10)
    with pytest.raises(InvalidArgument, match="differ from the columns"):
        await table.contains(named(n=2))
    await table.delete(row)
    await table.insert(row)
    assert await table.rows() == [(1, None, 10), (2, "two", None), (3, "three", None)]


@pytest.mark.slow
@on_every_table
async def test_missing_columns_are_added_once_although_several_callers_try(table):
    ranked = dataclasses.make_dataclass("Ranked", [("rank", int, 7)], bases=(Item,))
    await table.insert(Item([], 1))
    add = table.target.add_missing_columns
    for altered in await asyncio.gather(*(add(ranked) if table.is_async else asyncio.to_thread(add, ranked)
                                          for _ in range(3))):
        assert await table.result(altered.to_objects(ranked)) == [ranked([], 1, 7)]
    for mistake in ({"n": "string"}, {"other": "int8 key"}, {"other": "int8 not null"}):
        with pytest.raises(InvalidArgument):
            await table.add_missing_columns({"unwanted": "string", **mistake})
    await table.add_missing_columns(SCHEMA)
    altered = await table.add_missing_columns({"id": "int64", "note": "varchar(5)"})
    await table.result(altered.insert({"id": 2, "note": "new"}))
    assert await table.result(altered.get(2)) == (2, None, None, 7, "new")


@on_every_table
async def test_rows_that_could_not_be_converted_are_not_skipped_by_the_position(table):
    await table.insert_many([(1, "[]"), (2, "no JSON"), (3, "[]")])
    first = table.target.scan(limit=1).ordered()
    await table.result(first.to_objects(Item))
    second = table.target.scan(limit=1).resume(first.position)
    with pytest.raises(InvalidArgument):
        await table.result(second.to_objects(Item))
    assert await table.result(table.target.scan(columns="id").resume(second.position).read_all_tuples()) == [(2,), (3,)]
