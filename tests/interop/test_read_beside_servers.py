"""Tablet.open(read_only=True) on replicas whose real servers run, write, flush and compact."""
import threading
import time
from pathlib import Path

from support.real_kudu import oracle

from kudu_storage import Tablet
from kudu_storage.errors import ViewOutdated

BUSY = ["--flush_threshold_mb=1", "--flush_threshold_secs=1", "--maintenance_manager_polling_interval_ms=20",
        "--tablet_delta_store_major_compact_min_ratio=0.000001"]


def has_checksum(view: Tablet, wanted: int) -> bool:
    try:
        return view.checksum() == wanted
    except ViewOutdated:            # merges go on after the load
        return False


def test_views_of_running_servers_come_to_what_ksck_says(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    cluster = oracle.MiniCluster(kudu, tmp_path, tservers=3, tserver_flags=BUSY)
    try:
        cluster.start()
        cluster.loadgen("--keep_auto_table", "--num_rows_per_thread=100", "--num_threads=1", "--use_random",
                        "--table_num_replicas=3", "--table_num_hash_partitions=1", "--table_num_range_partitions=1")
        tablet_id, = cluster.checksums()
        table = cluster.table_names()[0]
        load = threading.Thread(target=cluster.loadgen, args=(
            f"--table_name={table}", "--num_rows_per_thread=40000", "--num_threads=2", "--use_random", "--use_upsert",
            "--flush_per_n_rows=200"))
        load.start()
        views = [Tablet.open(server.root, tablet_id, read_only=True) for server in cluster.tservers]
        counts = [100] * 3
        while load.is_alive():
            for i, view in enumerate(views):
                try:
                    view.refresh()
                    count = view.count()
                except ViewOutdated:
                    continue
                assert count >= counts[i]
                counts[i] = count
        load.join()
        wanted = cluster.checksums()[tablet_id]
        until = time.monotonic() + 30
        for view in views:
            while not has_checksum(view, wanted):       # followers hear with the next heartbeat what is committed
                assert time.monotonic() < until
                view.refresh()
            view.close()
    finally:
        cluster.kill()
