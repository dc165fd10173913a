"""`master add`, `master remove` and `master set_flag_for_all`. tests/local runs the same steps with Kudu's masters."""
import json
import threading

import pytest
from support.commands import refusal, run_ours, succeeds
from support.waiting import wait_until

from sim.cluster.local_cluster import SimulatedCluster


class Masters:
    """Three masters, of which the first runs alone."""

    def __init__(self, cluster):
        self._cluster = cluster
        self.all = [*cluster.masters, cluster.new_server("master-2"), cluster.new_server("master-3")]

    def first(self, count):
        return ",".join(master.address for master in self.all[:count])

    def start(self, number):
        self.launch(self.all[number], self.first(number + 1))
        wait_until(lambda: sorted(self.listed(number + 1, "role").values()) == ["FOLLOWER"] * number + ["LEADER"],
                 "a leader, and all catalogs to run")

    def listed(self, count, column):
        done = run_ours("master", "list", self.first(count), f"--columns=rpc-addresses,{column}", "--format=json")
        return {row["rpc-addresses"]: row[column] for row in json.loads(done.stdout or "[]")}

    def launch(self, master, addresses):
        self._cluster.servers.append(master)
        self._cluster.restart(master, wait=False)
        assert self._cluster.master_addresses == addresses

    def kill(self, master):
        self._cluster.kill(master)

    def unused_address(self):
        return f"{self.all[0].name}:1"

    def adding(self, number):
        master = self.all[number]
        return ["master", "add", f"--fs_wal_dir={master.folder}", self.first(number), master.address,
                "--fs_data_dirs", str(master.folder)]


@pytest.fixture
def cluster():
    return SimulatedCluster(0)


def kill_while_adding(masters, number):
    """Kill the new master once it has joined and begun to copy the catalog, which ends the command."""
    def kill():
        while not (new.folder / "tablet-meta" / ("0" * 32)).exists():
            new.host.disks[0].wait_for_names(1, 60)
        new.process.kill()

    new = masters.all[number]
    threading.Thread(target=kill).start()
    assert "Failed to bring up new master: it exited with -9" in refusal(*masters.adding(number))


def grow_to_three_and_shrink_to_two(masters, kill_while_adding):
    first, second, _ = masters.all
    assert "in a single master configuration" in refusal("master", "remove", first.address, first.address)
    failed = refusal("master", "add", first.address, second.address)
    assert "Failed to bring up new master" in failed and "fs_wal_dir" in failed

    kill_while_adding(masters, 1)
    for _ in range(2):      # the second time, there is no leader until the new master runs
        done = run_ours(*masters.adding(1))
        assert done.returncode == 0 and f"--master_addresses={masters.first(2)}\n" in done.stderr, done.stderr
    masters.start(1)
    assert f"Illegal state: Master {second.address} already running" in refusal(*masters.adding(1))
    succeeds(*masters.adding(2))
    masters.start(2)
    everyone = masters.first(3)
    wait_until(lambda: list(masters.listed(3, "member_type").values()) == ["VOTER"] * 3, "three voters")
    wait_until(lambda: len(set(masters.listed(3, "cluster_id").values())) == 1, "one cluster")

    assert succeeds("master", "set_flag_for_all", everyone, "max_num_columns", "77", "--force") == ""
    for master in masters.all:
        assert ",77," in succeeds("master", "get_flags", master.address, "--flags=max_num_columns", "--format=csv")

    roles = masters.listed(3, "role")
    leader, dead, follower = sorted(masters.all, key=lambda master: roles[master.address] != "LEADER")
    assert "Can't remove the leader master" in refusal("master", "remove", everyone, leader.address)
    unknown = refusal("master", "remove", everyone, masters.unused_address())
    assert "Not found: Master" in unknown and f"{dead.address} ({dead.uuid})" in unknown
    assert "f" * 32 in refusal("master", "remove", everyone, dead.address, f"--master_uuid={'f' * 32}")
    masters.kill(dead)
    assert "only 1 of 2 masters would be running" in refusal("master", "remove", everyone, follower.address)
    assert f"all others are running: master {dead.address}" in refusal("master", "add", everyone,
                                                                       masters.unused_address())
    succeeds("master", "remove", everyone, dead.address, f"--master_uuid={dead.uuid}")
    assert masters.listed(3, "role").keys() == {leader.address, follower.address}

    again = masters.adding(masters.all.index(dead))
    again[3] = everyone
    assert "which was removed or belongs to another cluster" in refusal(*again)


@pytest.mark.slow
def test_one_master_becomes_three_and_then_two(cluster):
    cluster.restart(*cluster.masters, flags={"master_addresses": cluster.master_addresses})
    grow_to_three_and_shrink_to_two(Masters(cluster), kill_while_adding)


@pytest.mark.slow
def test_a_caller_without_rights_changes_nothing(cluster, monkeypatch):
    masters = Masters(cluster)
    only, new, _ = masters.all
    cluster.restart(only, flags=["--user_acl=alice", f"--master_addresses={only.address}"], wait=False)
    monkeypatch.setenv("KUDU_USER_NAME", "bob")
    assert "unauthorized access" in refusal("table", "set_comment", only.address, "table", "comment")
    monkeypatch.setenv("KUDU_USER_NAME", "alice")
    for command in (masters.adding(1), ("master", "remove", only.address, new.address),
                    ("master", "set_flag_for_all", only.address, "v", "1"),
                    ("master", "authz_cache", "refresh", only.address)):
        assert "unauthorized access" in refusal(*command), command
    assert not new.folder.exists()
