"""`cluster doctor` on clusters that ksck finds healthy, although clients are stopped or redundancy is missing."""
import json
import re
import shutil
import time

import pytest
from support.commands import run_ours, succeeds
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.base import health
from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.probes import probe
from sim.cluster.scripted.test_doctor import KEY, doctor, follow_until_healthy, write

HEALTHY = "The cluster is healthy."


def start_with_a_table(cluster, client, **options):
    create_table(client, "orders", KEY, **options)
    write(client, "orders", range(10))
    wait_until_healthy(cluster)


def wait_until_healthy(cluster):
    wait_until(lambda: doctor(cluster.master_addresses)[1] == HEALTHY, "a healthy cluster")


def problem(cluster):
    """Return what the doctor says of a cluster that only ksck finds healthy."""
    wait_until(lambda: run_ours("cluster", "ksck", cluster.master_addresses).returncode == 0, "ksck to find nothing")
    code, said, _ = doctor(cluster.master_addresses)
    assert code == 1, said
    return said


def followers(cluster):
    leader = cluster.leader("orders")
    return [server for server in cluster.tservers if server is not leader]


def as_older_servers(cluster):
    for server in cluster.servers:
        probe(server, remove_health_service)


def remove_health_service(server):
    server._base.endpoint.registry.remove(health.SERVICE)


@pytest.mark.slow
def test_the_examination_of_a_healthy_cluster_writes_nothing(cluster, client):
    def last_operations():
        return [json.loads(server.page(f"tablet-consensus-status?format=json&id={tablet}"))["watermarks"]
                ["last_operation"] for server in cluster.tservers]

    start_with_a_table(cluster, client)
    [tablet] = re.findall(r"T (\w+)", succeeds("table", "list", cluster.master_addresses, "--list_tablets"))
    before = last_operations()
    assert doctor(cluster.master_addresses)[:2] == (0, HEALTHY)
    assert last_operations() == before
    assert not any(json.loads(server.page("scans?format=json"))["open_scanners"] for server in cluster.tservers)


@pytest.mark.slow
def test_a_full_disk_is_found_on_a_follower_and_by_a_probe_on_a_leader(cluster, client):
    start_with_a_table(cluster, client)
    follower = followers(cluster)[0]
    cluster.set_flag(follower, "fs_wal_dir_reserved_bytes", 10**15)
    assert f"({follower.address}) is out of disk space" in problem(cluster)
    for server in cluster.tservers:
        cluster.set_flag(server, "fs_wal_dir_reserved_bytes", 10**15)
    as_older_servers(cluster)
    said = problem(cluster)
    assert "rejects writes" in said and "nearly full" in said and "could not be checked" in said


@pytest.mark.slow
def test_a_cut_between_tablet_servers_is_found_at_once_even_between_followers(cluster, client):
    start_with_a_table(cluster, client)
    leader, (one, other) = cluster.leader("orders"), followers(cluster)
    cluster.partition([one], [other])
    said = problem(cluster)
    assert "is cut off from" in said and one.address in said and other.address in said and leader.address not in said
    cluster.partition([one], [leader, other])
    assert f"({one.address}) is cut off from" in (said := problem(cluster)) and "1 problem found" in said
    as_older_servers(cluster)
    assert f"({one.address}) has replicas that have not caught up" in problem(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, masters=3)], ids=["three masters"])
def test_a_master_that_is_cut_off_from_its_peers_or_from_heartbeats_is_found(cluster, client):
    wait_until_healthy(cluster)
    leader = cluster.leader()
    one, other = (master for master in cluster.masters if master is not leader)
    cluster.partition([one], [leader, other])
    assert f"The master at {one.address} is cut off from" in problem(cluster)
    as_older_servers(cluster)
    create_table(client, "missed", KEY, replicas=1)
    assert f"The master at {one.address} has not caught up" in problem(cluster)
    cluster.partition([leader], cluster.tservers)
    time.sleep(4)
    assert f"Error: The master at {leader.address} gets no heartbeats from {cluster.tservers[0].address}" \
        in problem(cluster)
    cluster.kill(one)
    time.sleep(1)       # until the leader's next heartbeat has failed
    code, said, _ = doctor(leader.address)
    assert code == 1 and f"UUID {one.uuid} has not caught up" in said and "The cluster has 3 masters" in said


@pytest.mark.slow
def test_a_server_left_quiescing_is_an_error_and_maintenance_mode_a_warning(cluster, client):
    start_with_a_table(cluster, client)
    masters, server = cluster.master_addresses, followers(cluster)[0]
    succeeds("tserver", "state", "enter_maintenance", masters, server.uuid)
    code, said, _ = doctor(masters)
    assert code == 0 and "is in maintenance mode" in said
    succeeds("tserver", "quiesce", "start", server.address)
    assert f"({server.address}) is quiescing" in problem(cluster)
    assert follow_until_healthy(masters) == {"tserver quiesce", "tserver state"}


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, flags={"log_force_fsync_all": True})], ids=["syncing"])
def test_a_leader_whose_writes_cannot_commit_is_found(cluster, client):
    start_with_a_table(cluster, client, replicas=1)
    leader = cluster.leader("orders")
    leader.host.disks[0].set_sync_time(10_000)
    session = client.new_session(timeout_ms=1000)
    session.apply(client.table("orders").new_upsert({"id": 1}))
    with pytest.raises(kudu.KuduBadStatus):
        session.flush()
    assert f"({leader.address}) does not serve scans" in problem(cluster)


@pytest.mark.slow
def test_an_old_catalog_and_a_lost_one_are_found(cluster, client, tmp_path):
    def restart_master_on(directory):
        cluster.kill(master)
        shutil.rmtree(master.folder)
        if directory is not None:
            shutil.copytree(directory, master.folder)
        cluster.restart(master, wait=False)
        time.sleep(5)

    start_with_a_table(cluster, client)
    master = cluster.masters[0]
    shutil.copytree(master.folder, tmp_path / "old")
    alterer = client.new_table_alterer(client.table("orders"))
    alterer.add_column("note", kudu.string)
    alterer.alter()
    create_table(client, "later", KEY)
    create_table(client, "dropped", KEY)
    client.delete_table("dropped")
    wait_until_healthy(cluster)

    restart_master_on(tmp_path / "old")
    said = problem(cluster)
    assert 'a newer schema of table "orders"' in said and 'cannot find 1 tablet of table "later"' in said
    restart_master_on(None)
    assert 'cannot find 2 tablets of tables "later" and "orders"' in problem(cluster)
    assert doctor(cluster.master_addresses)[2] == []
    cluster.kill(*cluster.tservers)
    restart_master_on(None)
    assert "No tablet server has registered" in problem(cluster)


@pytest.mark.slow
def test_a_soft_deleted_table_is_examined(cluster, client):
    start_with_a_table(cluster, client, replicas=1)
    masters, holder = cluster.master_addresses, cluster.leader("orders")
    succeeds("table", "delete", masters, "orders", "--reserve_seconds=3600")
    assert doctor(masters)[1] == HEALTHY
    cluster.kill(holder)
    succeeds("tserver", "unregister", masters, holder.uuid, "--force_unregister_live_tserver")
    assert "No voter is running" in (said := problem(cluster)) and 'soft-deleted table "orders"' in said
    succeeds("table", "delete", masters, "orders")
    assert doctor(masters)[1] == HEALTHY


@pytest.mark.slow
def test_a_dead_server_is_still_counted_after_the_master_has_restarted(cluster, client):
    def dead_count():
        return json.loads(master.page("?format=json"))["cluster"]["dead_tablet_servers"]

    create_table(client, "orders", KEY)
    master, lost = cluster.masters[0], cluster.tservers[0]
    cluster.kill(lost, master)
    cluster.restart(master, wait=False)
    time.sleep(5)
    assert dead_count() == 1
    assert re.search(r"^kudu_master_dead_tablet_servers\S* 1\b", master.page("metrics_prometheus?names=own"), re.M)
    cluster.restart(lost)
    assert dead_count() == 0


@pytest.mark.slow
def test_a_partly_encrypted_cluster_gets_a_warning(cluster, tmp_path):
    (key := tmp_path / "key").touch(0o600)
    key.write_text("0" * 64)
    cluster.servers.append(new := cluster.new_server("tserver-4"))
    cluster.restart(new, flags={"encrypt_data_at_rest": True, "encryption_key_file": key})
    code, said, _ = doctor(cluster.master_addresses)
    assert code == 0 and "is on for 1 server, but not for" in said and "protects nothing" not in said
    assert new.address not in said and all(server.address in said for server in cluster.servers[:-1])
