"""`cluster doctor` on broken clusters: the commands that it prints, run as printed, make them healthy."""
import asyncio

import pytest
from sim.cluster.scripted import test_doctor as scripted
from sim.cluster.scripted.test_doctor import KEY, doctor
from support.commands import run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_servers.master import Master

FAST = ["raft_heartbeat_interval_ms=200"]


@pytest.mark.interop
def test_the_advice_repairs_the_loss_of_three_of_five_servers(monkeypatch):
    monkeypatch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
    with LocalCluster(5, engine="real", flags=[*FAST, "never_fsync"],
                      tserver_flags={"heartbeat_interval_ms": 100}) as cluster, cluster.connect() as client:
        scripted.test_the_advice_repairs_the_loss_of_three_of_five_servers(cluster, client)


def test_the_advice_repairs_the_successive_loss_of_masters():
    with LocalCluster(1, masters=3, flags=FAST, tserver_flags={"heartbeat_interval_ms": 100}) as cluster:
        with cluster.connect() as client:
            create_table(client, "kept", KEY)
        wait_until(lambda: doctor(cluster.master_addresses)[0] == 0, "a healthy cluster")
        leader = cluster.leader()
        first, second = (master for master in cluster.masters if master is not leader)
        cluster.kill(first)
        [remove] = doctor(cluster.master_addresses)[2]
        succeeds(*remove)
        _, said, [again] = doctor(cluster.master_addresses)
        assert "It is not a voter" in said and first.address not in again[2]
        wait_until(lambda: run_ours(*again).returncode == 0, "a healthy cluster")

        cluster.kill(second, leader)
        cluster.restart(leader, wait=False)     # a leader would go on serving lookups for a moment

        def advice():
            return doctor(again[2], "--timeout_ms=1000", "--negotiation_timeout_ms=1000")[2] or None

        [rewrite] = wait_until(advice, "the advice")
        cluster.kill(leader)
        succeeds(*rewrite)

        async def tables():
            async with Master(fs_wal_dir=str(leader.folder), rpc_bind_addresses=leader.address,
                              master_addresses=leader.address, webserver_enabled=False) as master:
                await master.ready()
                return await asyncio.to_thread(succeeds, "table", "list", leader.address)

        assert asyncio.run(tables()) == "kept\n"
