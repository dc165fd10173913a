"""One suite of behaviour for the seven kinds of table."""
import dataclasses
import datetime
import enum
import ipaddress
import pathlib
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import pytest
from support.every_table import EMBEDDED, KINDS, OF_CLIENTS, ON_NODES, Tables
from support.waiting import wait_until

from kudu_servers import Node
from kudu_storage import FormerName, schema_of
from kudu_storage.errors import (
    CalledWithin,
    ConditionFailed,
    InvalidArgument,
    RowExists,
    RowInvalid,
    RowNotFound,
    TransactionAborted,
    WaitTimeout,
)
from kudu_storage.table.changes.events import Upserted

ACCOUNTS = schema_of({"id": "int64 key", "name": "string", "credit": "int64"})
ROWS = [(1, "Ada", 10), (2, "Grace", 20), (3, "Edsger", 30)]
following = pytest.mark.parametrize("kind", [*EMBEDDED, *ON_NODES])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node.open(tmp_path_factory.mktemp("node")) as opened:
        yield opened


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


@pytest.fixture
def tables(kind, request, tmp_path):
    with Tables(kind, None if kind in EMBEDDED else request.getfixturevalue("node"), tmp_path) as opened:
        yield opened


@pytest.fixture
def table(tables):
    opened = tables.open(ACCOUNTS)
    opened.insert_many(ROWS)
    return opened


def keys(rows):
    return [row[0] for row in rows]


def altered(table, change):
    change(alterer := table.new_table_alterer())
    return alterer.alter()


# -- transactions ------------------------------------------------------------------------------------------------------
def test_a_transaction_reads_its_own_writes_and_others_see_them_only_at_its_end(table, tables):
    with table.transaction() as t:
        t.update({"id": 1, "credit": t.get(1)["credit"] - 5})
        assert t.increment(2, {"credit": 5}) == {"credit": 25}
        assert t.increment(7, {"credit": 1}, create=True) == {"credit": 1}
        t.delete(3)
        t.insert((4, "Barbara", 40))
        expected = [(1, "Ada", 5), (2, "Grace", 25), (4, "Barbara", 40), (7, None, 1)]
        assert t.get(3) is None and t.get_range() == expected
        assert keys(t.get_range(after=7, limit=2, descending=True)) == [4, 2]
        assert t.scan(t["credit"] > 20, ["name"], limit=5).to_rows() == [("Grace",), ("Barbara",)]
        assert tables.other.get_range() == ROWS
    assert tables.other.get_range() == table.get_range() == expected


def test_a_failed_transaction_writes_nothing_and_frees_the_table(table):
    with pytest.raises(ZeroDivisionError), table.transaction() as t:
        t.delete(1)
        raise ZeroDivisionError
    for error, write in [(RowExists, lambda t: t.insert(ROWS[1])), (RowNotFound, lambda t: t.delete(9)),
                         (ConditionFailed, lambda t: t.update({"id": 2, "credit": 0}, expect={"credit": 1}))]:
        with pytest.raises(TransactionAborted), table.transaction(timeout=2) as t:
            t.delete(1)
            with pytest.raises(error):
                write(t)
    assert table.get_range() == ROWS


def test_other_writers_wait_for_a_transaction_and_its_own_thread_is_refused(table, tables):
    def begin_another():
        with tables.other.transaction(timeout=0.01):
            pass

    with ThreadPoolExecutor(2) as pool:
        with table.transaction() as t:
            with pytest.raises(CalledWithin):
                table.delete(2)
            later = pool.submit(tables.other.increment, 1, {"credit": 1})
            with pytest.raises(WaitTimeout):
                pool.submit(begin_another).result()
            t.update({"id": 1, "credit": t.get(1)["credit"] * 2})
        assert later.result() == {"credit": 21}


def test_concurrent_transactions_lose_no_update(table, tables):
    def double_entry(table):
        for _ in range(5):
            with table.transaction() as t:
                t.update({"id": 1, "credit": t.get(1)["credit"] + 1})

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(double_entry, [table, tables.other, tables.other]))
    assert table.get(1)["credit"] == 25


def test_a_transaction_keeps_the_rule_of_the_version_column(tables):
    table = tables.open(ACCOUNTS, version_column="credit")
    table.insert_many(ROWS)
    with table.transaction() as t:
        t.upsert((1, "late", 9))
        t.upsert((2, "new", 21))
        t.increment(3, {"credit": -1}, create=True)
    assert table.get_range() == [ROWS[0], (2, "new", 21), (3, "Edsger", 29)]


# -- settings ----------------------------------------------------------------------------------------------------------
def test_the_ttl_is_stored_with_the_table_and_follows_its_column(tables):
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    table = tables.open(schema_of({"id": "int64 key", "seen": "timestamp"}), ttl=("seen", "30d"))
    table = altered(table, lambda alterer: alterer.alter_column("seen", rename_to="last"))
    table.insert_many([(1, now - 31 * day), (2, now - 2 * day), (3, None)])
    table.expire_rows()
    assert keys(table.get_range()) == [2, 3]
    assert table.stats()["ttl"].items() >= {"column": "last", "seconds": 30 * 86400, "error": None}.items()
    altered(table, lambda alterer: alterer.set_ttl(("last", "1d")))
    wait_until(lambda: keys(table.get_range()) == [3])
    altered(table, lambda alterer: alterer.set_ttl(None))
    with pytest.raises(InvalidArgument, match="no ttl"):
        table.expire_rows()
    assert "ttl" not in table.stats()


def test_a_diff_scan_has_the_changes_between_two_times(table):
    table.set_history_seconds("1h")
    since = table.now()
    table.update({"id": 2, "credit": 21})
    table.delete(1)
    until = table.now()
    table.delete(3)
    assert table.scan(columns=["credit"]).set_diff(since, until).to_dicts() == [
        {"credit": 10, "is_deleted": True}, {"credit": 21, "is_deleted": False}]
    assert table.scanner().set_diff(until).read_all_tuples() == [(*ROWS[2], True)]
    assert table.get_range(at=since) == ROWS and table.stats()["table"] == table.name


# -- what each service needs -------------------------------------------------------------------------------------------
def test_an_increment_may_create_its_row(tables):
    table = tables.open(schema_of({"id": "int64 key", "hits": "int8"}))
    with pytest.raises(RowNotFound):
        table.increment(1, {"hits": 2})
    assert [table.increment(1, {"hits": 60}, create=True) for _ in "12"] == [{"hits": 60}, {"hits": 120}]
    with pytest.raises(RowInvalid):
        table.increment(1, {"hits": 60}, create=True)


@pytest.mark.parametrize("tablets", [1, 3])
def test_ranges_descend_and_prefixes_end_within_a_text(tables, tablets):
    table = tables.open(schema_of({"host": "string key", "name": "string key"}), tablets=tablets)
    rows = [("a\0", "x"), ("a\0b", "x"), ("a\1", "x"), ("db", "user:1"), ("db", "user:2"), ("db", "z"), ("db-1", "x")]
    table.insert_many(rows)
    assert table.get_range(prefix="db") == rows[3:6] and table.get_range(prefix=("db", ...)) == rows[3:]
    assert table.get_range(prefix=("db", "user:")) == rows[3:5] and table.get_range(prefix=("a\0", ...)) == rows[:2]
    assert table.get_range(prefix=("", ...), descending=True) == rows[::-1]
    assert table.get_range(after=rows[5], limit=2, columns="name", descending=True) == [("user:2",), ("user:1",)]
    assert table.get_range(after="db", descending=True) == rows[2::-1]
    assert table.get_range(limit=0, descending=True) == table.get_range("x", "a", descending=True) == []


@pytest.mark.parametrize("follow", [False, True])
def test_a_change_stream_may_begin_at_its_call(table, follow):
    stream = table.changes("now", follow=follow)
    table.insert((4, "Barbara", 40))
    with stream as events:
        first = next(event for event in events if not isinstance(event, str))
    assert isinstance(first, Upserted) and first.rows.to_rows() == [(4, "Barbara", 40)]


class Role(enum.Enum):
    ADMIN = "admin"
    GUEST = "guest"


@dataclasses.dataclass
class Host:
    address: ipaddress.IPv4Address
    id: uuid.UUID
    root: pathlib.PurePosixPath
    wakes: datetime.time
    role: Role


def test_the_value_of_a_field_works_wherever_that_of_its_column_does(tables):
    table = tables.open(schema_of(Host, "address"))
    host = Host(ipaddress.IPv4Address("192.0.2.1"), uuid.uuid4(), pathlib.PurePosixPath("/srv"), datetime.time(6, 30),
                Role.GUEST)
    values = vars(host).copy()
    table.sql(f"INSERT INTO {tables.name} VALUES (?, ?, ?, ?, ?)", params=[*values.values()], writable=True)
    assert table.get_object(Host, host.address) == host
    table.update(values, expect=values)
    for name, value in values.items():
        assert table.scan(table[name] == value).count() == 1
        assert table.sql(f"SELECT count(*) FROM {tables.name} WHERE {name} = ?", params=[value]).fetchall() == [(1,)]
    table.sql(f"DELETE FROM {tables.name} WHERE id = ? AND role = ?", params=[host.id, host.role], writable=True)
    assert table.count() == 0


# -- what differs on a client's table ----------------------------------------------------------------------------------
@following
def test_errors_and_limits_are_those_of_a_tablet(table):
    for call in [lambda: table["age"], lambda: table.scan(columns=["age"]), lambda: table.insert({"id": 4, "age": 1}),
                 lambda: table.get_range(columns=["age"]), lambda: table.increment(1, {"age": 1}),
                 lambda: table.update_where(table["id"] == 1, {"age": 1}), lambda: table.upsert((4, "x" * 70_000, 0)),
                 lambda: table.upsert_many([(4, "x" * 70_000, 0)])]:
        with pytest.raises(InvalidArgument) as raised:
            call()
        assert not isinstance(raised.value, RowInvalid)
    assert table.scan(limit=0).to_dicts() == [] and table.count() == 3
    table.upsert((4, "", 0), timeout=None)
    assert table.delete_where(table["id"] == 4, timeout=None) == 1 and table.get(4, timeout=None) is None


@dataclasses.dataclass
class Before:
    id: int
    name: str


@dataclasses.dataclass
class After:
    id: int
    label: Annotated[str, FormerName("name")]


def transact(table):
    with table.transaction() as t:
        t.update(After(1, "fan"), expect={"label": t.get_object(After, 1).label})


@following
@pytest.mark.parametrize(("call", "result", "label"), [
    (lambda table: table.get_object(After, 1), After(1, "pump"), "pump"),
    (lambda table: table.get_range(columns=["label"])[0].keys(), ["label"], "pump"),
    (lambda table: table.scan(table["label"] == "pump").to_dicts(), [{"id": 1, "label": "pump"}], "pump"),
    (lambda table: table.to_objects(After), [After(1, "pump")], "pump"),
    (lambda table: table.upsert(After(1, "fan")), None, "fan"),
    (lambda table: table.upsert_many([(1, "fan")]), 1, "fan"),
    (lambda table: table.update({"id": 1, "label": "fan"}, expect={"label": "pump"}), None, "fan"),
    (lambda table: table.update_where(table["label"] == "pump", {"label": "fan"}), 1, "fan"),
    (transact, None, "fan")])
def test_the_first_call_after_a_rename_works(tables, call, result, label):
    table = tables.open(schema_of(Before, "id"))
    tables.other.add_missing_columns(After)
    table.insert(Before(1, "pump"))
    altered(tables.other, lambda alterer: alterer.alter_column("name", rename_to="label"))
    if tables.kind == "guest":
        assert table.schema.names == ["id", "label"]        # A guest has a new schema a moment later.
    assert (found := call(table)) == result or list(found) == result
    assert tables.other.get(1)["label"] == label


@following
def test_an_open_table_has_the_columns_that_another_has_added(table, tables):
    for number, call in enumerate([lambda name: table.upsert({"id": 1, name: 5}), lambda name: table.get(1)[name],
                                   lambda name: table.to_dicts()[0][name], lambda name: table.get_range()[0][name],
                                   lambda name: table.upsert_many([{"id": 1, name: 5}])]):
        tables.other.add_missing_columns({f"c{number}": "int64"})
        call(f"c{number}")
    assert table.get(1) == (*ROWS[0], 5, None, None, None, 5)


@pytest.mark.parametrize("kind", [*ON_NODES, *OF_CLIENTS])
def test_several_tablets_are_read_at_one_snapshot(tables):
    def count_up():
        for number in range(1, 10**6):
            for key in range(4):
                tables.other.upsert((key, "", number))
            if has_ended.is_set():
                return

    table, has_ended = tables.open(ACCOUNTS, tablets=4), threading.Event()
    table.insert_many([(key, "", 0) for key in range(4)])
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(count_up)
        try:
            reads = [read() for read in [lambda: table.get_many(range(4)), table.get_range] for _ in range(15)]
        finally:
            has_ended.set()
        writing.result()
    for credits in ([row["credit"] for row in rows] for rows in reads):
        assert credits == sorted(credits, reverse=True) and credits[0] - credits[3] <= 1
