"""Losses of log entries that a stale manifest, an offline command or a tablet copy could hide."""
import shutil
import time

import pytest
from support.commands import run_ours, succeeds
from support.waiting import wait_until
from support.wal.stored_faults import batches_of, overwrite, tear_group_commit

from kudu_servers.local.tables import create_table
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.loss_record import read_losses
from kudu_storage.wal.manifest import MANIFEST_NAME
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_holes_in_all_logs import filled_tablet, repair_log
from sim.cluster.scripted.test_lost_entries import CATALOG, SYNCED, by_role, copies, mark_diverged, spoil, write_singly
from sim.cluster.scripted.test_repair import keys_of, new_table, wait_for_rows, wait_healthy, write

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    return SimulatedCluster(flags=SYNCED)


def stopped_with_one_behind(cluster, client):
    """Return the tablet, and its intact, lagging and third server, which has a stale manifest."""
    (tablet,) = new_table(cluster)
    wait_for_rows(cluster.tservers, tablet)
    intact, lagging, faulty = by_role(cluster)
    early = (manifest := faulty.folder / "wals" / tablet / MANIFEST_NAME).read_bytes()
    write_singly(client, range(20, 29))
    wait_for_rows([lagging], tablet, 29)
    cluster.kill(lagging)
    write_singly(client, [29])
    cluster.kill(faulty, intact)
    manifest.write_bytes(early)
    return tablet, intact, lagging, faulty


def assert_elects_only_the_intact(cluster, client, tablet, intact, lagging, faulty):
    cluster.restart(lagging, faulty, wait=False)
    with pytest.raises(KuduStorageError):
        client.table("t").upsert((0, ""), timeout=10)
    cluster.kill(lagging)
    cluster.restart(intact, wait=False)
    wait_for_rows([intact, faulty], tablet, 30)


@pytest.mark.parametrize("fault", ["hole", "header", "tablet id"])
def test_a_stale_manifest_does_not_lower_the_vote(cluster, client, fault):
    tablet, *_, faulty = stopped = stopped_with_one_behind(cluster, client)
    if fault == "tablet id":
        overwrite(max(faulty.folder.glob(f"wals/{tablet}/wal-*")), 20, b"x")
    else:
        spoil(faulty, tablet, share=0.5 if fault == "hole" else 0)
    assert_elects_only_the_intact(cluster, client, *stopped)
    assert len(copies(faulty, tablet)) == 1


@pytest.mark.parametrize("cluster", [SimulatedCluster(masters=3, flags=SYNCED)], ids=["three masters"])
def test_a_stale_manifest_does_not_lower_the_vote_of_a_master(cluster, client):
    lagging, faulty, intact = cluster.masters
    early = (manifest := faulty.folder / "wals" / CATALOG / MANIFEST_NAME).read_bytes()
    cluster.kill(lagging)
    for number in range(8):
        create_table(client, f"t{number}", {"id": "int64 key"}, replicas=1)
    cluster.kill(faulty, intact)
    manifest.write_bytes(early)
    spoil(faulty, CATALOG, share=0.7)
    cluster.restart(lagging, faulty, wait=False)
    time.sleep(8)
    assert run_ours("table", "list", ",".join(one.address for one in cluster.masters), "--timeout_ms=3000").returncode
    cluster.restart(intact, wait=False)
    assert len(client.list_tables()) == 8


def test_a_torn_group_commit_raises_no_floor_and_its_copy_goes_with_the_refill(cluster, client):
    tablet, intact, _, faulty = stopped_with_one_behind(cluster, client)
    tear_group_commit(path := max(faulty.folder.glob(f"wals/{tablet}/wal-*")), 8192)
    cluster.restart(faulty, wait=False)
    wait_until(lambda: copies(faulty, f"{tablet}.tail"))
    assert read_losses(str(path.parent)).former_end.index == 0
    cluster.restart(intact, wait=False)
    wait_until(lambda: not copies(faulty, f"{tablet}.tail"))
    assert keys_of(cluster) == list(range(30))


@pytest.mark.parametrize(("cluster", "steps"), [(SimulatedCluster(), steps) for steps in (
    "delete", "repair delete", "repair move")], ids=["deleted", "repaired and deleted", "repaired and moved"])
def test_offline_commands_do_not_lower_the_vote(cluster, client, tmp_path, steps):
    tablet, *_, faulty = stopped = stopped_with_one_behind(cluster, client)
    spoil(faulty, tablet)
    if "repair" in steps:
        assert repair_log(faulty, tablet, []) == 1
    if "delete" in steps:
        succeeds("local_replica", "delete", tablet, f"--fs_wal_dir={faulty.folder}")
    else:
        shutil.copytree(faulty.folder, tmp_path / "old")
        succeeds("local_replica", "delete", tablet, f"--fs_wal_dir={faulty.folder}", "--clean_unsafe")
        succeeds("local_replica", "copy_from_local", tablet, f"--src_fs_wal_dir={tmp_path / 'old'}",
                 f"--dst_fs_wal_dir={faulty.folder}")
    assert_elects_only_the_intact(cluster, client, *stopped)


@pytest.mark.parametrize("how", ["zeros", "garbage"])
def test_a_leader_whose_log_cannot_be_copied_hands_over_and_is_replaced(cluster, client, how):
    tablet = filled_tablet(cluster, client)
    leader, _, faulty = by_role(cluster)
    cluster.kill(faulty)
    for server in leader, faulty:
        spoil(server, tablet, how)
    cluster.restart(faulty, wait=False)
    wait_until(lambda: copies(leader, tablet), "the former leader's replacement", 60)
    wait_for_rows(cluster.tservers, tablet, 30)
    wait_healthy(cluster)


def test_a_corrupt_copy_displaces_no_replica_that_was_set_aside_and_costs_no_vote(cluster, client):
    tablet = filled_tablet(cluster, client)
    leader, _, faulty = by_role(cluster)
    cluster.kill(faulty)
    spoil(faulty, tablet)
    mark_diverged(faulty, tablet)
    path = max(leader.folder.glob(f"wals/{tablet}/wal-*"))
    first, second, third = [batch.start for batch in batches_of(path) if batch.summary.operations][3:6]
    data = path.read_bytes()
    overwrite(path, first, data[second:third] + data[first:second])     # No checksum shows this to the source.
    for _ in range(2):
        cluster.restart(faulty, wait=False)
        time.sleep(8)
    assert leader.log().count("serving a tablet copy") > 1 and "cannot be copied" not in leader.log()
    cluster.kill(leader)
    wait_for_rows([faulty], tablet, 30)
    assert len(copies(faulty, tablet)) == 1


@pytest.mark.parametrize(("cluster", "is_synced"), [
    (SimulatedCluster(), False), (SimulatedCluster(flags=SYNCED), True)], ids=["unsynced", "synced"])
def test_only_unsynced_entries_in_a_corrupt_log_are_given_up_and_its_files_are_kept(cluster, client, is_synced):
    tablet = filled_tablet(cluster, client)
    corrupt, *others = cluster.tservers
    cluster.kill(*cluster.tservers)
    spoil(corrupt, tablet, "garbage", share=0.2)
    for server in others:
        spoil(server, tablet)
        assert not is_synced or repair_log(server, tablet, []) == 1
    cluster.restart(*cluster.tservers, wait=False)
    if is_synced:
        with pytest.raises(KuduStorageError):
            client.table("t").upsert((0, ""), timeout=20)
    else:
        write(cluster, [0])
        wait_healthy(cluster)
        assert len(copies(corrupt, tablet)) == 1


@pytest.mark.parametrize("cluster", [SimulatedCluster()], ids=["unsynced"])
def test_a_voter_that_starts_before_its_disk_is_mounted_is_awaited(cluster, client):
    tablet, intact, lagging, faulty = stopped_with_one_behind(cluster, client)
    spoil(faulty, tablet)
    unmounted = intact.folder.rename(intact.folder.with_name("unmounted"))
    intact.folder.mkdir()
    cluster.restart(intact, lagging, faulty, wait=False)
    time.sleep(12)
    cluster.kill(intact)
    intact.folder.rename(intact.folder.with_name("empty"))
    unmounted.rename(intact.folder)
    cluster.restart(intact, wait=False)
    wait_for_rows([lagging, faulty], tablet, 30)
