"""get_range() and short scans on embedded tablets. tests/interop/test_key_range_lookups.py has the clusters."""
import asyncio
import contextlib
import dataclasses

import pytest
from support.models.key_ranges import KEYS, RangeModel

from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.embedded.shared.tablet_service import TabletService
from kudu_storage.errors import CorruptionError, InvalidArgument, TabletClosed
from kudu_storage.schema.keys import decode_key
from kudu_storage.table.key_ranges import KeyRanges, implied_predicates, least_key_from
from kudu_storage.tablet.scans import open_scan, range_reads
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet

SCHEMA = schema_of({"id": "int64 key", "n": "int32", "note": "string"})
LOADS = schema_of({"host": "string key", "at": "int64 key", "load": "double"})
OPTIONS = {"durability": "os", "maintenance": "manual"}
EACH_KEY = pytest.mark.parametrize("kind", KEYS)


@dataclasses.dataclass
class Item:
    id: int
    n: int
    note: str


@pytest.fixture
def tablet(tmp_path):
    with Tablet.open(tmp_path, create=SCHEMA, **OPTIONS) as opened:
        yield opened


@pytest.fixture
def plans(monkeypatch):
    """A list with an item for each TabletScan that was planned."""
    def counted(*arguments, **options):
        planned.append(options)
        return plan(*arguments, **options)

    planned, plan = [], open_scan.TabletScan
    for module in (open_scan, range_reads):
        monkeypatch.setattr(module, "TabletScan", counted)
    return planned


def items(keys):
    return [(key, key, "") for key in keys]


def life_of(tablet, model, step_count):
    """Write, flush, compact and alter, and yield after each step."""
    for step in range(step_count):
        model.write(tablet, model.luck.choice([10, 60, 400]))
        if step % 2 == 0:
            tablet.flush()
        if step == 3:
            tablet.add_missing_columns({"more": "int64"})
        elif step == 5:
            (alterer := tablet.new_table_alterer()).drop_column("note")
            alterer.alter()
        elif step % 7 == 6:
            tablet.compact()
        model.set_columns(tablet.schema.names)
        yield


@EACH_KEY
@pytest.mark.parametrize("reader", ["owner", pytest.param("guest", marks=pytest.mark.slow), "view"])
def test_ranges_are_those_of_a_sorted_dict_now_and_earlier(tmp_path, kind, reader):
    model, history = RangeModel(kind, len(reader)), []
    with contextlib.ExitStack() as stack:
        read = tablet = stack.enter_context(
            Tablet.open(tmp_path, create=model.schema, shared=reader == "guest", history_seconds=900, **OPTIONS))
        if reader != "owner":
            read = stack.enter_context(Tablet.open(tmp_path, shared=True, **OPTIONS) if reader == "guest"
                                       else Tablet.open(tmp_path, read_only=True))
        for _ in life_of(tablet, model, 9):
            read.refresh()
            history.append((read.now(), dict(model.rows)))
            model.check(read.get_range, 25)
            at, rows = model.luck.choice(history)
            model.check(read.get_range, 5, rows, at=at, timeout=30)


@EACH_KEY
@pytest.mark.parametrize("is_guest", [False, True])
def test_a_transactions_ranges_have_its_own_writes(tmp_path, kind, is_guest):
    model = RangeModel(kind)
    with Tablet.open(tmp_path, create=model.schema, shared=True, **OPTIONS) as owner, \
            Tablet.open(tmp_path, shared=True, **OPTIONS) as guest:
        for _ in life_of(owner, model, 4):
            with (guest if is_guest else owner).transaction() as transaction:
                upserted, deleted = model.draw_writes(30)
                for row in upserted:
                    transaction.upsert(row)
                for key in deleted:
                    transaction.delete(key)
                model.check(transaction.get_range, 25)


@pytest.mark.parametrize("shared", [False, True])
def test_an_asyncio_tablet_and_its_transactions_have_the_same_ranges(tmp_path, shared):
    async def check(get_range):
        for arguments, expected in [model.draw_read() for _ in range(20)]:
            assert await get_range(**arguments) == expected, arguments

    async def main():
        table = AsyncTablet(tablet)
        await check(table.get_range)
        async with table.transaction() as transaction:
            await transaction.delete(model.rows.popitem()[0])
            await check(transaction.get_range)
        assert await table.get_range(at=before) == []

    model = RangeModel("text and integer")
    with contextlib.ExitStack() as stack:
        for _ in range(1 + shared):
            tablet = stack.enter_context(Tablet.open(tmp_path, create=model.schema, shared=shared, **OPTIONS))
        before = tablet.now()
        list(life_of(tablet, model, 2))
        asyncio.run(main())


@EACH_KEY
def test_a_short_scan_has_the_rows_the_schema_and_the_position_of_a_planned_one(tmp_path, kind, monkeypatch, plans):
    def read():
        scanner = tablet.scan(where, columns, limit)
        result = (scanner.ordered() if is_ordered else scanner).to_arrow()
        assert all(block.schema == result.schema and len(block) for block in result.blocks)
        return result.schema, result.as_tuples(), scanner.count(), is_ordered and scanner.position.last_key

    model, short_count = RangeModel(kind), 0
    luck = model.luck
    with Tablet.open(tmp_path, create=model.schema, **OPTIONS) as tablet:
        for _ in life_of(tablet, model, 8):
            for _ in range(12):
                low, high = sorted(luck.sample(model.keys, 2))
                *equal, last = (tablet[name] for name in model.key_names[:luck.randint(1, len(low))])
                where = [*(column == value for column, value in zip(equal, low, strict=False)),
                         last.between(low[len(equal)], high[len(equal)], luck.choice(["both", "neither"]))]
                columns, is_ordered = model.draw_read()[0]["columns"], luck.random() < 0.5
                limit = luck.choice([None, 0, 1, 20, 300])
                with monkeypatch.context() as patch:
                    patch.setattr(open_scan, "short_selection", lambda *_: None)
                    expected = read()
                plans.clear()
                assert read() == expected
                short_count += bool(expected[1]) and not plans
    assert short_count > 10


@EACH_KEY
def test_whole_keys_and_implied_predicates_select_what_the_bounds_do(tmp_path, kind):
    """A cluster's table sends the first, and prunes tablets by the second."""
    model = RangeModel(kind)
    with Tablet.open(tmp_path, create=model.schema, **OPTIONS) as tablet:
        ranges = KeyRanges(tablet.schema, None)
        encoded = [ranges.range_of((key, None, None, None, None, None, False)).lower for key in model.keys]
        tablet.insert_many([(*key, place, None) for place, key in enumerate(model.keys)])
        for _ in range(100):
            keys = ranges.range_of((*map(model.draw_read()[0].get, ("lower", "upper", "after", "prefix")), None, None,
                                    False))
            for bound in {keys.lower, keys.upper} - {None}:
                least = least_key_from(model.schema, bound)
                assert least is None or decode_key(model.schema, least)
                assert [key >= bound for key in encoded] == [least is not None and key >= least for key in encoded]
            matching = tablet.scan(implied_predicates(model.schema, keys), "n").read_all_tuples()
            assert set(matching) >= {(place,) for place, key in enumerate(encoded)
                                     if keys.lower <= key and (keys.upper is None or key < keys.upper)}


def test_pages_follow_each_other_and_need_no_plan_however_many_rowsets_there_are(tablet, plans):
    def pages():
        found = [tablet.get_range(limit=20)]
        while found[-1]:
            found.append(tablet.get_range(after=found[-1][-1], limit=20))
        return [row for page in found for row in page]

    for first in range(0, 1200, 100):
        tablet.insert_many(items(range(first, first + 100, 2)))
        tablet.flush()
    tablet.insert_many(items(range(1, 1200, 14)))
    expected = items(sorted([*range(0, 1200, 2), *range(1, 1200, 14)]))
    assert pages() == expected      # It brings the blocks into the cache.
    plans.clear()
    assert pages() == expected
    assert tablet.scan(tablet["id"] >= 95, limit=4).ordered().read_all_tuples() == items([96, 98, 99, 100])
    assert plans == []


def test_another_scan_is_planned_once(tablet, plans):
    tablet.insert_many(items(range(3)))
    scanner = tablet.scan(tablet["n"] >= 1)
    assert scanner.read_all_tuples() == scanner.read_all_tuples() == items([1, 2])
    assert len(plans) == 1


@pytest.mark.parametrize("flushes", [False, True])
@pytest.mark.parametrize("obstacle", ["deleted rows", "large cells", "overlapping rowsets"])
def test_a_range_that_turns_out_to_be_expensive_is_still_complete(tablet, obstacle, flushes):
    rows = [(key, key, "x" * 60_000 * (obstacle == "large cells")) for key in range(2000, 2040)]
    if obstacle == "deleted rows":
        tablet.insert_many(items(range(2000)))
    for first in range(10):
        tablet.insert_many(rows[first::10])
        if flushes and (obstacle == "overlapping rowsets" or first == 9):
            tablet.flush()
    tablet.delete_where(tablet["id"] < 2000)
    for _ in range(3):
        assert tablet.get_range(limit=30) == tablet.scan(limit=30).ordered().read_all_tuples() == rows[:30]
        assert tablet.get_range(0, 3000) == rows


def test_a_file_that_cannot_be_read_fails_only_the_reads_of_its_column(tablet, monkeypatch):
    def column(rowset, column_id):
        if column_id == tablet.schema.columns[2].id:
            raise CorruptionError("the file of column note is corrupt")
        return open_column(rowset, column_id)

    tablet.insert_many(items(range(5)))
    tablet.flush()
    open_column = DiskRowSet.column
    monkeypatch.setattr(DiskRowSet, "column", column)
    assert tablet.get_range(1, 3, columns="n") == tablet.scan(tablet["id"].between(1, 2), "n").to_rows() == [(1,), (2,)]
    for read in (lambda: tablet.get_range(1, 3), tablet.scan(limit=2).read_all_tuples):
        with pytest.raises(CorruptionError, match="note"):
            read()


def test_an_object_is_a_bound_and_one_made_of_a_row_writes_back_only_its_changes(tablet):
    tablet.insert_many(items(range(3)))
    [row] = tablet.get_range(after=Item(0, 0, ""), upper=Item(2, 0, ""))
    item = row.as_object(Item)
    tablet.increment(1, {"n": 5})
    item.note = "new"
    tablet.update(item)
    assert tablet.get(1) == (1, 6, "new")


@pytest.mark.parametrize("shared", [False, True])
def test_wrong_arguments_and_a_closed_tablet_are_refused(tmp_path, shared):
    with contextlib.ExitStack() as stack:
        for _ in range(1 + shared):
            tablet = stack.enter_context(Tablet.open(tmp_path, create=LOADS, shared=shared, **OPTIONS))
        tablet.insert(("a", 1, 0.5))
        [without_key] = tablet.get_range(columns=["host"])
        for text, arguments in {
                "got 3 values": {"lower": ("a", 1, 2)}, "got 0 values": {"prefix": ()}, "NULL": {"upper": (None,)},
                "first of the primary key": {"prefix": {"at": 1}}, "'host'": {"after": 5},
                "'at'": {"after": ("a", 2**63)},
                "all primary key columns": {"after": without_key}, "out of range": {"limit": -1},
                "limit of rows": {"limit": 1.5}, "no column named": {"columns": ["other"]},
                "twice": {"columns": ["at", "at"]}, "timeout": {"timeout": float("nan")},
                "cannot have `at`": {"at": 1, "linearizable": True}}.items():
            with pytest.raises(InvalidArgument, match=text):
                tablet.get_range(**arguments)
    with pytest.raises(TabletClosed):
        tablet.get_range(limit=0)


def test_a_guest_reads_a_short_range_with_one_request(tmp_path, monkeypatch):
    with Tablet.open(tmp_path, create=SCHEMA, shared=True, **OPTIONS) as owner, \
            Tablet.open(tmp_path, shared=True, **OPTIONS) as guest:
        owner.insert_many(items(range(5)))
        with monkeypatch.context() as patch:
            patch.delattr(TabletService, "serve_open_scan")
            assert guest.get_range(1, 3) == guest.get_range(1, 3, timeout=30) == items([1, 2])
