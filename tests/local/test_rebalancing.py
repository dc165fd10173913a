"""`cluster rebalance`, `tserver decommission`, maintenance mode and the master's rebalancer, on running clusters."""
import json
import re
import signal
import subprocess
import sys
from collections import Counter

import pytest
from support.commands import refusal, run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client.admin import rebalancer
from kudu_storage.client.admin.membership import Membership
from kudu_storage.client.cluster import statuses

ENGINES = ["ours", pytest.param("real", marks=pytest.mark.interop)]
LOW = 1 - 2**63
KEY = {"id": "int64 key"}


def new_cluster(engine, tserver_count=4, **options):
    with pytest.MonkeyPatch.context() as patch:
        if engine == "real":
            patch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
        return LocalCluster(tserver_count, engine=engine, flags=["never_fsync"] * (engine == "real"),
                            tserver_flags={"heartbeat_interval_ms": 200}, **options)


@pytest.fixture(scope="module", params=ENGINES)
def shared(request):
    with new_cluster(request.param) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """Four tablet servers without tables."""
    yield shared
    shared.restore()
    with shared.connect() as client:
        for name in client.list_tables():
            client.delete_table(name)
    for server in shared.tservers:
        maintenance(shared, "exit", server)


def maintenance(cluster, change, server):
    assert succeeds("tserver", "state", f"{change}_maintenance", cluster.master_addresses, server.uuid) == ""


def wait_healthy(cluster):
    wait_until(lambda: run_ours("cluster", "ksck", cluster.master_addresses).returncode == 0, "a healthy cluster")


def create_unevenly(cluster, *tables, spared=1):
    """The last `spared` servers get no replica. A table is a name, its tablet count, and its replication factor."""
    for server in cluster.tservers[-spared:]:
        maintenance(cluster, "enter", server)
    with cluster.connect() as client:
        for name, tablets, factor in tables:
            layout = {"buckets": tablets} if isinstance(tablets, int) else {"partitioning": tablets}
            create_table(client, name, KEY, replicas=factor, **layout)
    for server in cluster.tservers[-spared:]:
        maintenance(cluster, "exit", server)
    wait_healthy(cluster)


def replicas(cluster):
    """The table, the tablet, the server and the role of each replica."""
    listed = json.loads(succeeds("table", "list", cluster.master_addresses, "--list_tablets",
                                 "--list_table_output_format=json"))
    return [(table["name"], tablet["tablet_id"], replica["uuid"], replica["role"]) for table in listed["tables"]
            for tablet in table["tablet_with_partition"] for replica in tablet["replica_info"]]


def counts(cluster, table=None, roles="LVN"):
    found = Counter(uuid for name, _, uuid, role in replicas(cluster) if table in (None, name) and role in roles)
    return [found[server.uuid] for server in cluster.tservers]


def two_ranges():
    """The keys are negative, because Kudu's tool prints a byte above 0x7f as four digits."""
    ranges = kudu.Partitioning().set_range_partition_columns(["id"]).add_hash_partitions("id", 2)
    return ranges.add_range_partition({"id": LOW}, {"id": LOW + 1}).add_range_partition({"id": LOW + 1}, {"id": 0})


def real_tool_reports_the_same(cluster, *flags):
    """Kudu's tool prints rows with equal counts in the order of a hash table.

    It takes our servers' version for one that is too old to move single replicas.
    """
    arguments = ("cluster", "rebalance", cluster.master_addresses, "--report_only", "--move_single_replicas=enabled",
                 *flags)
    ours, theirs = succeeds(*arguments), require_kudu().run(*arguments, check=True).stdout
    assert [sorted(part.splitlines()) for part in ours.split("\n\n")] == \
        [sorted(part.splitlines()) for part in theirs.split("\n\n")]
    return ours


def test_an_empty_server_gets_its_share_while_a_writer_goes_on(cluster):
    create_unevenly(cluster, ("events", 4, 3), ("single", 4, 1))
    with SteadyWriter(cluster, "events"):
        printed = succeeds("cluster", "rebalance", cluster.master_addresses)
    assert "\nrebalancing is complete: cluster is balanced (moved 4 replicas)\n" in printed
    assert re.findall(r"Minimum Replica Count \| (\d+)", printed) == ["0", "4"]
    assert (counts(cluster, "events"), counts(cluster, "single")) == ([3] * 4, [1] * 4)
    assert succeeds("cluster", "rebalance", cluster.master_addresses).endswith("balanced (moved 0 replicas)\n")


@pytest.mark.interop
def test_the_report_is_that_of_the_real_tool(cluster):
    create_unevenly(cluster, ("ranged", two_ranges(), 3), ("hashed", 2, 1))
    details, first = "--output_replica_distribution_details", cluster.tservers[0].uuid
    for flags in ([], [details], [details, "--enable_range_rebalancing"], [details, "--tables=has*"],
                  ["--move_single_replicas=disabled"], ["--tables=none"],
                  [f"--ignored_tservers={first}", "--move_replicas_from_ignored_tservers"]):
        real_tool_reports_the_same(cluster, *flags)


def test_refused_commands_change_nothing(cluster):
    create_unevenly(cluster, ("events", 4, 3))
    masters, (first, second, _, last), before = cluster.master_addresses, cluster.tservers, counts(cluster)
    rebalance, drain = ("cluster", "rebalance", masters), "--move_replicas_from_ignored_tservers"
    assert "ignored tserver nope is not reported among known tservers" in refusal(*rebalance, "--ignored_tservers=nope")
    assert "You should set maintenance mode" in refusal(*rebalance, f"--ignored_tservers={first.uuid}", drain)
    assert "2 healthy non-ignored servers exist but 3 are required" in refusal(
        *rebalance, f"--ignored_tservers={first.uuid},{second.uuid}", drain)
    assert refusal("tserver", "decommission", masters, "nope").startswith("Not found: no tablet server with")
    assert "has not been registered" in refusal("tserver", "state", "enter_maintenance", masters, "nope")
    maintenance(cluster, "enter", last)
    assert f"tablet server {last.uuid}: unacceptable state MAINTENANCE_MODE" in refusal(*rebalance)
    assert "is not presumed dead" in refusal("tserver", "unregister", masters, last.uuid)
    assert "MAINTENANCE_MODE" in succeeds("tserver", "list", masters, "--columns=state")
    maintenance(cluster, "exit", last)
    assert "has 4 replicas to move" in succeeds("tserver", "decommission", masters, first.address, "--dry_run")
    cluster.kill(last)
    assert f"({last.address}): unacceptable health status UNAVAILABLE" in refusal(*rebalance)
    assert "but 3 are required" in refusal("tserver", "decommission", masters, first.uuid)
    assert succeeds(*rebalance, f"--ignored_tservers={last.uuid}").endswith("(moved 0 replicas)\n")
    assert counts(cluster) == before and "MAINT" not in succeeds("tserver", "list", masters, "--columns=state")


def test_ignored_servers_in_maintenance_mode_can_be_emptied(cluster):
    create_unevenly(cluster, ("events", 2, 3))
    maintenance(cluster, "enter", leader := cluster.leader("events"))
    succeeds("cluster", "rebalance", cluster.master_addresses, f"--ignored_tservers={leader.uuid}",
             "--move_replicas_from_ignored_tservers")
    assert counts(cluster) == [0 if server is leader else 2 for server in cluster.tservers]


@pytest.mark.parametrize("is_down", [False, True])
def test_a_decommissioned_server_has_no_replicas_and_is_not_listed(cluster, is_down):
    create_unevenly(cluster, ("events", 2, 3), ("recalled", 1, 3))
    leaving, masters = cluster.leader("events"), cluster.master_addresses
    with cluster.connect() as client, SteadyWriter(cluster, "events"):
        table_id = client.table("recalled").id
        client.soft_delete_table("recalled", 3600)
        if is_down:
            cluster.kill(leaving)
        printed = succeeds("tserver", "decommission", masters, leaving.address)
        client.recall_table(table_id)
    assert "Moved 3 replicas.\nIt is unregistered." in printed
    assert counts(cluster) == [0 if server is leaving else 3 for server in cluster.tservers]
    assert leaving.uuid not in succeeds("tserver", "list", masters, "--columns=uuid,state")
    cluster.kill(leaving)
    wait_healthy(cluster)


def test_a_move_is_listed_and_cancelled(cluster):
    create_unevenly(cluster, ("events", 1, 3))
    masters, target, (_, tablet, source, _) = cluster.master_addresses, cluster.tservers[-1], replicas(cluster)[0]
    cluster.kill(target)
    refusal("tablet", "change_config", "move_replica", masters, tablet, source, target.uuid,
            "--move_copy_timeout_sec=1")
    [move] = json.loads(succeeds("cluster", "moves", "list", masters, "--format=json"))
    assert (move["tablet"], move["target"], move["stage"]) == (tablet, target.address, "COPYING")
    assert succeeds("cluster", "moves", "cancel", masters, tablet) == f"Cancelled the move of tablet {tablet}.\n"
    assert succeeds("cluster", "moves", "list", masters, "--format=json") == "[]\n"


def test_sizes_are_balanced_without_knowing_the_free_space_only_on_request(cluster, request):
    create_unevenly(cluster, ("single", 4, 1))
    rebalance = ("cluster", "rebalance", cluster.master_addresses, "--enable_size_rebalancing")
    is_kudu = request.node.callspec.params["shared"] == "real"
    assert ("has not reported its free space" if is_kudu else "no room") in refusal(*rebalance,
                                                                                    "--min_free_disk_percent=99")
    assert "Per-server disk usage" in succeeds(*rebalance, "--min_free_disk_percent=0")
    assert counts(cluster) == [1] * 4


def test_a_move_that_cannot_finish_is_given_up_and_does_not_keep_its_target_in_the_cluster(monkeypatch):
    """The target has no space, and then dies. The source stays marked for replacement, but no server can replace it."""
    monkeypatch.setattr(rebalancer, "_RESURVEY_S", 0.2)
    flags = {"auto_leader_rebalancing_interval_seconds": 0, "catalog_manager_bg_task_wait_ms": 50}
    with new_cluster("ours", master_flags=flags) as cluster:
        create_unevenly(cluster, ("events", 3, 3))
        masters, (*staying, target) = cluster.master_addresses, cluster.tservers
        cluster.set_flag(target, "fs_wal_dir_reserved_bytes", 1 << 62)
        assert "the move of tablet" in refusal("cluster", "rebalance", masters, "--max_staleness_interval_sec=0")
        cluster.kill(target)
        maintenance(cluster, "enter", target)
        for server in staying:
            cluster.set_flag(server, "follower_unavailable_considered_failed_sec", 1)
        assert "It is unregistered" in succeeds("tserver", "decommission", masters, target.uuid,
                                                "--max_staleness_interval_sec=30")
        tablet_ids = {tablet for _, tablet, _, _ in replicas(cluster)}

        def gather_leaders():
            for tablet in tablet_ids:
                run_ours("tablet", "leader_step_down", masters, tablet, f"--new_leader_uuid={staying[0].uuid}")
            return counts(cluster, roles="L") == [3, 0, 0, 0]

        wait_until(gather_leaders, "all leaders on one server")
        cluster.set_flag(cluster.masters[0], "auto_leader_rebalancing_enabled", True)
        wait_until(lambda: counts(cluster, roles="L") == [1, 1, 1, 0], "even leaders")


def test_a_terminated_decommission_returns_its_server_to_service(cluster):
    create_unevenly(cluster, ("events", 1, 3))
    masters, leaving = cluster.master_addresses, cluster.tservers[0]
    cluster.set_flag(cluster.masters[0], "catalog_manager_evict_excess_replicas", False)     # so no move finishes
    try:
        with subprocess.Popen([sys.executable, "-m", "kudu_storage", "tserver", "decommission", masters, leaving.uuid],
                              text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as command:
            wait_until(lambda: counts(cluster)[-1] == 1, "the move")
            command.terminate()
            assert command.communicate()[1].count("is no longer") == 2 and command.returncode == -signal.SIGTERM
    finally:
        cluster.set_flag(cluster.masters[0], "catalog_manager_evict_excess_replicas", True)
    assert "MAINT" not in succeeds("tserver", "list", masters, "--columns=state")
    assert "false" in succeeds("tserver", "quiesce", "status", leaving.address)


def test_a_tablet_without_a_majority_prevents_a_decommission():
    with new_cluster("ours", 2) as cluster:
        create_unevenly(cluster, ("single", 1, 1))
        cluster.kill(cluster.tservers[0])
        said = refusal("tserver", "decommission", cluster.master_addresses, cluster.tservers[0].uuid)
        assert "of table 'single' is unavailable" in said and "cluster doctor" in said
        assert "MAINT" not in succeeds("tserver", "list", cluster.master_addresses, "--columns=state")


def test_a_second_rebalancer_is_refused_and_an_interrupted_one_can_be_run_again():
    with new_cluster("ours") as cluster:
        create_unevenly(cluster, ("events", 8, 3))
        rebalance = ("cluster", "rebalance", cluster.master_addresses)

        def set_eviction(is_on):        # a move finishes only with an eviction
            cluster.set_flag(cluster.masters[0], "catalog_manager_evict_excess_replicas", is_on)

        def start(moves_max):
            return subprocess.Popen([sys.executable, "-m", "kudu_storage", *rebalance, moves_max], text=True,
                                    stdout=subprocess.PIPE, stderr=subprocess.PIPE)

        set_eviction(False)
        with start("--max_moves_per_server=1") as first:
            wait_until(lambda: counts(cluster)[-1] == 1, "the first move")
            first.send_signal(signal.SIGINT)
            assert "run the command again" in first.communicate()[1] and first.returncode == 1
        assert "has not finished" in refusal(*rebalance, "--max_staleness_interval_sec=0")
        assert succeeds(*rebalance, "--max_run_time_sec=1").endswith("time is up (moved 0 replicas)\n")

        with start("--max_moves_per_server=1") as second:
            assert second.stdout.readline().startswith("Per-server")
            moving = {tablet for _, tablet, uuid, _ in replicas(cluster) if uuid == cluster.tservers[-1].uuid}
            _, tablet, source, _ = next(one for one in replicas(cluster) if one[1] not in moving and one[3] == "V")
            run_ours("tablet", "change_config", "move_replica", cluster.master_addresses, tablet, source,
                     cluster.tservers[-1].uuid, "--move_copy_timeout_sec=1")
            assert "another rebalancer is moving replicas" in second.communicate()[1] and second.returncode == 1
        assert counts(cluster)[-1] == 2

        set_eviction(True)
        succeeds(*rebalance)
        assert counts(cluster) == [6] * 4


@pytest.mark.interop
def test_a_majority_in_one_location_is_reported_and_spread(tmp_path):
    (mapping := tmp_path / "locate").write_text(f'#!/bin/sh\ncat "{tmp_path}/$1" 2> /dev/null || echo /none\n')
    mapping.chmod(0o755)
    flags = {"location_mapping_cmd": mapping, "location_mapping_by_uuid": True}
    with new_cluster("ours", 5, master_flags=flags) as cluster:
        create_unevenly(cluster, ("events", 2, 3), spared=2)
        for server, location in zip(cluster.tservers, "aaabc", strict=True):
            (tmp_path / server.uuid).write_text(f"/{location}")
        cluster.restart(*cluster.masters)
        wait_healthy(cluster)
        printed = real_tool_reports_the_same(cluster, "--output_replica_distribution_details")
        assert re.search(r"/a +\| 1 +\| 2\n", printed)
        assert succeeds("cluster", "rebalance", cluster.master_addresses).endswith("violations:\n  none\n\n")
        assert sorted(counts(cluster)[:3]) == [0, 1, 1] and counts(cluster)[3:] == [2, 2]


def test_the_master_balances_replicas_and_leaders_once_the_cluster_is_healthy():
    intervals = {"auto_rebalancing_interval_seconds": 0, "auto_leader_rebalancing_interval_seconds": 0,
                 "catalog_manager_bg_task_wait_ms": 50}
    with new_cluster("ours", master_flags=intervals) as cluster:
        create_unevenly(cluster, ("events", 8, 3))
        master, log = cluster.masters[0], cluster.masters[0].log_path
        cluster.kill(cluster.tservers[0])
        for name in ("auto_rebalancing_enabled", "auto_leader_rebalancing_enabled"):
            cluster.set_flag(master, name, True)
        wait_until(lambda: "rebalancing is paused" in log.read_text(), "a round that does not begin")
        assert counts(cluster) == [8, 8, 8, 0]
        with SteadyWriter(cluster, "events"):
            cluster.restart(cluster.tservers[0])
            wait_until(lambda: (counts(cluster), counts(cluster, roles="L")) == ([6] * 4, [2] * 4),
                     "even replicas and leaders")
        assert log.read_text().count("rebalancing moves the replica") == 6


def test_a_move_whose_response_is_lost_is_counted(monkeypatch):
    begin_move = Membership.begin_move

    async def without_response(members, source, target):
        await begin_move(members, source, target)
        raise statuses.cluster_error(statuses.NETWORK_ERROR, "connection reset")

    with new_cluster("ours", 2) as cluster:
        create_unevenly(cluster, ("single", 2, 1))
        monkeypatch.setattr(Membership, "begin_move", without_response)
        assert "(moved 1 replicas)" in succeeds("cluster", "rebalance", cluster.master_addresses)
        assert counts(cluster) == [1, 1]
