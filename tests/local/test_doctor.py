"""`cluster doctor` on broken clusters: the commands that it prints, run as printed, make them healthy."""
from __future__ import annotations

import asyncio
import re
import shlex

import pytest
from support.commands import run_ours, succeeds
from support.real_kudu.oracle import require_kudu, wait_for

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_servers.master import Master

ODD_NAME = "-it's $(a) table"
KEY = {"id": "int64 key"}
FAST = ["raft_heartbeat_interval_ms=200"]


def doctor(masters, *flags):
    """Return the exit code, the output as one line, and the arguments of the printed commands."""
    done = run_ours("cluster", "doctor", masters, *flags)
    return done.returncode, " ".join(done.stdout.split()), [shlex.split(line)[1:] for line in done.lines
                                                            if line.startswith("      kudu-storage ")]


def follow_until_healthy(masters):
    """Run what the doctor prints, and ask again. Returns the names of the commands."""
    names = set()

    def is_healthy():
        code, _, commands = doctor(masters)
        for arguments in commands:
            succeeds(*arguments)
            names.add(" ".join(arguments[:2]))
        return code == 0

    wait_for("a healthy cluster", is_healthy)
    return names


def write(client, name, keys):
    table, session = client.table(name), client.new_session(timeout_ms=60_000)
    for key in keys:
        session.apply(table.new_upsert({"id": key}))
    session.flush()


@pytest.mark.parametrize("engine", ["ours", pytest.param("real", marks=pytest.mark.interop)])
def test_three_of_five_servers_are_lost_for_good(engine, monkeypatch):
    if engine == "real":
        monkeypatch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
    with LocalCluster(5, engine=engine, flags=[*FAST, *["never_fsync"] * (engine == "real")],
                      tserver_flags={"heartbeat_interval_ms": 100}) as cluster, cluster.connect() as client:
        masters = cluster.master_addresses
        create_table(client, ODD_NAME, KEY, replicas=5)
        create_table(client, "single", KEY, replicas=1)
        [tablet] = re.findall(r"T (\w+)", succeeds("table", "list", masters, "--list_tablets", "--tables=*table"))
        write(client, ODD_NAME, range(10))
        wait_for("a healthy cluster", lambda: doctor(masters)[0] == 0)
        single = cluster.leader("single")
        behind, ahead = [one for one in cluster.tservers if one not in (single, cluster.leader(ODD_NAME))][:2]
        cluster.kill(behind)
        write(client, ODD_NAME, range(10, 20))
        code, said, _ = doctor(masters)
        assert code == 1 and f"Error: Tablet server {behind.uuid} ({behind.address}) does not respond" in said
        wait_for("the rows", lambda: len(run_ours("remote_replica", "dump", ahead.address, tablet).lines) == 20)
        cluster.kill(*cluster.tservers)
        cluster.restart(behind, ahead)

        _, said, _ = doctor(masters)
        assert said.index("That loses nothing, so try it first") < said.index(
            f"the survivor with the longest log is tablet server {ahead.uuid}")
        assert follow_until_healthy(masters) == {"tserver unregister", "remote_replica unsafe_change_config",
                                                 "tablet unsafe_replace_tablet", "table set_replication_factor"}
        wait_for("ksck to agree", lambda: run_ours("cluster", "ksck", masters).returncode == 0)
        with cluster.connect() as later:
            write(later, ODD_NAME, [20])
            write(later, "single", [0])
            assert sorted(later.table(ODD_NAME).scanner().open().read_all_tuples()) == [(key,) for key in range(21)]


def test_masters_are_lost_one_after_the_other():
    with LocalCluster(1, masters=3, flags=FAST, tserver_flags={"heartbeat_interval_ms": 100}) as cluster:
        with cluster.connect() as client:
            create_table(client, "kept", KEY)
        wait_for("a healthy cluster", lambda: doctor(cluster.master_addresses)[0] == 0)
        leader = cluster.leader()
        first, second = (master for master in cluster.masters if master is not leader)
        cluster.kill(first)
        [remove] = doctor(cluster.master_addresses)[2]
        succeeds(*remove)
        _, said, [again] = doctor(cluster.master_addresses)
        assert "It is not a voter" in said and first.address not in again[2]
        wait_for("a healthy cluster", lambda: run_ours(*again).returncode == 0)

        cluster.kill(second, leader)
        cluster.restart(leader, wait=False)     # a leader would go on serving lookups for a moment

        def advice():
            return doctor(again[2], "--timeout_ms=1000", "--negotiation_timeout_ms=1000")[2] or None

        [rewrite] = wait_for("the advice", advice)
        cluster.kill(leader)
        succeeds(*rewrite)

        async def tables():
            async with Master(fs_wal_dir=str(leader.folder), rpc_bind_addresses=leader.address,
                              master_addresses=leader.address, webserver_enabled=False) as master:
                await master.ready()
                return await asyncio.to_thread(succeeds, "table", "list", leader.address)

        assert asyncio.run(tables()) == "kept\n"
