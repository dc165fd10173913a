"""A node's tables: their defaults, their two kinds of lookups, and the arguments that a node refuses."""
from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import enum
import errno
import http.client
import itertools
import logging
import os
import pickle
import shutil
import socket

import pytest
from support.ports import reserve_node_address
from support.servers.nodes import SCHEMA
from support.waiting import WAIT_S, in_loop, wait_until

from kudu_servers import Node
from kudu_servers.node.directory import read_record
from kudu_servers.node.servers import NodeServers
from kudu_storage import Tablet, schema_of
from kudu_storage.client import Partitioning
from kudu_storage.errors import (
    ConnectionLost,
    DirectoryLocked,
    InvalidArgument,
    KuduNotFound,
    RowErrors,
    RowExists,
    TabletClosed,
    Timeout,
)
from kudu_storage.fs import Disk


@dataclasses.dataclass
class Person:
    id: int
    name: str


@pytest.fixture
def node(tmp_path):
    with Node.open(tmp_path / "node") as opened:
        yield opened


def forbid_rpcs(monkeypatch, table):
    monkeypatch.setattr(table.client, "_run_direct", lambda _: pytest.fail("the lookup has sent an RPC"))


def test_an_object_writes_back_only_its_changes(node):
    account = dataclasses.make_dataclass("Account", [("id", int), ("label", str), ("credit", int)])
    table = node.table("accounts", create=schema_of(account, "id"))
    table.insert(account(1, "old", 0))
    found = table.get_object(account, 1)
    table.increment(1, {"credit": 5})
    found.label = "new"
    table.update(found)
    found.label = "newer"
    session = table.client.new_session()
    session.apply(table.new_update(found))
    session.flush()
    assert table.get(1) == (1, "newer", 5)


def test_a_node_without_peers_keeps_its_rows_and_its_address_and_logs_no_warning(tmp_path, caplog):
    with Node.open(tmp_path / "node") as node:
        node.table("people", create=schema_of(Person, "id")).upsert(Person(1, "Ada"))
        address = node.address
    with Node.open(tmp_path / "node") as node:
        assert node.table("people").get_object(Person, 1) == Person(1, "Ada")
        status = node.status()
        assert (node.name, node.address, status.members) == ("local", address, {"local": address})
        assert (status.is_available, status.failures_survived, status.problems) == (True, 0, ())
        assert node._home._supervisor is not None
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.real_time
def test_no_other_socket_gets_the_ports_that_a_node_has_chosen(tmp_path, monkeypatch):
    run, refusals = NodeServers.run, []

    async def run_after_rivals(servers, may_go_on):
        port = int(read_record(str(tmp_path)).address.split(":")[1])
        for wanted in (port, port + 1):
            with socket.socket() as rival:
                try:
                    rival.bind(("127.0.0.1", wanted))
                except OSError as error:
                    refusals.append(error.errno)
        await run(servers, may_go_on)

    monkeypatch.setattr(NodeServers, "run", run_after_rivals)
    for _ in ("new", "opened again"):
        Node.open(tmp_path).close()
    assert refusals == [errno.EADDRINUSE] * 4


def test_a_node_without_peers_moves_if_its_port_is_taken(tmp_path):
    with Node.open(tmp_path / "node") as node:
        node.table("t", create=SCHEMA).upsert((1, "kept"))
        port = int(node.address.split(":")[1])
    with socket.create_server(("127.0.0.1", port)), Node.open(tmp_path / "node") as node:
        node.ready(WAIT_S)
        assert not node.address.endswith(f":{port}")
        assert node.table("t").get(1) == (1, "kept")


def test_a_copy_of_a_directory_opens_only_while_the_original_is_closed(tmp_path):
    with Node.open(tmp_path / "original") as node:
        node.table("t", create=SCHEMA).upsert((1, "both"))
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    for key, (running, refused) in enumerate(itertools.permutations(["original", "copy"]), 2):
        with Node.open(tmp_path / running) as node:
            with pytest.raises(DirectoryLocked, match=f"already runs at {node.address}"):
                Node.open(tmp_path / refused)
            table = node.table("t")
            table.upsert((key, running))
            assert [row for row in map(table.get, (1, 2, 3)) if row] == [(1, "both"), (key, running)]


def test_values_are_strict_and_rejected_rows_raise(node):
    table = node.table("t", create=SCHEMA)
    table.insert((1, "one"))
    with pytest.raises(RowExists):
        table.insert((1, "again"))
    with pytest.raises(RowErrors):
        table.insert_many([(2, "two"), (1, "again")])
    with pytest.raises(InvalidArgument):
        node.table("n", create=schema_of({"id": "int64 key", "n": "int32"})).insert((1, 1.5))
    assert node.client.table("t").get(2, consistency="local") == (2, "two")


def test_create_is_compared_with_the_table(node):
    with pytest.raises(KuduNotFound, match="create=schema"):
        node.table("t")
    wider = node.table("t", create=SCHEMA).add_missing_columns(
        schema_of({"id": "int64 key", "value": "string", "more": "int32"}))
    with pytest.raises(InvalidArgument, match="it has a column 'more'"):
        node.table("t", create=SCHEMA)
    assert node.table("t", create=SCHEMA, evolve=True).id == wider.id
    with pytest.raises(InvalidArgument, match="no version column"):
        node.table("t", version_column="more")


def test_a_tablet_that_becomes_a_node_keeps_the_record_of_its_class(tmp_path):
    first, shifted = (schema_of(dataclasses.make_dataclass("User", [("id", int), ("role", enum.Enum("Role", members))]),
                                "id") for members in ("ADMIN GUEST", "OWNER ADMIN GUEST"))
    Tablet.create(tmp_path / "node", first, table_name="users").close()
    with Node.from_tablet(tmp_path / "node") as node, pytest.raises(InvalidArgument, match="the member ADMIN as 1"):
        node.table("users", create=shifted)


def test_a_class_is_checked_without_evolve_too(node):
    def start(members, *more, **options):
        cls = dataclasses.make_dataclass("User", [("id", int), ("role", enum.Enum("Role", members)), *more])
        return node.table("users", create=schema_of(cls, "id"), **options)

    node.table("users", create=schema_of({"id": "int64 key", "role": "int64 not null"}))
    start("ADMIN GUEST")
    with pytest.raises(InvalidArgument, match="stores the member ADMIN as 1"):
        start("OWNER ADMIN GUEST")
    with pytest.raises(InvalidArgument, match="no column 'rank'; try: evolve=True"):
        start("ADMIN GUEST", ("rank", int, 1))
    assert start("ADMIN GUEST OWNER", ("rank", int, 1), evolve=True).schema == start("ADMIN GUEST").schema


def test_a_local_lookup_needs_no_rpc_and_no_majority(nodes, monkeypatch):
    nodes.found()
    table = nodes["c"].table("t", consistency="local")
    table.upsert((7, "own"))
    nodes["c"].ready(WAIT_S)
    nodes.stop("a", "b")
    with monkeypatch.context() as patch:
        forbid_rpcs(patch, table)
        assert table.get(7) == (7, "own") and table.get(8) is None and table.contains(1)
        assert table.get_many([8, 0]) == [None, (0, "first")]
    with pytest.raises(TimeoutError):
        table.get(7, consistency="linearizable", timeout=0.5)


@pytest.mark.parametrize("tablet_count", [1, 3])
def test_local_lookups_see_the_writes_of_their_process_on_every_node(nodes, tablet_count):
    nodes.found()
    partitioning = Partitioning().add_hash_partitions("id", 3) if tablet_count == 3 else None
    nodes["a"].table("own", create=SCHEMA, partitioning=partitioning)
    with Node.open(nodes.directory / "c") as guest:
        for node in [*nodes.values(), guest]:
            node.ready(WAIT_S)
            table = node.table("own", consistency="local")
            for key in range(5):
                table.upsert((key, node.name + str(id(node))))
                assert table.get(key) == (key, node.name + str(id(node)))
            assert [row and row["id"] for row in table.get_many([4, 9, 0, 4])] == [4, None, 0, 4]


def test_a_local_lookup_of_one_key_goes_straight_to_its_tablet(node):
    table = node.table("t", create=SCHEMA, partitioning=Partitioning().add_hash_partitions("id", 3))
    table.upsert_many([(key, str(key)) for key in range(9)])
    node.ready(WAIT_S)
    assert [table._local.get(key) for key in range(10)] == [*((key, str(key)) for key in range(9)), None]
    with pytest.raises(InvalidArgument):
        table.get("no number", consistency="local")


def test_a_process_that_does_not_serve_reads_locally_from_its_own_node(nodes):
    nodes.found()
    with Node.open(nodes.directory / "c") as guest:
        table = guest.table("t", consistency="local")
        nodes.stop("a", "b")
        assert table.get(1, timeout=5) == (1, "first")


def test_a_local_lookup_follows_alterations_and_drops(node):
    before = node.table("t", create=SCHEMA, consistency="local")
    before.upsert((1, "one"))
    after = before.add_missing_columns(schema_of({"id": "int64 key", "value": "string", "more": "int32"}))
    node.ready(WAIT_S)
    assert (after, after.get(1), after.consistency) == (before, (1, "one", None), "local")
    with pytest.raises(InvalidArgument):
        after.get("no number")
    node.client.delete_table("t")
    wait_until(lambda: not node._home.replicas.readable)
    with pytest.raises(KuduNotFound):
        after.get(1)


@pytest.mark.parametrize("arguments", [{"consistency": "strong"}, {"consistency": "local", "linearizable": True},
                                       {"consistency": "local", "at": 1}])
def test_contradictory_lookups_are_refused(node, arguments):
    with pytest.raises(InvalidArgument, match="consistency"):
        node.table("t", create=SCHEMA).get(1, **arguments)


def test_a_pickled_table_keeps_its_defaults(node):
    node.table("t", create=SCHEMA).upsert((1, "one"))
    table = pickle.loads(pickle.dumps(node.table("t", consistency="local")))
    assert table.get(1) == table.get(1, consistency="local") == (1, "one")
    with pytest.raises(RowErrors):
        table.insert_many([(1, "again")])


@in_loop
async def test_asyncio_tables_share_the_writes_of_blocking_ones(tmp_path):
    async with Node.open(tmp_path / "node") as node:
        tables = await asyncio.gather(*(node.async_table("t", create=SCHEMA, consistency="local") for _ in range(3)))
        assert len({table.id for table in tables}) == 1
        await asyncio.gather(*(tables[0].upsert((key, "async")) for key in range(10)))
        await node.async_ready(WAIT_S)
        assert await tables[1].get(9) == node.table("t").get(9, consistency="local") == (9, "async")
        assert await tables[2].get_many([0, 10], consistency="linearizable") == [(0, "async"), None]
        assert (await node.async_status()).is_ready
        with pytest.raises(RowErrors):
            await tables[0].insert_many([(1, "again")])


def test_a_wait_that_times_out_says_what_is_missing(nodes):
    with pytest.raises(Timeout, match=r"opening table 't' took longer than 0\.5 s.*Node b does not respond"):
        nodes.start("a").table("t", create=SCHEMA, timeout=0.5)


def test_a_closed_node_is_refused(node):
    table = node.table("t", create=SCHEMA)
    node.close()
    for use in (node.status, lambda: node.table("t"), lambda: table.get(1)):
        with pytest.raises(TabletClosed):
            use()


@pytest.mark.parametrize(("arguments", "text"), [
    ({"me": "a", "peers": {"a": "192.0.2.1:7050"}}, "without TLS"),
    ({"listen": "0.0.0.0"}, "without TLS"),
    ({"peers": {"a": "127.0.0.1:7050"}}, "me must be one of"),
    ({"me": "A b"}, "a node's name"),
    ({"me": "a", "peers": {"a": "127.0.0.1:7050", "b": "127.0.0.1:7051"}}, "also uses the next one"),
    ({"me": "a", "peers": {"a": "0.0.0.0:7050"}, "insecure": True}, "wildcard"),
    ({"me": "a", "peers": {"a": "127.0.0.1"}}, "no port"),
    ({"peers": ["127.0.0.1:7050"]}, "must be dicts"),
    ({"memory_limit": "1MiB"}, "memory_limit"),
    ({"flags": {"fs_wal_dir": "elsewhere"}}, "does not take the flag"),
    ({"flags": {"max_cell_size_byte": 1}}, "did you mean")])
def test_wrong_arguments_are_refused_before_anything_is_written(tmp_path, arguments, text):
    with pytest.raises(InvalidArgument, match=text):
        Node.open(tmp_path / "node", **arguments)
    assert not (tmp_path / "node").exists()


def test_flags_reach_the_servers(tmp_path):
    with Node.open(tmp_path / "node", flags={"max_cell_size_bytes": 1 << 20}, memory_limit="64MiB") as node:
        node.table("t", create=SCHEMA).upsert((1, "x" * 500_000))
        assert len(node.table("t").get(1)["value"]) == 500_000


def test_another_process_may_create_the_directories_at_the_same_time(tmp_path, monkeypatch):
    class Overtaken(Disk):
        def make_dir(self, path):
            os.mkdir(path)
            super().make_dir(path)

    monkeypatch.setattr("kudu_servers.node.directory.Disk", Overtaken)
    with Node.open(tmp_path / "data/node") as node:
        node.ready(WAIT_S)
        assert node.status().problems == ()


def test_a_file_in_place_of_a_parent_directory_is_refused_with_the_reason(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match=r"File exists|Not a directory"):
        Node.open(tmp_path / "file/node")


@pytest.mark.real_time
def test_web_port_serves_the_pages_of_both_servers(tmp_path):
    port = int(reserve_node_address().split(":")[1])
    with Node.open(tmp_path / "node", web_port=port) as node:
        node.ready(WAIT_S)
        for one in (port, port + 1):
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", one, timeout=WAIT_S)) as connection:
                connection.request("GET", "/metrics")
                assert connection.getresponse().status == 200


def test_a_port_that_is_taken_fails_the_opening(tmp_path):
    address = reserve_node_address()
    with socket.create_server(("127.0.0.1", int(address.split(":")[1]))), pytest.raises(ConnectionLost):
        Node.open(tmp_path / "node", me="a", peers={"a": address})
    with Node.open(tmp_path / "node", me="a", peers={"a": address}) as node:
        node.ready(WAIT_S)


@pytest.mark.slow
def test_a_tablet_becomes_a_first_node_that_grows(nodes):
    with Tablet.open(nodes.directory / "a", create=SCHEMA) as tablet:
        tablet.insert((1, "embedded"))
    with pytest.raises(InvalidArgument, match="from_tablet"):
        nodes.start("a")

    def start(name, directory):
        nodes[name] = Node.from_tablet(nodes.directory / directory, table_name="t", me=name, peers=nodes.peers("abc"))

    for name in "abc":
        start(name, f"mistyped {name}" if name == "a" else name)
    with pytest.raises(Timeout, match="No node that responds has a catalog"):
        nodes["a"].ready(1)
    nodes.stop("a")
    start("a", "a")
    for name in "bc":
        nodes["a"].add(name, nodes[name].address)
    nodes.wipe("a")
    start("a", "a")
    assert nodes.keys_on("a") == [1]
