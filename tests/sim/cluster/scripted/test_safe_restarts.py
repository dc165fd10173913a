"""Readiness, `cluster ok_to_stop`, `rolling_restart` and `rebalance_leaders`, with faults."""
import asyncio
import re
import shutil
import time
from operator import methodcaller

import pytest
from support.commands import refusal, run_ours, succeeds
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.cli.online import restarts as restart_command
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.probes import get_text, probe
from sim.cluster.scripted.test_doctor import KEY
from sim.cluster.scripted.test_doctor_beyond_ksck import as_older_servers, followers, start_with_a_table

three_masters = pytest.mark.parametrize("cluster", [SimulatedCluster(masters=3)], ids=["three masters"])


def objection(cluster, *servers, flags=()):
    """Return what `ok_to_stop` says against stopping the servers, or None."""
    done = run_ours("cluster", "ok_to_stop", cluster.master_addresses, *(one.address for one in servers), *flags)
    assert done.returncode == ("It is safe to stop" not in done.stdout)
    return done.stdout + done.stderr if done.returncode else None


def rolling_restart(cluster, restart, *flags):
    """Run it with a function of the server in place of the operator's command."""
    servers = {server.address: server for server in cluster.servers}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(restart_command, "run_command", lambda words, _: asyncio.to_thread(restart, servers[words[1]]))
        return run_ours("cluster", "rolling_restart", cluster.master_addresses, *flags, "--", "/bin/true", "{address}")


def only(*servers):
    return f"--servers={','.join(server.address for server in servers)}"


def states(cluster):
    return sorted(succeeds("tserver", "list", cluster.master_addresses, "--columns=state", "--format=csv").split())


def wait_until_unready(server, reason):
    wait_until(lambda: reason in (probe(server, methodcaller("why_not_ready")) or ""), reason)
    assert get_text(server, "readyz") is None and server.page("healthz") == "OK"


@pytest.mark.slow
def test_only_voters_that_could_take_over_count(cluster, client):
    start_with_a_table(cluster, client)
    leader, (one, other) = cluster.leader("orders"), followers(cluster)
    assert objection(cluster, leader) is None
    assert 'table "orders" would have no working majority' in objection(cluster, one, other)
    succeeds("tserver", "quiesce", "start", one.address)
    assert f"{one.address} is quiescing" in objection(cluster, other) and objection(cluster, one) is None
    succeeds("tserver", "quiesce", "stop", one.address)
    cluster.set_flag(one, "fs_wal_dir_reserved_bytes", 10**15)
    wait_until(lambda: "is out of disk space" in (objection(cluster, other) or ""))
    cluster.set_flag(one, "fs_wal_dir_reserved_bytes", 0)
    cluster.partition([one], [other])
    wait_until(lambda: objection(cluster, one) is None)
    assert "cannot all reach each other" in objection(cluster, leader)
    as_older_servers(cluster)
    cluster.partition([one], [leader, other])
    assert f"{one.address} has not caught up" in objection(cluster, other)
    cluster.kill(one)
    assert f"{one.address} does not respond" in objection(cluster, other) and objection(cluster, one) is None


@pytest.mark.slow
@three_masters
def test_masters_that_are_down_or_not_listed_do_not_count(cluster):
    leader = cluster.leader()
    one, other = (master for master in cluster.masters if master is not leader)
    wait_until(lambda: objection(cluster, leader) is None)
    assert "not listed" in run_ours("cluster", "ok_to_stop", leader.address, leader.uuid).stdout
    assert "3 masters" in refusal("cluster", "rolling_restart", leader.address, "--", "true")
    cluster.kill(one)
    assert "The masters' catalog would have no" in objection(cluster, other) and objection(cluster, one) is None
    cluster.kill(other)
    assert "leader master" in wait_until(lambda: objection(cluster, cluster.tservers[0], flags=["--timeout_ms=5000"]))


@pytest.mark.slow
def test_what_has_no_redundancy_is_stopped_only_on_request(cluster, client):
    create_table(client, "scratch", KEY, replicas=1)
    host, restarted = cluster.leader("scratch"), []
    assert "replication factor is 1" in objection(cluster, host) and "catalog" in objection(cluster, *cluster.masters)
    assert "no server has" in objection(cluster, flags=["elsewhere"])
    assert "--allow_unreplicated" in rolling_restart(cluster, restarted.append).stderr
    planned = rolling_restart(cluster, restarted.append, "--allow_unreplicated", "--dry_run")
    assert len(planned.lines) == 4 and not restarted
    done = rolling_restart(cluster, cluster.restart, "--allow_unreplicated", only(host, *cluster.masters))
    assert done.returncode == 0 and "Restarted 2 servers" in done.stdout and "still has" not in done.stdout


@pytest.mark.slow
@three_masters
def test_a_rolling_restart_keeps_its_order_and_leaves_the_leaders_balanced(cluster, client):
    def restart(server):
        order.append(server)
        cluster.stop(server)
        time.sleep(2)
        cluster.restart(server, wait=False)

    start_with_a_table(cluster, client, buckets=6)
    leader, order = cluster.leader(), []
    with SteadyWriter(cluster, "orders", pause_s=0.5) as writer:
        done = rolling_restart(cluster, restart)
    assert done.returncode == 0 and writer.longest_write_s < 1, done
    assert [server.kind for server in order] == ["master"] * 3 + ["tserver"] * 3 and order[2] is leader
    assert re.findall(r"leads (\d+)", done.stdout) == ["2"] * 3 and states(cluster) == ["NONE"] * 3
    assert "Transferred 0" in succeeds("cluster", "rebalance_leaders", cluster.master_addresses)


@pytest.mark.slow
def test_a_run_ends_at_a_server_that_has_not_restarted_and_takes_back_its_changes(cluster, client):
    def wipe(server):
        cluster.stop(server)
        shutil.rmtree(server.folder)
        cluster.restart(server, wait=False)

    start_with_a_table(cluster, client)
    first, second, _ = cluster.tservers
    for restart, error in ((lambda _: None, "The same process is still running"), (cluster.stop, "does not respond")):
        done = rolling_restart(cluster, restart, only(first, second), "--wait_secs=5")
        assert done.returncode == 1 and error in done.stderr and only(first, second) in done.stdout
        assert states(cluster) == ["NONE"] * 3 and (not first.is_running or objection(cluster, second) is None)
    assert "only running servers" in rolling_restart(cluster, cluster.stop, only(first, second)).stderr
    assert "to be safe to stop" in rolling_restart(cluster, cluster.stop, only(second), "--wait_secs=5").stderr
    assert second.is_running
    cluster.restart(first)
    succeeds("tserver", "state", "enter_maintenance", cluster.master_addresses, second.uuid)
    assert rolling_restart(cluster, cluster.restart, only(second)).returncode == 0
    assert states(cluster) == ["MAINTENANCE_MODE", "NONE", "NONE"]
    assert "with another UUID" in rolling_restart(cluster, wipe, only(first)).stderr


@pytest.mark.slow
@three_masters
def test_a_server_is_ready_exactly_while_it_can_serve(cluster, client):
    def wait_until_ready():
        wait_until(lambda: all(get_text(server, "readyz") == "OK" for server in cluster.servers), "all to be ready")

    start_with_a_table(cluster, client)
    time.sleep(30)      # the Raft groups become idle
    assert [server.page("readyz") for server in cluster.servers] == ["OK"] * 6
    tserver = cluster.leader("orders")
    for server in (tserver, cluster.leader()):
        cluster.partition([server], [other for other in cluster.servers if other is not server])
        wait_until_unready(server, "with a majority")
        cluster.heal()
        wait_until_ready()
    cluster.set_flag(tserver, "fs_wal_dir_reserved_bytes", 10**15)
    wait_until_unready(tserver, "nearly full")
    succeeds("tserver", "quiesce", "start", tserver.address)
    wait_until_unready(tserver, "quiescing")
    cluster.partition([tserver], cluster.masters)
    cluster.restart(tserver, wait=False)
    wait_until_unready(tserver, "has not registered")
    cluster.heal()
    wait_until_ready()
