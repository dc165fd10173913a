"""No replica has a complete log: after a power loss without fsync, or after disk faults on all servers."""
import random
import time

import pytest
from support.commands import run_ours, succeeds

from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_lost_entries import CATALOG, FLUSHES, SYNCED, by_role, copies, spoil, write_singly
from sim.cluster.scripted.test_repair import keys_of, new_table, wait_for_rows, wait_healthy, write
from sim.cluster.scripted.test_scrub import doctor

pytestmark = pytest.mark.slow


def filled_tablet(cluster, client):
    (tablet,) = new_table(cluster, replicas=len(cluster.tservers))
    write_singly(client, range(20, 30))
    wait_for_rows(cluster.tservers, tablet, 30)
    return tablet


def repair_log(server, tablet, sources):
    """Follow the guide, and return the exit code."""
    log, out = server.folder / "wals" / tablet, server.folder / "repaired"
    done = run_ours("wal", "repair", str(log), f"--out={out}", *(f"--from={one.folder}" for one in sources))
    assert out.exists(), done.stderr
    log.rename(server.folder / "corrupt")
    out.rename(log)
    return done.returncode


@pytest.mark.parametrize("cluster", [SimulatedCluster(3, folder="kept"), SimulatedCluster(1, folder="kept")],
                         ids=["three replicas", "one"])
def test_a_cluster_that_keeps_its_data_loses_no_acknowledged_row_with_the_power(cluster, client):
    new_table(cluster, replicas=len(cluster.tservers))
    write_singly(client, range(20, 70))
    for server in cluster.servers:
        server.host.power_off()
    cluster.kill(*cluster.servers)
    for server in cluster.servers:
        server.host.disks[0].lose_power(random.Random(server.name))
        server.host.power_on()
    cluster.start()
    assert keys_of(cluster) == list(range(70))


@pytest.mark.parametrize("cluster", [SimulatedCluster(3), SimulatedCluster(1)], ids=["three replicas", "one"])
def test_the_longest_log_goes_on_by_itself_after_a_power_loss(cluster, client):
    tablet = filled_tablet(cluster, client)
    cluster.kill(*cluster.tservers)
    for server, share in zip(cluster.tservers, (0.8, 0.3, 0.3), strict=False):
        spoil(server, tablet, share=share)
    cluster.restart(*cluster.tservers, wait=False)
    client.table("t").upsert((0, ""), timeout=15)
    assert keys_of(cluster)[:26] == list(range(26))
    wait_healthy(cluster)
    assert doctor(cluster)[0] == 0
    for server in cluster.tservers:
        (copy,) = copies(server, f"{tablet}.tail")
        assert list(copy.glob(f"wals/{tablet}/wal-*")) and not copies(server, tablet)


def test_a_power_loss_of_one_server_costs_no_tablet_copy_and_leaves_no_warning(cluster, client):
    tablet = filled_tablet(cluster, client)
    server = by_role(cluster)[1]
    cluster.kill(server)
    spoil(server, tablet)
    cluster.restart(server, wait=False)
    wait_for_rows([server], tablet, 30)
    time.sleep(3)
    assert "Deleting tablet data" not in server.log() and "set aside" not in doctor(cluster)[1]


@pytest.mark.parametrize("cluster", [
    SimulatedCluster(tserver_flags={"follower_unavailable_considered_failed_sec": 60})], ids=["a minute"])
def test_an_absent_voter_is_awaited_until_it_counts_as_failed(cluster, client):
    tablet = filled_tablet(cluster, client)
    cluster.kill(*cluster.tservers)
    for server in cluster.tservers[:2]:
        spoil(server, tablet)
    cluster.restart(*cluster.tservers[:2], wait=False)
    time.sleep(10)
    assert "have lost acknowledged operations" in doctor(cluster)[1]
    write(cluster, [0])
    assert keys_of(cluster)[:22] == list(range(22))


@pytest.mark.parametrize("cluster", [SimulatedCluster(masters=3, flags={"log_force_fsync_all": False})],
                         ids=["three masters"])
def test_masters_go_on_by_themselves_after_a_power_loss(cluster, client):
    filled_tablet(cluster, client)
    for number in range(20):
        client.new_table_alterer(client.table("t")).set_comment(str(number)).alter()
    cluster.kill(*cluster.masters)
    for master in cluster.masters:
        spoil(master, CATALOG, share=0.8)
    cluster.restart(*cluster.masters, wait=False)
    wait_healthy(cluster)
    assert keys_of(cluster) == list(range(30))


@pytest.mark.parametrize(("cluster", "shares"), [
    (SimulatedCluster(len(shares), flags=SYNCED), shares) for shares in ((0.3, 0.5, 0.8), (0.5, 0.5, 0.5), (0.5,))],
    ids=["different entries", "the same entries", "one replica"])
def test_the_advice_for_corrupt_synced_logs_keeps_the_intact_entries(cluster, client, shares):
    tablet = filled_tablet(cluster, client)
    servers, is_complete = cluster.tservers, len(set(shares)) > 1
    cluster.kill(*servers)
    for server, share in zip(servers, shares, strict=True):
        spoil(server, tablet, share=share)
    cluster.restart(*servers, wait=False)
    time.sleep(5)
    said = doctor(cluster)[1]
    assert "cut off" not in said and said.index("wal repair") < said.index("unsafe_replace_tablet")
    cluster.stop(*servers)
    for server in servers:
        assert repair_log(server, tablet, [one for one in servers if one is not server]) == (not is_complete)
    cluster.restart(*servers, wait=False)
    write(cluster, [0])
    keys = keys_of(cluster)
    assert keys == list(range(len(keys))) and len(keys) >= (30 if is_complete else 22)
    wait_healthy(cluster)


@pytest.mark.parametrize("cluster", [SimulatedCluster(count, flags=SYNCED, tserver_flags=FLUSHES) for count in (1, 3)],
                         ids=["one replica", "three"])
def test_flushed_rows_outlast_the_repair_of_all_logs(cluster, client):
    tablet = filled_tablet(cluster, client)
    time.sleep(10)
    cluster.kill(*cluster.tservers)
    for server in cluster.tservers:
        assert "column" in succeeds("fs", "list", str(server.folder))
        spoil(server, tablet)
        assert repair_log(server, tablet, []) == 1
    for count in 31, 32:
        cluster.restart(*cluster.tservers, flags={"flush_threshold_secs": 600, "flush_threshold_mb": 100}, wait=False)
        write(cluster, [count - 1])
        assert keys_of(cluster) == list(range(count))
        wait_for_rows(cluster.tservers, tablet, count)


@pytest.mark.parametrize("cluster", [
    SimulatedCluster(flags=SYNCED | {"follower_unavailable_considered_failed_sec": 5})], ids=["synced"])
def test_only_an_operator_gives_up_synced_entries_that_an_absent_voter_may_have(cluster, client):
    tablet, survivors = filled_tablet(cluster, client), cluster.tservers[:2]
    cluster.kill(*cluster.tservers)
    for server, share in zip(survivors, (0.8, 0.5), strict=True):
        spoil(server, tablet, share=share)
        repair_log(server, tablet, [])
    cluster.restart(*survivors, wait=False)
    with pytest.raises(TimeoutError):
        client.table("t").upsert((0, ""), timeout=20)
    succeeds("remote_replica", "unsafe_change_config", survivors[0].address, tablet, *(one.uuid for one in survivors))
    write(cluster, [0])
    assert keys_of(cluster)[:26] == list(range(26))


@pytest.mark.parametrize("cluster", [SimulatedCluster(masters=3, flags=SYNCED)], ids=["three masters"])
def test_masters_that_get_no_copy_wait_and_can_be_repaired(cluster, client):
    filled_tablet(cluster, client)
    masters = cluster.masters
    for number in range(20):
        client.new_table_alterer(client.table("t")).set_comment(str(number)).alter()
    cluster.kill(*masters)
    for master, share in zip(masters, (0.5, 0.7, 0.9), strict=True):
        spoil(master, CATALOG, share=share)
    cluster.restart(*masters, wait=False)
    time.sleep(60)
    said = doctor(cluster)[1]
    assert said.count("its catalog has failed") == 3 and "wal repair" in said
    cluster.stop(*masters)
    for master in masters:
        assert repair_log(master, CATALOG, [one for one in masters if one is not master]) == 0
    cluster.restart(*masters)
    assert keys_of(cluster) == list(range(30))
