"""What scans derive from a schema does not outlive it. A node has a client and both kinds of servers in one process."""
from __future__ import annotations

import gc
from collections import Counter
from itertools import chain, starmap

import pytest
from support.servers.nodes import SCHEMA
from support.waiting import wait_until

from kudu_servers import Node
from kudu_storage import Tablet

DERIVED = {"AskedColumns", "BlockReader", "RowLayout", "ScanColumns", "ScanSettings", "ShortPlan", "ShortReader",
           "_Shape"}


def derived_objects():
    gc.collect()
    # One call makes and drops the list of objects: another thread cannot finish a tuple to which that list refers.
    classes = list(map(type, chain.from_iterable(starmap(gc.get_objects, [()]))))
    return Counter(one.__name__ for one in classes if one.__name__ in DERIVED)


def read_in_all_ways(table):
    table.upsert({"id": 1, "value": "one"})
    assert table.get(1)["value"] == table.get_many([1, 2])[0]["value"] == "one"
    assert table.get_range(0, 9) == [(1, "one", *[None] * (len(table.schema) - 2))]
    assert len(table.scanner().read_all_tuples()) == table.count() == 1
    assert len(table.scanner().add_predicate(table["id"] == 1).read_all_tuples()) == 1


def assert_levels_off(change):
    """Anything that is kept for each change would gain six objects. A task that is about to end may hold a few."""
    for number in range(2):
        change(number)
    before = derived_objects()
    for number in range(2, 8):
        change(number)
    wait_until(lambda: max((derived_objects() - before).values(), default=0) < 3, "the old schemas' objects to go")


@pytest.fixture
def node(tmp_path):
    with Node.open(tmp_path) as opened:
        yield opened


def test_a_tablet_keeps_nothing_for_its_former_schemas(tmp_path):
    def alter(number):
        alterer = tablet.new_table_alterer()
        alterer.add_column(f"added{number}", "int64")
        alterer.alter()
        read_in_all_ways(tablet)

    with Tablet.open(tmp_path, create=SCHEMA) as tablet:
        assert_levels_off(alter)


def test_a_server_keeps_nothing_for_the_former_schemas_of_a_table(node):
    def alter(number):
        alterer = node.client.new_table_alterer(node.table("t"))
        alterer.add_column(f"added{number}", "int64")
        alterer.alter()
        read_in_all_ways(node.table("t"))

    node.table("t", create=SCHEMA)
    assert_levels_off(alter)


def test_a_server_keeps_nothing_for_the_schemas_of_dropped_tables(node):
    def create_and_drop(number):
        read_in_all_ways(node.table(f"t{number}", create=SCHEMA))
        node.client.delete_table(f"t{number}")

    assert_levels_off(create_and_drop)
