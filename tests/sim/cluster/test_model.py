"""The model accepts what the product may do, and rejects each kind of bad history."""
import random

import pytest

from sim.cluster.model.rows import Operation, Outcome, Read
from sim.cluster.model.tables import ID_COLUMN, LIVE, RANGE_WIDTH, Snapshot, Table
from sim.cluster.violation import Violation

COLUMNS = ["key", "value"]


@pytest.fixture
def table():
    return Table("id", "t", COLUMNS, ranges=[0, 1])


def write(table, kind, key, value=None, outcome=Outcome.APPLIED, *, after=0, until=10):
    operations = [Operation(kind, key, {} if value is None else {"value": value})]
    table.rows.begin(operations, after)
    return table.rows.end(operations, [outcome], until)


def scan(table, rows, floors=None, columns=COLUMNS, **options):
    read = Read("scan", dict(table.rows.known) if floors is None else floors, **options)
    return table.check_read(read, columns, rows)


@pytest.mark.parametrize(("rows", "problem"), [
    ([], "misses a write"),
    ([(1, 10)], "misses a write"),
    ([(1, 11), (2, 20)], "misses a write"),
    ([(1, 12)], "no accepted write"),
    ([(1, 11), (3, 30)], "no accepted write"),
    ([(1, 11), (1, 11)], "a key twice"),
])
def test_a_scan_must_return_exactly_the_acknowledged_rows(table, rows, problem):
    write(table, "insert", 1, 10)
    write(table, "update", 1, 11)
    write(table, "insert", 1, 12, Outcome.ALREADY_PRESENT)
    write(table, "upsert", 2, 20)
    write(table, "delete", 2)
    scan(table, [(1, 11)])
    with pytest.raises(Violation, match=problem):
        scan(table, rows)


@pytest.mark.parametrize(("rows", "order", "problem"), [
    ([(2, 20), (1, 10)], 1, "out of order"),
    ([(1, 10), (3, 30)], 1, "misses a write"),
    ([(2, 20), (1, 10)], -1, "misses a write"),
    ([(3, 30)], 0, "misses a write"),
    ([(1, 10), (2, 20), (3, 30)], 0, "exceeds its limit"),
])
def test_a_scan_with_a_limit_must_return_the_first_rows_of_its_order(table, rows, order, problem):
    for key in (1, 2, 3):
        write(table, "insert", key, 10 * key)
    scan(table, [(3, 30), (1, 10)], limit=2)
    scan(table, [(30,), (20,)], columns=["value"], limit=2, order=-1)
    with pytest.raises(Violation, match=problem):
        scan(table, rows, limit=2, order=order)


def test_a_count_must_include_the_acknowledged_rows_and_may_include_the_unknown_ones(table):
    write(table, "insert", 1, 10)
    write(table, "insert", 2, 20, Outcome.UNKNOWN)
    read = Read("scan", dict(table.rows.known))
    for count in (1, 2):
        table.rows.check_count(read, count)
    for count in (0, 3):
        with pytest.raises(Violation, match="counts other rows"):
            table.rows.check_count(read, count)


def test_a_copy_must_keep_the_rows_of_a_table_that_was_dropped_since(table):
    write(table, "insert", 1, 10)
    table.may_be_dropped = True
    scan(table, [])
    with pytest.raises(Violation, match="misses a write"):
        scan(table, [], is_of_copy=True)


def test_an_insert_that_is_applied_twice_shows_in_its_outcome(table):
    with pytest.raises(Violation, match="'already present' instead of 'applied'"):
        write(table, "insert", 1, 10, Outcome.ALREADY_PRESENT)


def test_a_lost_insert_shows_in_the_outcome_of_the_next_write(table):
    write(table, "insert", 1, 10)
    with pytest.raises(Violation, match="'not found' instead of 'applied'"):
        write(table, "update", 1, 11, Outcome.NOT_FOUND)


def test_a_write_with_an_unknown_outcome_may_take_effect_late_but_is_not_undone(table):
    write(table, "insert", 1, 10)
    write(table, "update", 1, 11, Outcome.UNKNOWN)
    assert table.rows.take(random.Random(0), [1, 2], 2) == [2]
    scan(table, [(1, 10)])
    scan(table, [(1, 11)])
    with pytest.raises(Violation, match="misses a write"):
        scan(table, [(1, 10)])


def test_operations_on_a_row_keep_their_order_once_they_are_acknowledged(table):
    operations = [Operation("upsert", 1, {"value": value}) for value in (10, 11)]
    table.rows.begin(operations)
    scan(table, [(1, 11)])
    scan(table, [(1, 10)])
    table.rows.end(operations, [Outcome.APPLIED] * 2)
    with pytest.raises(Violation, match="misses a write"):
        scan(table, [(1, 10)])


def test_a_scan_without_a_promise_may_be_stale(table):
    first = write(table, "insert", 1, 10)
    write(table, "update", 1, 11)
    assert scan(table, [], floors={}) == {1: 0}
    assert scan(table, [(1, 10)], floors={}) == first


def test_predicates_and_limits_hide_only_what_they_should(table):
    write(table, "insert", 1, 10)
    write(table, "insert", 2, 20)
    for options in ({"covers": lambda key: key == 2}, {"value_min": 11}, {"limit": 1}):
        scan(table, [(2, 20)], **options)
        with pytest.raises(Violation, match="misses a write"):
            scan(table, [], **options)
        with pytest.raises(Violation, match=r"did not select|exceeds its limit"):
            scan(table, [(1, 10), (2, 20)], **options)


def test_a_snapshot_has_the_writes_before_it_and_none_after_it(table):
    write(table, "insert", 1, 10, until=100)
    write(table, "update", 1, 11, after=200, until=300)
    scan(table, [(1, 10)], table.rows.before(150), snapshot=150)
    for rows, problem in (([], "misses a write"), ([(1, 11)], "after its snapshot")):
        with pytest.raises(Violation, match=problem):
            scan(table, rows, table.rows.before(150), snapshot=150)


def test_a_snapshot_does_not_change_and_a_diff_leads_to_the_next(table):
    start, end = Snapshot(1, {1: 10, 2: 20}, 0), Snapshot(2, {1: 11}, 0)
    table.check_snapshot(start, {1: 10, 2: 20})
    with pytest.raises(Violation, match="has changed"):
        table.check_snapshot(start, {1: 10})
    table.check_diff(start, end, bool, [(1, 11, False), (2, 20, True)])
    with pytest.raises(Violation, match="diff scan"):
        table.check_diff(start, end, bool, [(1, 11, False)])


def test_an_added_column_has_its_default_under_each_of_its_names(table):
    write(table, "insert", 1, 10)
    table.rows.defaults["added"] = 7
    scan(table, [(1, 10, 7)], columns=[*COLUMNS, "added~2"])
    with pytest.raises(Violation, match="no accepted write"):
        scan(table, [(1, 10, None)], columns=[*COLUMNS, "added"])


def test_only_the_rows_of_a_dropped_range_may_vanish(table):
    write(table, "insert", 1, 10)
    write(table, "insert", RANGE_WIDTH, 20)
    table.begin_ddl([], [("range", 1)])
    scan(table, [(1, 10)])
    with pytest.raises(Violation, match="misses a write"):
        scan(table, [(RANGE_WIDTH, 20)])


def test_an_auto_incrementing_id_is_not_reused_after_its_row_is_deleted():
    columns = [*COLUMNS, ID_COLUMN]
    table = Table("id", "t", columns)
    write(table, "insert", 1, 10)
    scan(table, [(1, 10, 5)], columns=columns)
    with pytest.raises(Violation, match="id has changed"):
        scan(table, [(1, 10, 6)], columns=columns)
    write(table, "delete", 1)
    write(table, "insert", 2, 20)
    with pytest.raises(Violation, match="id is reused"):
        scan(table, [(2, 20, 5)], columns=columns)


def test_ddl_may_or_may_not_show_until_it_is_acknowledged(table):
    before, change = set(table.certain), ([("name", "u")], [("name", "t")])
    after = before ^ {("name", "u"), ("name", "t")}
    table.begin_ddl(*change)
    table.check_definition(before)
    table.check_definition(after)
    table.end_ddl(*change)
    table.check_definition(after)
    for facts in (before, after - {LIVE}, after | {("column", "dropped")}):
        with pytest.raises(Violation, match="the catalog"):
            table.check_definition(facts)
