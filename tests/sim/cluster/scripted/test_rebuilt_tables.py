"""After `master unsafe_rebuild` with stale or absent servers, a scan returns all rows of its table, or fails."""
import json
import re
import shutil

import pytest
from support.commands import refusal, run_ours, succeeds
from support.servers.both_engines import wait_for_ksck
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.master.rules import rebuilding
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.errors import ClusterError
from sim.cluster.local_cluster import SimulatedCluster

THIRDS = [(0, 10), (10, 20), (20, 30)]


def lose_catalog(cluster, servers=None):
    """Return the command that rebuilds it from these servers, or from all."""
    [master] = cluster.masters
    cluster.kill(master)
    shutil.rmtree(master.folder)
    return ("master", "unsafe_rebuild", *(server.address for server in servers or cluster.tservers),
            f"--fs_wal_dir={master.folder}")


def scanned(cluster, name="t"):
    """The keys that a new client reads, or its error."""
    with cluster.connect() as client:
        try:
            return keys_of(client.table(name), timeout_ms=2000)
        except ClusterError as error:
            return error


def wait_for_deletions(servers, replica_count):
    wait_until(lambda: sum(succeeds("remote_replica", "list", server.address).count("Tablet id:")
                           for server in servers) == replica_count, "the deletion of replicas")


@pytest.mark.slow
def test_dropped_tables_and_ranges_do_not_return_from_a_stale_server(cluster, client):
    stale, *others = cluster.tservers
    for name in ("t", "gone", "trimmed"):
        write_keys(create_ranged(client, name, THIRDS[:2]), range(20))
    cluster.kill(stale)
    client.delete_table("t")
    client.delete_table("gone")
    alterer = client.new_table_alterer(client.table("trimmed"))
    alterer.drop_range_partition({"id": 0}, {"id": 10})
    alterer.alter()
    write_keys(create_ranged(client, "t", THIRDS[2:], replicas=1), range(20, 30))
    wait_for_deletions(others, 3)
    rebuild = lose_catalog(cluster)
    cluster.restart(stale)
    assert succeeds(*rebuild).count("its tablet was dropped") == 5
    cluster.restart(*cluster.servers)
    assert sorted(succeeds("table", "list", cluster.master_addresses).split()) == ["t", "trimmed"]
    assert (scanned(cluster), scanned(cluster, "trimmed")) == (list(range(20, 30)), list(range(10, 20)))


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2)], ids=["two tablet servers"])
def test_the_operator_chooses_between_two_working_tables_of_one_name(cluster, client):
    dropped = create_ranged(client, "t", THIRDS[:1], replicas=1)
    write_keys(dropped, range(10))
    cluster.kill(stale := cluster.leader(dropped))
    client.delete_table("t")
    write_keys(create_ranged(client, "t", THIRDS[1:2], replicas=1), range(10, 20))
    rebuild = lose_catalog(cluster)
    cluster.restart(stale)
    assert f"{dropped.id} on {stale.address}" in refusal(*rebuild)
    assert "with the ID typo" in refusal(*rebuild, "--leave_out=typo")
    assert not cluster.masters[0].folder.exists()
    succeeds(*rebuild, f"--leave_out={dropped.id}")
    cluster.restart(*cluster.servers)
    assert scanned(cluster) == list(range(10, 20))


def alter_first_third(client, *steps):
    alterer = client.new_table_alterer(client.table("t"))
    for step in steps:
        getattr(alterer, f"{step}_range_partition")({"id": 0}, {"id": 10})
    return alterer.alter()


def replica_ids(server):
    return re.findall(r"Tablet id: (\w+)", succeeds("remote_replica", "list", server.address))


def only_on(cluster, chosen):
    """Make the master place new replicas on one server."""
    for server in cluster.tservers:
        succeeds("tserver", "state", "exit_maintenance" if server is chosen else "enter_maintenance",
                 cluster.master_addresses, server.uuid)


@pytest.mark.slow
@pytest.mark.parametrize("tables", [(), ("--tables=t",)], ids=["new catalog", "some tables"])
def test_a_dropped_tablet_is_not_adopted_and_does_not_keep_out_its_successor(cluster, client, tables):
    [master], (stale, late, present) = cluster.masters, cluster.tservers
    only_on(cluster, present)
    create_ranged(client, "t", THIRDS[1:2], replicas=1)
    only_on(cluster, stale)
    write_keys(alter_first_third(client, "add"), [0, 10])
    [dropped] = replica_ids(stale)
    only_on(cluster, late)
    cluster.kill(stale)
    write_keys(alter_first_third(client, "drop", "add"), [1])
    cluster.kill(master, late)
    rebuild = ("master", "unsafe_rebuild", present.address, f"--fs_wal_dir={master.folder}", *tables)
    if tables:      # the catalog remembers the drop, also through a second rebuild
        succeeds(*rebuild)
        succeeds(*rebuild)
        cluster.restart(master, present, stale)
        wait_for_deletions([stale], 0)
    else:
        shutil.rmtree(master.folder)
        cluster.restart(stale, wait=False)
        wait_until(lambda: dropped in run_ours("remote_replica", "list", stale.address).stdout, "the stale server")
        succeeds(*rebuild, stale.address, f"--leave_out={dropped}")
        cluster.restart(master, present, stale)
        wait_until(lambda: "stays out of the catalog" in master.log(), "the master's decision")
        assert replica_ids(stale) == [dropped]
    assert scanned(cluster) == [10]
    cluster.restart(late)
    wait_until(lambda: scanned(cluster) == [1, 10], "the successor")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
def test_a_left_out_tablet_does_not_replace_its_placeholder_until_a_rebuild_takes_it(cluster, client):
    write_keys(create_ranged(client, "t", THIRDS[:1], buckets=2, replicas=1), range(10))
    [master], [server] = cluster.masters, cluster.tservers
    before = replica_ids(server)
    cluster.kill(master)
    rebuild = ("master", "unsafe_rebuild", server.address, f"--fs_wal_dir={master.folder}", "--tables=t")
    succeeds(*rebuild, f"--leave_out={before[0]}", "--allow_missing_tablets")
    cluster.restart(master)
    wait_until(lambda: "stays out of the catalog" in master.log(), "the master's decision")
    assert isinstance(scanned(cluster), ClusterError) and replica_ids(server) == before
    cluster.kill(master)
    succeeds(*rebuild)
    cluster.restart(master)
    assert scanned(cluster) == list(range(10))


@pytest.mark.slow
def test_a_missing_hash_bucket_fails_scans_until_its_server_returns_or_it_is_replaced(cluster, client):
    write_keys(create_ranged(client, "t", [(0, 30)], buckets=3, replicas=1), range(30))
    late, lost, present = cluster.tservers
    cluster.kill(late, lost)
    rebuild = lose_catalog(cluster)
    assert re.search(rf"lacks 2 tablet.*also {late.address}, {lost.address}", refusal(*rebuild), re.DOTALL)
    succeeds(*rebuild, "--allow_missing_tablets")
    cluster.restart(*cluster.masters, present)
    assert isinstance(scanned(cluster), ClusterError)
    cluster.restart(late)

    def unavailable():
        report = json.loads(run_ours("cluster", "ksck", cluster.master_addresses, "--ksck_format=json_compact").stdout)
        return [tablet["id"] for tablet in report["tablet_summaries"] if tablet["health"] == "UNAVAILABLE"]

    wait_until(lambda: len(unavailable()) == 1, "the late server's tablet")
    assert isinstance(scanned(cluster), ClusterError)
    succeeds("tablet", "unsafe_replace_tablet", cluster.master_addresses, *unavailable())
    assert 0 < len(scanned(cluster)) < 30


@pytest.mark.slow
def test_the_ranges_of_a_forgotten_server_are_added_when_it_reports_them(cluster, client):
    table = create_ranged(client, "t", THIRDS[:1], replicas=1)
    present = cluster.leader(table)
    alterer = client.new_table_alterer(table)
    for lower, upper in THIRDS[1:]:
        alterer.add_range_partition({"id": lower}, {"id": upper})
    write_keys(alterer.alter(), range(30))
    assert "may lack range partitions" in refusal(*lose_catalog(cluster, [present]), cluster.masters[0].address)
    cluster.masters[0].folder.mkdir()
    assert succeeds(*lose_catalog(cluster, [present])).endswith("Rebuilt from 1 replicas, of which 0 had errors\n")
    cluster.restart(*cluster.servers)
    wait_until(lambda: scanned(cluster) == list(range(30)), "all ranges")
    wait_for_ksck(cluster)


@pytest.mark.slow
def test_a_range_with_its_own_hash_schema_is_added_with_all_its_buckets(cluster, client):
    *absent, present = cluster.tservers
    for server in absent:
        succeeds("tserver", "state", "enter_maintenance", cluster.master_addresses, server.uuid)
    table = create_ranged(client, "t", THIRDS[:1], buckets=2, replicas=1)
    for server in cluster.tservers:
        change = "enter" if server is present else "exit"
        succeeds("tserver", "state", f"{change}_maintenance", cluster.master_addresses, server.uuid)
    own = kudu.RangePartition({"id": 10}, {"id": 20})
    own.add_hash_partitions(["id"], 4)
    alterer = client.new_table_alterer(table)
    alterer.add_custom_range_partition(own)
    write_keys(alterer.alter(), range(20))
    cluster.kill(*absent)
    succeeds(*lose_catalog(cluster, [present]))
    cluster.restart(*cluster.masters, present, absent[0])
    wait_until(lambda: isinstance(scanned(cluster), ClusterError), "half of the range")
    cluster.restart(absent[1])
    wait_until(lambda: scanned(cluster) == list(range(20)), "the whole range")


@pytest.mark.slow
def test_a_client_does_not_skip_a_bucket_that_another_tool_has_left_out(cluster, client, monkeypatch):
    write_keys(create_ranged(client, "t", [(0, 30)], buckets=3, replicas=1), range(30))
    lost, *present = cluster.tservers
    cluster.kill(lost)
    monkeypatch.setattr(rebuilding, "_missing", lambda *_: [])
    succeeds(*lose_catalog(cluster, present))
    cluster.restart(*cluster.masters, *present)
    with cluster.connect() as new:
        table = new.table("t")
        for read in (lambda: keys_of(table), table.count, lambda: table.get_many(range(30)), lambda: [
                token.into_kudu_scanner().read_all_tuples() for token in table.scan_token_builder().build()]):
            with pytest.raises(ClusterError, match="the table is incomplete"):
                read()


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
def test_a_column_that_was_dropped_between_two_rebuilds_does_not_show_in_a_new_one(cluster, client, tmp_path):
    def rebuild_and_add(column):
        succeeds(*lose_catalog(cluster))
        cluster.restart(*cluster.servers)
        succeeds("table", "add_column", cluster.master_addresses, "t", column, "INT64")

    create_ranged(client, "t", THIRDS[:1], replicas=1)
    rebuild_and_add("dropped")
    with cluster.connect() as writer:
        writer.table("t").insert({"id": 1, "dropped": 7})
        backup_table(writer.table("t"), tmp_path)
    succeeds("table", "delete_column", cluster.master_addresses, "t", "dropped")
    rebuild_and_add("new")
    with cluster.connect() as reader:
        backup_table(reader.table("t"), tmp_path)
        for table in (reader.table("t"), restore_table(reader, tmp_path, new_table_name="restored")):
            assert table.scan().to_dicts() == [{"id": 1, "new": None}]


def corrupt_a_superblock(cluster, server):
    """Return its path and its former contents."""
    cluster.kill(server)
    path = min((server.folder / "tablet-meta").iterdir())
    intact = path.read_bytes()
    path.write_bytes(intact[:40] + bytes(20) + intact[60:])
    cluster.restart(server)
    return path, intact


@pytest.mark.parametrize("is_repaired", [True, False])
def test_a_tablet_without_a_readable_superblock_is_not_left_out_silently(cluster, client, is_repaired):
    write_keys(create_ranged(client, "t", THIRDS, replicas=1), range(30))
    path, intact = corrupt_a_superblock(cluster, server := cluster.tservers[0])
    rebuild = lose_catalog(cluster)
    assert f"Tablet {path.name} is missing" in refusal(*rebuild)
    succeeds(*rebuild, "--allow_missing_tablets" if is_repaired else f"--leave_out={path.name}")
    cluster.restart(*cluster.servers)
    done = run_ours("cluster", "doctor", cluster.master_addresses)
    assert done.returncode == 1 and path.name in done.stdout
    if is_repaired:
        path.write_bytes(intact)
        cluster.restart(server)
        wait_until(lambda: scanned(cluster) == list(range(30)), "the tablet's adoption")
    else:
        succeeds("remote_replica", "delete", server.address, path.name, "lost")
    succeeds("cluster", "doctor", cluster.master_addresses)
