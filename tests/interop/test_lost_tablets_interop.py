"""Kudu's master tells why a tablet is gone, and opens a catalog in which a rebuild has left a tablet out."""
import re
import shutil

import pytest
from support.commands import refusal, succeeds
from support.models.mirror import Mirror
from support.models.table_histories import altered
from support.real_kudu import oracle
from support.servers.both_engines import new_cluster
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.waiting import wait_until

from kudu_servers.local.engines import find_engine
from kudu_storage.errors import HistoryDiverged


def replica_ids(server):
    return re.findall(r"Tablet id: (\w+)", succeeds("remote_replica", "list", server.address))


def test_a_stream_follows_drops_that_kudu_has_forgotten_and_notices_a_lost_tablet(tmp_path):
    with new_cluster("real", 1) as cluster, cluster.connect() as client:
        [master], [server], prompt, late = cluster.masters, cluster.tservers, Mirror(), Mirror()
        write_keys(table := create_ranged(client, "t", [(0, 10)], replicas=1), [0])
        [first] = replica_ids(server)
        for mirror in (prompt, late):
            mirror.catch_up(table)
        cluster.stop(master)
        shutil.copytree(master.folder, tmp_path / "catalog")
        cluster.restart(master)
        table = altered(table, lambda it: (it.drop_range_partition({"id": 0}, {"id": 10}),
                                           it.add_range_partition({"id": 10}, {"id": 20})))
        write_keys(table, [10])
        prompt.catch_up(table)
        for flag, value in (("metadata_for_deleted_table_and_tablet_reserved_secs", "1"),
                            ("enable_metadata_cleanup_for_deleted_tables_and_tablets", "true")):
            succeeds("master", "set_flag", master.address, flag, value, "--force")
        wait_until(lambda: "Unknown tablet" in refusal("tablet", "unsafe_replace_tablet", master.address, first),
                   "the cleanup")
        late.catch_up(table)
        assert prompt.rows() == late.rows() == [(10,)]
        cluster.stop(master)
        shutil.rmtree(master.folder)
        shutil.copytree(tmp_path / "catalog", master.folder)
        cluster.restart(master, wait=False)
        with pytest.raises(HistoryDiverged, match="the master has no record of tablet"):
            for _ in table.changes(late.checkpoint, follow=False):
                pytest.fail("the stream has an event")


def test_kudu_serves_a_rebuilt_table_and_keeps_the_replica_of_a_left_out_tablet(kudu: oracle.KuduBinaries, monkeypatch):
    with new_cluster("ours", 1) as cluster:
        [master], [server] = cluster.masters, cluster.tservers
        with cluster.connect() as client:
            table = create_ranged(client, "t", [(0, 10)], replicas=1)
            [first] = replica_ids(server)
            write_keys(altered(table, lambda it: it.add_range_partition({"id": 10}, {"id": 20})), [0, 10])
        cluster.kill(master)
        shutil.rmtree(master.folder)
        succeeds("master", "unsafe_rebuild", server.address, f"--fs_wal_dir={master.folder}", f"--leave_out={first}")
        monkeypatch.setenv("KUDU_BIN_DIR", str(kudu.home))
        with monkeypatch.context() as patch:
            patch.setattr(cluster, "_engine", find_engine("real"))
            cluster.restart(master, flags=oracle.REAL_FLAGS, wait=False)
        cluster.restart(server, wait=False)
        wait_until(lambda: f"unknown tablet {first}" in master.log(), "the server's report")
        with cluster.connect() as client:
            assert keys_of(client.table("t")) == [10]
        assert first in replica_ids(server)
