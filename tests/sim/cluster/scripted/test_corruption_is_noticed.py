"""Each command that checks or compares what a cluster holds notices many unrelated corruptions."""
import pytest
from support.commands import run_ours, succeeds
from support.corruptions import COLUMNS, CORRUPT_CSV, CORRUPT_ROWS, CSV, FILE_CORRUPTIONS, ROWS, corrupt_file, frame_of
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_doctor_beyond_ksck import followers, wait_until_healthy

one_server = pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
# The master would replace the corrupt replica before a command has seen it.
NO_REPAIRS = {"catalog_manager_evict_excess_replicas": False, "master_add_server_when_underreplicated": False}
FLUSHES = {"flush_threshold_secs": 1, "flush_threshold_mb": 0}


@pytest.mark.slow
@one_server
def test_table_compare_finds_each_corruption_of_the_rows(cluster, client):
    masters = cluster.master_addresses
    create_table(client, "source", COLUMNS).insert_arrow(frame_of(ROWS))
    copy = create_table(client, "copy", COLUMNS, buckets=2)
    for name, rows in {"none": ROWS, **CORRUPT_ROWS}.items():
        copy.delete_where(copy["id"] >= 0)
        copy.insert_arrow(frame_of(rows))
        done = run_ours("table", "compare", masters, "source", masters, "--dst_table=copy")
        assert (done.returncode, done.stdout.split()[2]) == ((0, "are") if rows is ROWS else (1, "differ")), name


@pytest.mark.slow
@one_server
def test_the_dry_run_of_an_import_finds_each_corruption_of_the_file(cluster, client, tmp_path):
    create_table(client, "t", COLUMNS)
    for name, data in {"none": CSV, **CORRUPT_CSV}.items():
        (tmp_path / "rows.csv").write_bytes(data)
        done = run_ours("table", "import", cluster.master_addresses, "t", str(tmp_path / "rows.csv"), "--dry_run")
        assert (done.returncode == 0) == (data is CSV), name


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(master_flags=NO_REPAIRS, tserver_flags=FLUSHES)],
                         ids=["no repairs"])
@pytest.mark.parametrize("pattern", ["tablet-meta/*", "consensus-meta/*", "data/*.data"])
def test_the_checks_of_health_find_each_corruption_of_a_replicas_file(cluster, client, pattern):
    create_table(client, "orders", COLUMNS).insert_arrow(frame_of(ROWS))
    masters, (server, other) = cluster.master_addresses, followers(cluster)
    checks = [("cluster", "ksck", masters, "--checksum_scan")]
    if pattern != "data/*.data":        # Only a scan reads the blocks.
        checks += [("cluster", "ksck", masters), ("cluster", "doctor", masters),
                   ("cluster", "ok_to_stop", masters, other.address), ("remote_replica", "check", server.address)]
    wait_until(lambda: run_ours("fs", "list", str(server.folder)).stdout.count("column") >= len(COLUMNS), "a flush")
    [path] = server.folder.glob(pattern)
    for corruption in FILE_CORRUPTIONS:
        wait_until_healthy(cluster)
        for check in checks:
            succeeds(*check)
        cluster.stop(server)
        intact = path.read_bytes()
        corrupt_file(path, corruption)
        cluster.restart(server)
        assert [check for check in checks if run_ours(*check).returncode != 1] == [], corruption
        cluster.stop(server)
        path.write_bytes(intact)
        cluster.restart(server)
