"""A node's tables after swaps, without a majority, and in transactions that lose their leader or their hold."""
import asyncio
import dataclasses
import datetime
import enum
import pickle
import threading

import pytest
from support.servers.nodes import SCHEMA
from support.waiting import WAIT_S, in_loop, wait_until

from kudu_servers import Node
from kudu_storage import Tablet, schema_of
from kudu_storage.client import Client, Partitioning, staging
from kudu_storage.errors import InvalidArgument, KuduNotFound, RowInvalid, TransactionAborted


@pytest.fixture
def node(tmp_path):
    with Node.open(tmp_path / "node") as opened:
        opened.table("t", create=SCHEMA).insert((1, "old"))
        yield opened


def swap(node):
    node.table("restored", create=SCHEMA).insert((1, "restored"))
    node.table("t").new_table_alterer().rename("replaced").alter()
    node.table("restored").new_table_alterer().rename("t").alter()


def in_transaction(table):
    with table.transaction() as t:
        t.update({"id": 1, "value": t.get(1)["value"] + "!"})


CALLS = [lambda table: table.get(1), lambda table: table.get(1, consistency="local"), lambda table: table.get_range(),
         lambda table: table.get_range(consistency="local"), lambda table: table.to_rows(), in_transaction,
         lambda table: table.sql("FROM t").fetchall(), lambda table: table.upsert((2, "new")),
         lambda table: table.upsert_many([(3, "new")]), lambda table: table.delete_where(table["id"] == 3)]


@pytest.mark.parametrize("is_dropped", [False, True])
def test_after_a_swap_a_nodes_table_follows_its_name(node, is_dropped):
    tables, pickled = [node.table("t") for _ in CALLS], pickle.dumps(node.table("t"))
    assert all(table.get(1, consistency="local") == (1, "old") for table in tables)
    swap(node)
    if is_dropped:
        node.client.delete_table("replaced")
    for call, table in zip(CALLS, tables, strict=True):
        assert "old" not in str(call(table))
    assert pickle.loads(pickled).get_range() == node.table("t").get_range() == [(1, "restored!"), (2, "new")]
    assert is_dropped or node.table("replaced").get_range() == [(1, "old")]


@in_loop
async def test_after_a_swap_a_table_for_asyncio_follows_its_name(node):
    writer, reader, scanned = [await node.async_table("t") for _ in range(3)]
    await asyncio.to_thread(swap, node)
    await asyncio.gather(writer.insert((2, "new")), writer.insert((3, "new")))
    assert await reader.get(1) == (1, "restored") and await scanned.count() == 3
    await (await node.async_client()).close()


def test_after_a_swap_a_clients_table_raises_but_not_after_a_rename(node):
    def in_session(table):
        with table.new_session() as session:
            session.apply(table.new_upsert((2, "new")))

    with Client(node.masters) as client:
        table = client.table("t")
        node.table("t").new_table_alterer().rename("renamed").alter()
        table.upsert((1, "renamed"))
        node.table("renamed").new_table_alterer().rename("t").alter()
        swap(node)
        for call in [*CALLS, in_session, lambda table: list(table.changes(follow=False))]:
            with pytest.raises(Exception, match="was replaced") as raised:
                call(table)
            assert isinstance(raised.value, KuduNotFound) or call in (CALLS[6], in_session)
    assert node.table("replaced").get_range() == [(1, "renamed")]


def test_a_row_for_a_dropped_column_is_rejected_and_the_others_are_written(node):
    table = node.table("t")
    node.table("t").new_table_alterer().drop_column("value").alter()
    with pytest.raises(Exception, match="no column named 'value'") as raised:
        table.insert_many([{"id": 2}, {"id": 3, "value": "x"}])
    assert [(type(error), error.key) for error in raised.value.errors] == [(RowInvalid, {"id": 3})]
    assert table.get_range() == [(1,), (2,)]


def test_a_row_is_not_written_to_a_column_that_has_taken_the_name_of_its_own(node):
    table, alterer = node.table("t"), node.table("t").new_table_alterer()
    alterer.alter_column("value", rename_to="former")
    alterer.add_column("value", "string")
    alterer.alter()
    with pytest.raises(RowInvalid, match="write the row again"):
        table.upsert((2, "new"))
    table.upsert((2, "new"))
    assert table.get(2) == (2, "new", None)


def test_a_member_is_not_written_to_a_restored_table_that_has_not_recorded_it(node, tmp_path):
    role, shifted = enum.StrEnum("Role", {"GUEST": "g"}), enum.StrEnum("Role", {"GUEST": "x", "ADMIN": "g"})
    node.backup(tmp_path / "backups")
    (table := node.table("t")).upsert((1, role.GUEST))
    node.restore(tmp_path / "backups", replace=True)
    with pytest.raises(RowInvalid, match="write the row again"):
        table.upsert((2, role.GUEST))
    table.upsert((2, role.GUEST))
    with pytest.raises(InvalidArgument, match="stores the member"):
        table.get_object(dataclasses.make_dataclass("User", [("id", int), ("value", shifted)]), 2)


def test_a_transaction_that_another_write_has_overtaken_is_aborted(node, monkeypatch):
    monkeypatch.setattr(staging, "HOLD_S", 0.05)
    monkeypatch.setattr(staging.TableStaging, "_renew", lambda *_: None)        # as in a process that has stopped
    table = node.table("t")
    with pytest.raises(TransactionAborted), table.transaction() as t:
        (writer := threading.Thread(target=table.upsert, args=[(1, "overtaken")])).start()
        writer.join()
        t.update({"id": 1, "value": t.get(1)["value"] + "!"})
        assert t.get(1) == (1, "old!")
    assert table.get(1) == (1, "overtaken")


def test_a_transaction_stays_within_one_tablet(node):
    schema = schema_of({"owner": "int64 key", "id": "int64 key"})
    table = node.table("split", create=schema, partitioning=Partitioning().add_hash_partitions("owner", 4))
    with table.transaction() as t:
        t.insert((1, 1))
        t.insert((1, 2))
        assert t.get_range(prefix=1) == t.scan(t["owner"] == 1).to_rows() == [(1, 1), (1, 2)]
    with pytest.raises(InvalidArgument, match="within one tablet"), table.transaction() as t:
        for owner in range(2, 20):
            t.insert((owner, 1))
    assert table.count() == 2


def test_a_transaction_sees_a_range_that_another_client_has_added(node):
    ranges = Partitioning().set_range_partition_columns(["id"])
    ranges.add_range_partition({"id": 0}, {"id": 10})
    table = node.table("ranges", create=SCHEMA, partitioning=ranges)
    with Client(node.masters) as other:
        alterer = other.table("ranges").new_table_alterer()
        alterer.add_range_partition({"id": 10}, {"id": 20})
        alterer.alter().insert((11, "new"))
    with table.transaction() as t:
        assert t.get(11) == (11, "new")


def test_a_scanner_takes_a_predicate_on_a_column_that_is_newer_than_itself(node):
    scanner = (table := node.table("t")).scanner()
    node.table("t").add_missing_columns({"more": "int64"})
    assert scanner.add_predicate(table["more"].is_null()).to_rows() == [(1, "old", None)]


def test_a_tablet_that_becomes_a_node_keeps_its_ttl(tmp_path):
    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "seen": "timestamp"}), ttl=("seen", 1)):
        pass
    with Node.from_tablet(tmp_path, table_name="t") as node:
        (table := node.table("t")).insert((1, datetime.datetime.now(datetime.UTC)))
        wait_until(lambda: not table.count())


def test_a_new_leader_aborts_a_transaction(nodes):
    nodes.found()
    with Client(nodes["a"].masters) as client:
        with pytest.raises(TransactionAborted), (table := client.table("t")).transaction() as t:
            t.delete(0)
            leader = t._staging._tablet.leader.address
            nodes.stop(next(name for name, address in nodes.addresses.items() if address == str(leader)))
        with table.transaction() as t:
            t.delete(1)
        assert [row["id"] for row in table.get_range()] == [0, 2]


def test_local_reads_of_every_form_need_no_majority(nodes):
    nodes.found()
    table = nodes["a"].table("split", create=SCHEMA, partitioning=Partitioning().add_hash_partitions("id", 2),
                             consistency="local", timeout=WAIT_S)
    nodes["b"].table("split").insert_many(rows := [(key, "x") for key in range(6)])
    nodes.settle()
    wait_until(lambda: table.scanner().ordered().to_rows() == rows)
    nodes["a"].table("split").now()
    nodes.settle()
    nodes.stop("b", "c")
    assert table.scanner().ordered().to_rows() == table.get_range() == rows
    assert table.get_range(limit=2, descending=True) == rows[:3:-1]
    assert table.scan(table["value"] == "x", "id").count() == 6
    assert table.sql("FROM split ORDER BY id").fetchall() == rows
    assert table.sql("SELECT id FROM split ORDER BY id DESC LIMIT 1").fetchall() == [(5,)]
