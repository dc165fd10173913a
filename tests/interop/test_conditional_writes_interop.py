"""Conditional writes and version columns beside Kudu's servers and clients."""
import contextlib

import pytest
from sim.cluster.workloads.raw_rpcs import Unserved
from support.models.table_histories import altered
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.servers.both_engines import new_cluster
from support.servers.counters import COLUMNS, Counter, create_counter, errors_of
from support.servers.raw_writes import RawWrite
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.client import Client, KuduInvalidArgument, KuduNotSupported, Partitioning

QUICK = ["--raft_heartbeat_interval_ms=150", "--leader_failure_max_missed_heartbeat_periods=10",
         "--heartbeat_interval_ms=100"]


def leader_of(cluster: MiniCluster):
    """The server that commits a plain write."""
    with Client(cluster.master_address) as client:
        table = client.table("counter")
        for server in cluster.tservers:
            with contextlib.suppress(Unserved):
                RawWrite(table, table.new_delete_ignore({"id": -1})).send(server.address)
                return server
    return None


def test_a_kudu_follower_stays_equal_and_passes_verdicts_on(kudu: KuduBinaries, tmp_path):
    cluster = MiniCluster(kudu, tmp_path, tservers=1, ours=2, our_master=True, tserver_flags=QUICK)
    real, counter = cluster.tservers[0], Counter()
    with cluster, contextlib.ExitStack() as opened:
        clients = [opened.enter_context(Client(cluster.master_address)) for _ in range(3)]
        table = create_counter(clients[0], replicas=3)
        (tablet_id,) = cluster.tablet_ids("counter")

        def lead(server):
            cluster.hand_over(tablet_id, server, lambda: leader_of(cluster) is server)

        first, second = cluster.ours
        lead(first)
        # Kudu may have the longest log when a leader is killed, and must then be elected. After its own restart, which
        # comes last, it leads only when it is told to.
        real.flags.append("--enable_leader_failure_detection=false")
        with counter.running([client.table("counter") for client in clients], pause_s=0.05):
            for leader, victim, successor in ((first, first, second), (second, second, first), (first, real, first)):
                cluster.hand_over(tablet_id, leader, counter.progress())
                victim.kill()
                cluster.hand_over(tablet_id, successor, counter.progress())
                cluster.start()
                cluster.wait_healthy()
        counter.check(table)
        assert cluster.checksums(60)[tablet_id]
        with pytest.raises(KuduNotSupported, match=f"{real.uuid} would ignore it"):
            altered(table, lambda it: it.set_version_column("n"))

        lead(first)         # The second gets this write only from the log of the restarted Kudu server.
        second.kill()
        write = RawWrite(table, table.new_delete({"id": 0}, expect={"n": -1}))
        verdicts = write.repeat(first.address)
        real.kill()
        real.start(f"--tserver_master_addrs={cluster.master_address}")
        lead(real)
        with pytest.raises(KuduNotSupported, match=r"need a leader of kudu-storage 0\.4"):
            table.increment(0, {"n": 1})
        cluster.start()
        lead(second)
        assert verdicts.values and write.repeat(second.address) == verdicts
        assert cluster.checksums(60)[tablet_id]


def test_kudus_client_obeys_a_version_column_and_its_servers_get_no_replica(kudu: KuduBinaries, tmp_path):
    cluster = MiniCluster(kudu, tmp_path, tservers=1, ours=1, our_master=True)
    real = cluster.tservers.pop(0)
    with cluster, Client(masters := cluster.master_address) as client:
        events = create_counter(client, "events", replicas=1)
        table = create_table(client, "latest", COLUMNS, replicas=1, partitioning=Partitioning()
                             .set_range_partition_columns(["id"]).add_range_partition({"id": 0}, {"id": 10}))
        kudu.run("table", "set_extra_config", masters, "latest", "kudu_storage.version_column", "n", check=True)
        assert not errors_of(table, table.new_insert((0, 5)), table.new_insert((1, 5)), events.new_insert((1, 6)))
        kudu.run("table", "copy", masters, "events", masters, "--dst_table=latest", "--create_table=false",
                 "--write_type=upsert", check=True)
        assert [row["n"] for row in table.get_many([0, 1])] == [5, 6]
        cluster.tservers.append(real)
        cluster.start()
        table = altered(table, lambda it: it.add_range_partition({"id": 10}, {"id": 20}))
        assert not errors_of(table, table.new_upsert((10, 1)))
        kudu.run("tablet", "change_config", "add_replica", masters, cluster.tablet_ids("latest")[0], real.uuid,
                 "VOTER", check=True)
        wait_until(lambda: "ignores the version column" in cluster.master.log_text(), "the master's warning")
        backup_table(table, tmp_path / "backups")
    with new_cluster("real", 1) as other, other.connect() as client:
        restored = restore_table(client, tmp_path / "backups")
        assert restored.version_column is None and restored.count() == 3
        with pytest.raises(KuduInvalidArgument, match=r"kudu-storage 0\.4"):
            altered(restored, lambda it: it.set_version_column("n"))
