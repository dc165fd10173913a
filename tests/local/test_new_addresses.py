"""Tablet servers that return at other addresses, as real processes."""
import shutil
import subprocess
import sys

import pytest
from support.ports import reserve_address
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files import kinds

TABLES = {"replicated": 3, "single": 1}     # by replication factor


@pytest.fixture(scope="module")
def shared():
    with LocalCluster(3, masters=3, flags={"raft_heartbeat_interval_ms": 200},
                      master_flags={"catalog_manager_bg_task_wait_ms": 100},
                      tserver_flags={"heartbeat_interval_ms": 100}) as cluster:
        with cluster.connect() as client:
            for name, factor in TABLES.items():
                create_table(client, name, {"id": "int64 key"}, buckets=3, replicas=factor)
        yield cluster


@pytest.fixture
def cluster(shared):
    """Clients with cached locations write to both tables throughout the test, and no write may fail."""
    with SteadyWriter(shared, "replicated") as one, SteadyWriter(shared, "single") as other:
        wait_until(lambda: one.longest_write_s and other.longest_write_s, "the first writes")
        yield shared
        shared.restore()
        wait_until(lambda: is_settled(shared), "the stored configurations to have the new addresses")


def free_port():
    return int(reserve_address().rpartition(":")[2])


def move(cluster, ports):
    cluster.kill(*ports)
    for server, port in ports.items():
        server.port = server.bound_port = port
    cluster.restart(*ports, wait=False)


def is_settled(cluster):
    expected = {(server.uuid.encode(), server.port) for server in cluster.tservers}
    stored = [read_consensus_metadata(str(path)).message.committed_config.peers for server in cluster.tservers
              for path in (server.folder / "consensus-meta").iterdir() if not path.suffixes]
    return sorted(map(len, stored)) == [1] * 3 + [3] * 9 and \
        {(peer.permanent_uuid, peer.last_known_addr.port) for peers in stored for peer in peers} == expected


def test_one_server_moves_while_the_leader_master_fails(cluster):
    cluster.kill_leader()
    move(cluster, {cluster.leader("replicated"): free_port()})
    wait_until(lambda: is_settled(cluster), "the new address to be stored")


def test_all_servers_move_while_all_masters_are_down(cluster):
    cluster.kill(*cluster.masters)
    move(cluster, {server: free_port() for server in cluster.tservers})


def test_two_servers_swap_their_addresses_and_keep_their_replicas(cluster):
    one, other, _ = cluster.tservers
    ports = one.port, other.port
    cluster.kill(other)
    move(cluster, {one: ports[1]})
    wait_until(lambda: any("has moved to this address" in server.log() for server in cluster.tservers),
             "a leader to find the wrong server")
    move(cluster, {other: ports[0]})
    wait_until(lambda: is_settled(cluster), "the new addresses to be stored")
    assert not [master for master in cluster.masters if "evicting" in master.log()]


def test_a_copy_of_a_running_server_exits_and_does_not_start_again(cluster, tmp_path):
    original, copy = cluster.tservers[0], tmp_path / "copy"
    cluster.kill(original)
    shutil.copytree(original.folder, copy)
    cluster.restart(original)

    def run_copy():
        return subprocess.run(
            [sys.executable, "-m", "kudu_storage", "tserver", "run", f"--fs_wal_dir={copy}",
             "--webserver_enabled=false", f"--rpc_bind_addresses={reserve_address()}",
             f"--tserver_master_addrs={cluster.master_addresses}"],
            capture_output=True, text=True, timeout=120)

    first = run_copy()
    assert first.returncode and f"{original.uuid} is running at {original.address}" in first.stderr
    cluster.kill(original)
    second = run_copy()
    assert second.returncode and kinds.DUPLICATE_UUID.name in second.stderr
