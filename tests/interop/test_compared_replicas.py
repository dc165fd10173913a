"""`local_replica compare` on the directories of a real cluster whose servers were killed."""
from pathlib import Path

from support.real_kudu import oracle

from kudu_storage.replay.comparison import compare_replicas

FLUSHES_SOON = ["--flush_threshold_mb=1", "--flush_threshold_secs=1", "--maintenance_manager_polling_interval_ms=50"]


def test_replicas_of_killed_servers_are_equal_and_have_the_checksum_of_ksck(
        kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    cluster = oracle.MiniCluster(kudu, tmp_path, tservers=3, tserver_flags=FLUSHES_SOON)
    try:
        cluster.start()
        cluster.loadgen("--keep_auto_table", "--num_rows_per_thread=6000", "--num_threads=2", "--use_random",
                        "--flush_per_n_rows=300", "--table_num_replicas=3", "--table_num_hash_partitions=2",
                        "--table_num_range_partitions=1")
        checksums = cluster.checksums()
    finally:
        cluster.kill()
    assert len(checksums) == 2
    for tablet, checksum in checksums.items():
        found = compare_replicas([server.root for server in cluster.tservers], tablet)
        assert found.is_equal, found
        assert [replica.checksum for replica in found.replicas] == [checksum] * 3
