"""A node as one thing: its backups, its metrics, and the scripts that open its directory."""
import resource
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import prometheus_client
import pytest
from support.commands import succeeds
from support.servers.nodes import SCHEMA
from support.waiting import wait_until

from kudu_servers import Node
from kudu_servers.node.directory import read_arguments
from kudu_storage.client import Partitioning
from kudu_storage.errors import InvalidArgument, NotFound


@pytest.fixture
def node(tmp_path):
    with Node.open(tmp_path / "node") as opened:
        for name in "ab":
            opened.table(name, create=SCHEMA).insert((1, name))
        yield opened


def test_a_restore_in_place_fails_no_call_of_a_running_worker(node, tmp_path):
    def work():
        while not has_ended.is_set():
            table.upsert((2, "worker"))
            assert table.get(2) in (None, (2, "worker")) and table.count() and table.get_range()

    saved, table, has_ended = node.backup(backups := tmp_path / "backups"), node.table("a"), threading.Event()
    assert saved["a"].time == saved["b"].time
    table.update((1, "mistake"))
    with pytest.raises(InvalidArgument, match="exist already: a, b"):
        node.restore(backups)
    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            assert node.restore(backups, replace=True) == ["a", "b"]
            assert table.get(1) == (1, "a")
        finally:
            has_ended.set()
        worker.result()
    assert sorted(node.client.list_tables()) == ["a", "b"] and len(node.client.list_soft_deleted_tables()) == 2
    assert node.backup(backups).keys() == {"a", "b"} and node.restore(backups, replace=True) == ["a", "b"]


def test_the_commands_restore_into_a_new_node_but_not_a_backup_that_was_cut_short(node, tmp_path):
    backups = tmp_path / "backups"
    assert "Backed up b" in succeeds("node", "backup", str(tmp_path / "node"), str(backups))
    node.table("a").insert((2, "later"))
    shutil.rmtree(node.backup(backups)["b"].path)
    with pytest.raises(NotFound, match="has a but lacks b"):
        node.restore(backups, replace=True)
    assert "Restored a." in succeeds("node", "restore", str(tmp_path / "new"), str(backups), "--table", "a")
    with Node.open(tmp_path / "new") as new:
        assert new.client.list_tables() == ["a"] and new.table("a").count() == 2


def test_its_status_joins_a_registry(node):
    node.register_metrics(registry := prometheus_client.CollectorRegistry())
    wait_until(lambda: registry.get_sample_value("kudu_node_available", {"node": "local"}) == 1)
    assert registry.get_sample_value("kudu_node_failures_survived", {"node": "local"}) == 0


def test_a_script_serves_with_the_programs_arguments_but_never_insecurely(tmp_path):
    with Node.open(tmp_path, flags={"max_cell_size_bytes": 1 << 20}, insecure=True) as service:
        service.table("t", create=SCHEMA)
        stored = read_arguments(tmp_path)
    with Node.open(tmp_path) as script:
        script.table("t").upsert((1, "x" * 200_000))
        assert read_arguments(tmp_path) == stored and not script._home._supervisor._settings.insecure


def test_an_emptied_master_starts_although_it_has_written_its_clocks_bound_again(tmp_path):
    with Node.open(tmp_path) as node:
        node.table("t", create=SCHEMA).insert((1, "kept"))
    bound = (tmp_path / "tserver" / "clock-bound").read_bytes()
    shutil.rmtree(tmp_path / "master")
    (tmp_path / "master").mkdir(0o700)
    (tmp_path / "master" / "clock-bound").write_bytes(bound)
    with Node.open(tmp_path) as node:
        assert node.table("t").get(1) == (1, "kept")


def test_many_tablets_raise_the_limit_of_open_files(node):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (300, limits[1]))
    try:
        node.table("many", create=SCHEMA, partitioning=Partitioning().add_hash_partitions("id", 20))
        wait_until(lambda: resource.getrlimit(resource.RLIMIT_NOFILE)[0] == limits[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
