"""`dry_run` and `check_first` find a statement's failure before it has written a row."""
import pickle

import pytest

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, RowErrors, RowExists, Unsupported
from kudu_storage.table.sql import row_writer, write_checks

duckdb = pytest.importorskip("duckdb")
pytestmark = pytest.mark.frames
CHECKS = [{"dry_run": True}, {"check_first": True}]


@pytest.fixture
def tablet(tmp_path, monkeypatch):
    monkeypatch.setattr(row_writer, "_BATCH_ROWS", 10)
    schema = schema_of({"name": "string key", "day": "date key", "price": "decimal(9, 2)", "note": "string"})
    with Tablet.create(tmp_path / "t", schema, table_name="t", durability="os") as made:
        made.sql("insert into t select 'a', date '2026-01-01' + range::int, if(range < 99, 10, 0.05), null "
                 "from range(100)", writable=True)
        yield made


def rows_of(tablet):
    return sorted(tablet.scanner().read_all_tuples())


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize(("statement", "reason"), [
    ("update t set price = price * 1.1", "0.055"), ("update t set price = if(price > 1, 1, error('late'))", "late"),
    ("update t set note = repeat('x', if(price > 1, 1, 70000))", "cell size"),
    ("upsert into t (name, day) select 'b', if(price > 1, day, null) from t", "not nullable")])
def test_a_late_failure_is_found_before_the_first_write(tablet, check, statement, reason):
    before = rows_of(tablet)
    with pytest.raises((duckdb.Error, InvalidArgument), match=f"(?s){reason}.*no row is written"):
        tablet.sql(statement, writable=True, **check)
    assert rows_of(tablet) == before


def test_a_statement_that_stops_halfway_names_the_checks(tablet):
    with pytest.raises(duckdb.Error, match=r"90 rows are written.*check_first=True.*dry_run=True"):
        tablet.sql("update t set price = price * 1.1", writable=True)


@pytest.mark.parametrize("options", [{}, *CHECKS])
def test_duplicate_keys_are_predicted_exactly_and_shown_as_they_were_written(tablet, options):
    with pytest.raises(RowErrors, match=r"\{'name': '[ab]', 'day': '2026-01-0[12]'\}") as caught:
        tablet.sql("set default_collation = 'nocase'; insert into t (name, day) values ('a', '2026-01-02'), "
                   "('A', '2026-01-02'), ('b', '2026-01-01'), ('b', '2026-01-01')", writable=True, **options)
    errors = pickle.loads(pickle.dumps(caught.value)).errors
    assert (caught.value.count, tablet.count()) == (2, 100 if options else 102)
    assert sorted((type(error), *error.key.values()) for error in errors) == [(RowExists, "a", 20455),
                                                                              (RowExists, "b", 20454)]
    assert all("2026-01" in str(error) for error in errors)


def test_a_dry_run_counts_rows_and_changes_nothing(tablet):
    assert tablet.sql("delete from t where price > 1", writable=True, dry_run=True).fetchall() == [(99,)]
    with pytest.raises(Unsupported, match="dry run"):
        tablet.sql("alter table t drop column note", writable=True, dry_run=True)
    with pytest.raises(InvalidArgument, match="requires writable=True"):
        tablet.sql("delete from t", dry_run=True)
    assert (tablet.count(), len(tablet.schema)) == (100, 4)


def test_the_rows_that_were_checked_are_written_also_from_a_file(tablet, monkeypatch):
    monkeypatch.setattr(write_checks, "_IN_MEMORY_BYTES_MAX", 100)
    done = tablet.sql("create temp sequence numbers; update t set price = nextval('numbers')", writable=True,
                      check_first=True)
    assert (done.fetchall(), sorted(row[2] for row in rows_of(tablet))) == ([(100,)], list(range(1, 101)))


@pytest.mark.parametrize("check", CHECKS)
def test_an_upsert_of_an_immutable_column_is_checked_for_existing_rows(tablet, check):
    tablet.sql("alter table t add column fixed int immutable", writable=True)
    before = rows_of(tablet)
    with pytest.raises(RowErrors, match="immutable"):
        tablet.sql("upsert into t (name, day, fixed) values ('new', '2026-01-01', 1), ('a', '2026-01-01', 1)",
                   writable=True, **check)
    assert rows_of(tablet) == before


@pytest.mark.parametrize("options", [{}, *CHECKS])
@pytest.mark.parametrize(("character", "count_max"), [("'x'", 16378), ("chr(0)", 8189)])
def test_long_keys_are_predicted_exactly(tablet, options, character, count_max):
    with pytest.raises(RowErrors, match="encoded key") as caught:
        tablet.sql(f"upsert into t select repeat({character}, if(range % 100 = 0, {count_max} + range // 500, 1)), "
                   "date '1970-01-01' + range::int, 1, repeat('n', if(range = 7, 30000, 1)) from range(700)",
                   writable=True, **options)
    assert [error.key["day"] for error in caught.value.errors] == [500, 600]
    assert (caught.value.count, tablet.count()) == (2, 100 if options else 798)


@pytest.mark.parametrize("shared", [False, True])
def test_only_new_keys_are_checked_against_the_tablets_own_limit(tmp_path, shared):
    def write(statement):
        return tablet.sql(statement, writable=True, check_first=True).fetchall()

    with Tablet.create(tmp_path / "t", schema_of({"k": "string key"}), table_name="t", max_key_size=20000,
                       shared=shared) as tablet:
        assert write("insert into t values (repeat('x', 20000))") == [(1,)]
        with pytest.raises(RowErrors, match="no row is written"):
            write("insert into t values ('a'), (repeat('x', 20001))")
    with Tablet.open(tmp_path / "t", shared=shared) as tablet:
        assert write("delete from t") == [(1,)]


@pytest.mark.parametrize("options", [{}, *CHECKS])
def test_upserts_without_a_version_are_predicted_exactly(tmp_path, options):
    schema = schema_of({"k": "int32 key", **dict.fromkeys("abcdefg", "string"), "v": "int64", "z": "decimal(20, 2)"})
    with Tablet.create(tmp_path / "t", schema, table_name="t", version_column="v", durability="os") as tablet:
        for rows, keys in (("(k, b, v, z) values (1, 'x', 1, 1), (2, null, null, 1), (3, null, 1, null), "
                            "(4, '', null, null)", [2, 4]), ("(k) values (5)", [5])):
            with pytest.raises(RowErrors, match="version column") as caught:
                tablet.sql(f"upsert into t {rows}", writable=True, **options)
            assert [error.key["k"] for error in caught.value.errors] == keys
        assert tablet.count() == (0 if options else 2)
        assert tablet.sql("insert into t (k) values (6)", writable=True, **options).fetchall() == [(1,)]
