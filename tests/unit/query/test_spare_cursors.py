"""A call of sql() reuses the connection of an earlier one only if nothing can tell."""
import copy
import gc
import subprocess
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pytest

import kudu_storage.client as kudu
from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.table.sql.connection import SqlConnection

duckdb = pytest.importorskip("duckdb")
pytestmark = pytest.mark.frames
SUM = "select sum(id) from t"


def open_tablet(path):
    made = Tablet.open(path, create=schema_of({"id": "int64 key", "name": "string"}), table_name="t")
    made.insert_arrow(pyarrow.table({"id": [1, 2], "name": ["a", "b"]}))
    return made


@pytest.fixture
def tablet(tmp_path):
    with open_tablet(tmp_path) as made:
        yield made


@pytest.fixture
def views_made(monkeypatch):
    names, create = [], SqlConnection._create_view

    def counted(connection, name, source):
        names.append(name)
        return create(connection, name, source)

    monkeypatch.setattr(SqlConnection, "_create_view", counted)
    return names


def test_queries_share_a_view_and_each_has_its_own_time_and_columns(tablet, views_made):
    then = tablet.now()
    assert tablet.sql(SUM).fetchall() == [(3,)]
    tablet.insert_arrow(pyarrow.table({"id": [4]}))
    assert [tablet.sql(SUM, at=at).fetchall() for at in (None, then, None)] == [[(7,)], [(3,)], [(7,)]]
    assert views_made == ["t"]
    assert tablet.sql("from t where id = 1", strings_as_binary=True).fetchall() == [(1, b"a")]
    alterer = tablet.new_table_alterer()
    alterer.add_column("added", kudu.int32, default=7)
    alterer.alter()
    assert tablet.sql("from t where id = 1").fetchall() == [(1, "a", 7)]


@pytest.mark.parametrize("use", [
    lambda relation: relation.fetchall, lambda relation: relation.limit(5).fetchall,
    lambda relation: copy.copy(relation).fetchall,
    lambda relation: lambda reader=relation.to_arrow_reader(): [(reader.read_all()[0][0].as_py(),)]])  # noqa: B008
def test_a_connection_is_not_reused_while_anything_can_read_from_it(tablet, views_made, use):
    read = use(tablet.sql(SUM))
    gc.collect()
    assert (tablet.sql("select count(*) from t").fetchall(), read(), views_made) == ([(2,)], [(3,)], ["t", "t"])


def test_a_later_query_sees_global_settings_and_nothing_else_of_earlier_ones(tablet):
    zone = "select current_setting('TimeZone') from t limit 1"
    tablet.sql(zone).fetchall()
    tablet.sql("set global TimeZone = 'Asia/Tokyo'")
    tablet.sql(f"set TimeZone = 'Europe/Oslo'; {zone}").fetchall()
    assert tablet.sql(zone).fetchall() == [("Asia/Tokyo",)]
    draws = set()
    for _ in range(2):
        tablet.sql("select setseed(0.5) from t").fetchall()
        draws.update(tablet.sql("select random() from t limit 1").fetchall())
    assert len(draws) == 2
    with pytest.raises(duckdb.ConversionException):
        tablet.sql("select name::int from t").fetchall()
    assert tablet.sql(SUM).fetchall() == [(3,)]


def test_a_kept_connection_does_not_keep_its_table_alive(tmp_path):
    with open_tablet(tmp_path) as tablet:
        tablet.sql(SUM).fetchall()
    watched = weakref.ref(tablet)
    del tablet
    gc.collect()
    assert watched() is None


@pytest.mark.real_time
def test_threads_that_share_the_connections_each_get_their_own_time_and_columns(tablet, views_made):
    moments = []
    for key in range(3, 11):
        tablet.insert_arrow(pyarrow.table({"id": [key], "name": [f"n{key}"]}))
        moments.append((key, tablet.now()))

    def ask(number):
        (key, at), as_binary = moments[number % len(moments)], number % 23 == 0
        name = f"n{key}".encode() if as_binary else f"n{key}"
        query, expected = [("from t order by id desc limit 1", (key, name)), (SUM, (key * (key + 1) // 2,)),
                           ("select max(id), count(*) from t", (key, key))][number % 3]
        assert tablet.sql(query, at=at, strings_as_binary=as_binary).fetchall() == [expected]

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(6) as threads:
            list(threads.map(ask, range(400)))
    finally:
        sys.setswitchinterval(interval_s)
    assert len(views_made) < 100


FORKING = """
import os, sys
from kudu_storage.directories import Directories

def total():
    return tables.sql("select sum(id) from t").fetchall()

tables = Directories(sys.argv[1])
tables.sql("set threads = 4")
assert total() == total() == [(3,)]
unread, connection = tables.sql("from t"), tables.duckdb()
for query_count in (0, 2):
    if not (pid := os.fork()):
        assert all(total() == [(3,)] for _ in range(query_count))
        del unread, connection, tables
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0 and total() == [(3,)]
"""


@pytest.mark.real_time
def test_a_forked_child_has_its_own_connections_and_ends_without_those_of_its_parent(tmp_path):
    open_tablet(tmp_path).close()
    subprocess.run([sys.executable, "-c", FORKING, tmp_path], check=True, timeout=60)
