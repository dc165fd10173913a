"""The scrub of servers: a corrupt replica is replaced only while its tablet can spare it."""
import time

import pytest
from support.commands import run_ours, succeeds
from support.files.scrubs import flip
from support.waiting import wait_until

from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_repair import keys_of, new_table, wait_for_rows, write

FAILED = "has failed: the scrub has found"


@pytest.fixture
def cluster():
    return SimulatedCluster(flags=["--scrub_interval_sec=5"])


def superblock(server, tablet):
    (path,) = server.folder.glob(f"**/tablet-meta/{tablet}")
    return path


def doctor(cluster):
    done = run_ours("cluster", "doctor", cluster.master_addresses)
    return done.returncode, " ".join(done.stdout.split())


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False])
def test_a_corrupt_replica_is_replaced_once_its_peers_are_running(cluster, is_leader):
    (tablet,) = new_table(cluster)
    cluster.restart(*cluster.tservers)      # This closes their segments.
    leader = cluster.leader("t")
    down, follower = (server for server in cluster.tservers if server is not leader)
    corrupt = leader if is_leader else follower
    cluster.stop(down)
    (segment,) = corrupt.folder.glob(f"**/wals/{tablet}/wal-000000001")
    flip(segment)
    time.sleep(15)
    write(cluster, [20])
    assert FAILED not in corrupt.log() and "wal-000000001" in corrupt.log()
    cluster.restart(down)
    wait_until(lambda: FAILED in corrupt.log())
    wait_for_rows(cluster.tservers, tablet, 21)
    assert "wal repair" not in corrupt.log() and "set aside" not in corrupt.log()
    wait_until(lambda: doctor(cluster)[0] == 0)
    assert "4 of 4 servers, and has completed a pass" in doctor(cluster)[1]
    assert "kudu_tablet_scrub_last_pass_time_seconds{" in corrupt.page("metrics_prometheus")
    cluster.stop(corrupt)
    assert "0 problems" in succeeds("scrub", str(segment.parents[2]))


def test_corrupt_replicas_that_cannot_be_spared_keep_serving_and_are_reported(cluster):
    (tablet,), (single,) = new_table(cluster), new_table(cluster, "single", replicas=1)
    for server, corrupt in ((cluster.tservers[0], tablet), (cluster.tservers[1], tablet),
                            (cluster.leader("single"), single), (cluster.masters[0], "0" * 32)):
        flip(superblock(server, corrupt))
    time.sleep(15)
    assert not [server for server in (*cluster.masters, *cluster.tservers) if FAILED in server.log()]
    assert keys_of(cluster) == keys_of(cluster, "single") == list(range(20))
    code, text = doctor(cluster)
    assert code == 1 and tablet in text and single in text
    assert f"The master at {cluster.masters[0].address} has corrupt" in text
    assert "kudu_tablet_scrub_problems{" in cluster.masters[0].page("metrics_prometheus")
