"""A real server starts on a log that `wal repair` has filled from another real server's."""
import os
import shutil
from pathlib import Path

from support.commands import run_ours
from support.real_kudu import oracle

from kudu_storage.wal.reader import open_segment


def test_a_server_with_a_filled_log_has_the_rows_of_its_peers(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    with oracle.MiniCluster(kudu, tmp_path, tservers=3) as cluster:
        cluster.loadgen("--keep_auto_table", "--num_rows_per_thread=3000", "--num_threads=1", "--use_random",
                        "--flush_per_n_rows=100", "--table_num_replicas=3", "--table_num_hash_partitions=2",
                        "--table_num_range_partitions=1")
        checksums = cluster.checksums()
        server, peer = cluster.tservers[:2]
        server.kill()
        for tablet, has_header in zip(checksums, (True, False), strict=True):
            log, out = server.root / "wals" / tablet, tmp_path / tablet
            with open_segment(log / "wal-000000001") as segment, open(segment.path, "r+b") as file:
                os.pwrite(file.fileno(), bytes(4096), segment.end_of_entries() // 2 if has_header else 0)
            done = run_ours("wal", "repair", str(log), "--from", str(peer.root), "--out", str(out))
            assert done.returncode == 0 and "filled: operations" in done.stdout, done
            shutil.rmtree(log)
            out.rename(log)
        server.start()
        cluster.wait_healthy()
        assert cluster.checksums() == checksums
        assert "Beginning tablet copy" not in server.log_text()
