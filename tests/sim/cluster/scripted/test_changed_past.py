"""Streams, backups and copies after a table's history was collected, or after it has lost writes."""
import logging
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from logging.handlers import BufferingHandler

import pytest
from support.commands import refusal, run_ours, succeeds
from support.models.mirror import Mirror
from support.models.table_histories import altered, rows_of, write
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table
from kudu_storage.changes import Checkpoint
from kudu_storage.client.admin.table_copy import CopySettings
from kudu_storage.client.backup import backing_up, copy_state, following
from kudu_storage.client.backup.following import Follower
from kudu_storage.client.cluster import vanished_tablets
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.common.protos import pb
from kudu_storage.errors import CheckpointExpired, HistoryDiverged, KuduInvalidArgument, KuduNotFound
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.stores.superblock_extras import stored_history_mark
from sim.cluster.local_cluster import SimulatedCluster

on_one_server = pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])


def new_table(client, replicas=1, buckets=1):
    table = create_table(client, "t", {"id": "int64 key", "v": "string"}, replicas=replicas, buckets=buckets)
    put(table, range(10))
    return table


def put(table, keys, text="a"):
    write(table, "upsert", *((key, text) for key in keys))


def tablets_of(cluster, name):
    return re.findall(r"T (\w+)", succeeds("table", "list", cluster.master_addresses, "--list_tablets",
                                           f"--tables={name}"))


def copy_directories(cluster, directory, *, back=False):
    """Take a physical backup of all servers, or restore it."""
    cluster.stop(*cluster.servers)
    for server in cluster.servers:
        source, target = (server.folder, directory / server.name)[::-1 if back else 1]
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
    cluster.start()


def force_survivor(cluster, name, survivor):
    """Kill the other tablet servers, and make one the only voter of a table's tablets."""
    tablets = tablets_of(cluster, name)
    cluster.kill(*(server for server in cluster.tservers if server is not survivor))
    cluster.restart(survivor, wait=False)
    for tablet in tablets:
        command = ("remote_replica", "unsafe_change_config", survivor.address, tablet, survivor.uuid)
        wait_until(lambda command=command: not run_ours(*command).returncode, "the forced configuration")


@contextmanager
def copying(client):
    """Run `table copy --follow` from t to standby. Yields a function that waits until it has caught up, or raises."""
    with ThreadPoolExecutor(1) as thread, kudu.connect(client.master_addrs) as own:
        follower = Follower(own, "t", own, "standby", CopySettings(), 30)
        run = thread.submit(follower.run)

        def catch_up():
            began = time.time()
            wait_until(lambda: run.done() or (follower.copied_until and follower.copied_until.timestamp() > began),
                       "the copy")
            if run.done():
                run.result()

        try:
            yield catch_up
        finally:
            follower.stop()


def copy_once(client):
    with copying(client) as catch_up:
        catch_up()


# -- collected history -------------------------------------------------------------------------------------------------
@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2, tserver_flags={
    "tablet_history_max_age_sec": 2, "flush_threshold_secs": 1})], ids=["short history"])
def test_collected_history_stays_collected_after_a_restart_and_in_a_tablet_copy(cluster, client, tmp_path):
    table, mirror, masters = new_table(client), Mirror(), cluster.master_addresses
    then = mirror.catch_up(table)[-1].timestamp
    backup_table(table, tmp_path)
    write(table, "delete", {"id": 0})
    [tablet], first = tablets_of(cluster, "t"), cluster.leader("t")
    other = next(server for server in cluster.tservers if server is not first)
    [superblock] = first.folder.glob(f"**/tablet-meta/{tablet}")

    def has_collected():
        put(table, [1])     # the mark advances only with a flush
        return stored_history_mark(read_superblock(superblock).message) > then

    wait_until(has_collected, "history GC")
    succeeds("table", "set_extra_config", masters, "t", "kudu.table.history_max_age_sec", "3600")
    for step in (lambda: cluster.restart(first),
                 lambda: succeeds("tablet", "change_config", "move_replica", masters, tablet, first.uuid, other.uuid)):
        step()
        with pytest.raises(CheckpointExpired, match="older than the table's history"):
            mirror.catch_up(table)
        with pytest.raises(KuduInvalidArgument, match="ancient history mark"):
            table.scanner().set_snapshot(then).read_all_tuples()
        assert "older than the table's history" in refusal("table", "backup", masters, "t", str(tmp_path))


# -- lost writes in the source -----------------------------------------------------------------------------------------
@pytest.mark.slow
@on_one_server
def test_a_physical_restore_ends_streams_backup_chains_and_copies(cluster, client, tmp_path):
    table, mirror, earlier = new_table(client), Mirror(), Mirror()
    earlier.catch_up(table)
    copy_directories(cluster, tmp_path / "physical")
    put(table, [0], "lost")
    mirror.catch_up(table)
    backup_table(table, tmp_path / "backups")
    copy_directories(cluster, tmp_path / "physical", back=True)
    for _ in range(2):      # with a log that is shorter than before, and with a longer one
        with pytest.raises(HistoryDiverged, match="has lost writes"):
            mirror.catch_up(table)
        assert "--full" in refusal("table", "backup", cluster.master_addresses, "t", str(tmp_path / "backups"))
        for key in range(3):
            put(table, [key], "new")
        cluster.restart(*cluster.tservers)
    earlier.catch_up(table)
    assert earlier.rows() == sorted(table.scanner().read_all_tuples())
    backup_table(table, tmp_path / "backups", full=True)
    assert backup_table(table, tmp_path / "backups").rows == 0


@pytest.mark.slow
def test_a_forced_configuration_ends_only_the_streams_that_saw_the_lost_writes(cluster, client):
    table, mirror, earlier = new_table(client, replicas=3), Mirror(), Mirror()
    for server in cluster.tservers:     # elections lose nothing
        earlier.catch_up(table)
        cluster.restart(server)
    survivor = next(server for server in cluster.tservers if server is not cluster.leader("t"))
    earlier.catch_up(table)
    put(table, [10])
    [tablet] = tablets_of(cluster, "t")
    wait_until(lambda: len(run_ours("remote_replica", "dump", survivor.address, tablet).lines) == 11, "its rows")
    cluster.kill(survivor)
    put(table, [0], "lost")
    with table.changes() as running:
        mirror.apply_until(running, Checkpoint)
        force_survivor(cluster, "t", survivor)
        with pytest.raises(HistoryDiverged, match="has lost writes"):
            list(running)
    earlier.catch_up(table)
    assert earlier.rows() == [(key, "a") for key in range(11)]


@pytest.mark.slow
@on_one_server
@pytest.mark.parametrize("buckets", [1, 2])
def test_a_copy_keeps_the_rows_of_a_replaced_tablet_and_follows_a_dropped_range(cluster, client, tmp_path, buckets):
    table, masters = new_table(client, buckets=buckets), cluster.master_addresses
    with copying(client) as catch_up:
        catch_up()
        table = altered(table, lambda it: (it.drop_range_partition(), it.add_range_partition()))
        put(table, range(20, 30))
        catch_up()
        before = rows_of(table)
        backup_table(table, tmp_path)
        succeeds("tablet", "unsafe_replace_tablet", masters, tablets_of(cluster, "t")[0])
        with pytest.raises(HistoryDiverged, match="was replaced by an empty one; table 'standby' still has the lost"):
            catch_up()
    assert "another --dst_table" in refusal("table", "copy", masters, "t", masters, "--dst_table=standby", "--follow")
    assert rows_of(client.table("standby")) == before and len(before) == 10
    logging.getLogger(backing_up.__name__).addHandler(warnings := BufferingHandler(10))
    backup_table(table, tmp_path)
    assert ["was replaced by an empty one" in record.getMessage() for record in warnings.buffer] == [True]


@pytest.mark.slow
@on_one_server
def test_a_stream_keeps_the_rows_of_the_other_buckets_when_a_tablet_is_replaced(cluster, client):
    table, mirror = new_table(client, buckets=2), Mirror()
    mirror.catch_up(table)
    succeeds("tablet", "unsafe_replace_tablet", cluster.master_addresses, tablets_of(cluster, "t")[0])
    mirror.catch_up(table)
    assert mirror.rows() == sorted(table.scanner().read_all_tuples()) != []


# -- lost tablets ------------------------------------------------------------------------------------------------------
CLEANUP, RESERVE = ("enable_metadata_cleanup_for_deleted_tables_and_tablets",
                    "metadata_for_deleted_table_and_tablet_reserved_secs")


def with_ranges(table, dropped, added):
    return altered(table, lambda it: (
        [it.drop_range_partition({"id": lower}, {"id": upper}) for lower, upper in dropped],
        [it.add_range_partition({"id": lower}, {"id": upper}) for lower, upper in added]))


def read_in_all_ways(table, mirror, directory):
    mirror.catch_up(table)
    backup_table(table, directory)
    copy_once(table.client)


def assert_all_notice_a_lost_tablet(client, mirror, directory):
    table = client.table("t")
    for read in (lambda: mirror.catch_up(table), lambda: backup_table(table, directory), lambda: copy_once(client)):
        with pytest.raises(HistoryDiverged, match="the master has no record of tablet"):
            read()
    assert "the master has no record of tablet" in refusal("table", "backups", "check", ",".join(client.master_addrs),
                                                           str(directory), "--tables=t")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, master_flags={CLEANUP: cleans_up, RESERVE: 1})
                                     for cleans_up in (False, True)], ids=["no cleanup", "cleanup"])
def test_a_restore_to_other_tablets_is_not_taken_for_dropped_ranges(cluster, client, tmp_path):
    table, mirror = create_ranged(client, "t", [(0, 10)], replicas=1), Mirror()
    copy_directories(cluster, tmp_path / "physical")
    write_keys(table := with_ranges(table, [(0, 10)], [(10, 20)]), range(10, 20))
    mirror.catch_up(table)
    backup_table(table, tmp_path / "backups")
    copy_directories(cluster, tmp_path / "physical", back=True)
    for read in (lambda: mirror.catch_up(table), lambda: backup_table(table, tmp_path / "backups")):
        with pytest.raises(HistoryDiverged, match="the master has no record of tablet"):
            read()
    assert len(mirror.rows()) == 10


@pytest.mark.slow
@on_one_server
def test_a_table_that_a_restore_has_removed_is_not_just_called_dropped(cluster, client, tmp_path):
    copy_directories(cluster, tmp_path / "physical")
    (mirror := Mirror()).catch_up(table := new_table(client))
    copy_directories(cluster, tmp_path / "physical", back=True)
    with pytest.raises(KuduNotFound, match=r"or a restored or rebuilt catalog lacks it.*the only copy"):
        mirror.catch_up(table)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(2)], ids=["two tablet servers"])
def test_a_copy_keeps_the_rows_that_a_rebuilt_catalog_lacks_and_resumes_when_they_return(cluster, client, tmp_path):
    table, mirror = create_ranged(client, "t", [(0, 10), (10, 20)], replicas=1), Mirror()
    write_keys(table, range(20))
    [master], present, absent = cluster.masters, cluster.leader(table, 0), cluster.leader(table, 1)
    succeeds("tserver", "state", "enter_maintenance", master.address, absent.uuid)      # the standby avoids it
    read_in_all_ways(table, mirror, tmp_path)
    cluster.kill(master, absent)
    shutil.rmtree(master.folder)
    succeeds("master", "unsafe_rebuild", present.address, f"--fs_wal_dir={master.folder}")
    cluster.restart(master, present)
    with cluster.connect() as new:
        assert_all_notice_a_lost_tablet(new, mirror, tmp_path)
        assert keys_of(new.table("standby")) == list(range(20))
        cluster.restart(absent)
        wait_until(lambda: len(tablets_of(cluster, "t")) == 2, "the absent server's tablet")
    with cluster.connect() as new:
        read_in_all_ways(new.table("t"), mirror, tmp_path)
        assert keys_of(new.table("standby")) == list(range(20))


@pytest.mark.slow
@on_one_server
@pytest.mark.parametrize("tells", [True, False], ids=["our master", "a master that keeps no record"])
def test_a_dropped_range_that_the_master_has_forgotten_is_no_loss(cluster, client, tmp_path, monkeypatch, tells):
    table, mirror = create_ranged(client, "t", [(0, 10), (10, 20)], replicas=1), Mirror()
    write_keys(table, range(20))
    read_in_all_ways(table, mirror, tmp_path)
    [master], dropped = cluster.masters, tablets_of(cluster, "t")[0]
    table = with_ranges(table, [(0, 10)], [])
    for flag, value in ((RESERVE, "1"), (CLEANUP, "true")):
        succeeds("master", "set_flag", master.address, flag, value)
    wait_until(lambda: "Unknown tablet" in refusal("tablet", "unsafe_replace_tablet", master.address, dropped),
               "the cleanup")
    if tells:
        cluster.restart(master)     # without the flags
    else:
        monkeypatch.setattr(pb.ForgottenTabletsPB, "HasField", lambda *_: False)
    read_in_all_ways(table, mirror, tmp_path)
    assert keys_of(client.table("standby")) == [key for key, in mirror.rows()] == list(range(10, 20))


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, masters=3)], ids=["three masters"])
def test_a_tablet_that_only_a_deposed_master_does_not_know_is_no_loss(cluster, client, monkeypatch):
    table, mirror, ask = create_ranged(client, "t", [(0, 10)], replicas=1), Mirror(), vanished_tablets._ask
    mirror.catch_up(table)
    write_keys(table := with_ranges(table, [(0, 10)], [(10, 20)]), [10])

    async def as_deposed(_, __, tablet_ids, *___):
        monkeypatch.setattr(vanished_tablets, "_ask", ask)
        return vanished_tablets.Vanished([], tablet_ids)

    monkeypatch.setattr(vanished_tablets, "_ask", as_deposed)
    mirror.catch_up(table)
    assert mirror.rows() == [(10,)] and vanished_tablets._ask is ask


@pytest.mark.slow
@on_one_server
def test_a_copy_asks_once_about_all_dropped_ranges(cluster, client, monkeypatch):
    master_calls, call = [], Masters.call
    monkeypatch.setattr(Masters, "call", lambda self, method, *rest, **options: (
        master_calls.append(method), call(self, method, *rest, **options))[1])
    ranges = [(lower, lower + 1) for lower in range(3)]
    table = create_ranged(client, "t", ranges, replicas=1)
    copy_once(client)
    write_keys(with_ranges(table, ranges, ranges), [1])
    copy_once(client)
    assert master_calls.count("GetTabletLocations") == 1
    assert keys_of(client.table("standby")) == [1]


# -- the target of a copy ----------------------------------------------------------------------------------------------
@pytest.mark.slow
@on_one_server
def test_a_copy_ends_if_its_target_is_soft_deleted_or_has_lost_a_tablet(cluster, client):
    table = new_table(client, buckets=2)
    with copying(client) as catch_up:
        catch_up()
        target_id = client.table("standby").id
        client.soft_delete_table("standby", 3600)
        with pytest.raises(KuduNotFound, match=f"soft-deleted.*{target_id}"):
            catch_up()
    client.recall_table(target_id)
    put(table, [10])
    copy_once(client)
    assert rows_of(client.table("standby")) == rows_of(table)
    succeeds("tablet", "unsafe_replace_tablet", cluster.master_addresses, tablets_of(cluster, "standby")[0])
    with pytest.raises(HistoryDiverged, match="lacks rows that were copied into it"):
        copy_once(client)


@pytest.mark.slow
@on_one_server
@pytest.mark.parametrize("restored", ["t", "standby"])
def test_a_copy_ends_if_one_side_is_restored_from_older_files(cluster, client, tmp_path, restored):
    table = new_table(client)
    copy_once(client)
    [server], [tablet] = cluster.tservers, tablets_of(cluster, restored)
    [log] = server.folder.glob(f"**/wals/{tablet}")
    cluster.stop(server)
    shutil.copytree(log, tmp_path / "log")
    cluster.restart(server)
    put(table, [10])
    copy_once(client)
    cluster.stop(server)
    shutil.rmtree(log)
    shutil.copytree(tmp_path / "log", log)
    cluster.restart(server)
    with pytest.raises(HistoryDiverged, match="only copy" if restored == "t" else "lacks rows that were copied"):
        copy_once(client)
    assert [client.table(name).count() for name in ("t", "standby")] == ([10, 11] if restored == "t" else [11, 10])


@pytest.mark.slow
@on_one_server
def test_a_copy_repeats_writes_that_its_target_loses_before_they_are_checked(cluster, client, tmp_path, monkeypatch):
    table, write_all, [server] = new_table(client), following.write_all, cluster.tservers

    def lose_it(*arguments):
        monkeypatch.setattr(following, "write_all", write_all)
        [log] = server.folder.glob(f"**/wals/{tablets_of(cluster, 'standby')[0]}")
        shutil.copytree(log, tmp_path / "log")
        write_all(*arguments)
        cluster.stop(server)
        shutil.rmtree(log)
        shutil.copytree(tmp_path / "log", log)
        cluster.restart(server)

    monkeypatch.setattr(following, "write_all", lose_it)
    copy_once(client)
    assert rows_of(client.table("standby")) == rows_of(table)


@pytest.mark.slow
@on_one_server
def test_a_copy_recognizes_the_target_that_a_killed_run_has_created(cluster, client, tmp_path, monkeypatch):
    table = new_table(client)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(Follower, "_open_source", lambda *_: 1 / 0)
        copy_once(client)
    table = altered(table, lambda it: (it.drop_column("v"), it.add_column("v", kudu.int8, default=1)))
    copy_once(client)
    assert rows_of(client.table("standby")) == rows_of(table)
    checkpoints = client.table("kudu_storage_copies")
    assert checkpoints.count() == 1
    assert [backup_table(checkpoints, tmp_path).since for _ in range(2)] == [None, None]


@pytest.mark.slow
@on_one_server
def test_a_copy_whose_state_has_no_room_for_applied_points_works_and_checks_while_it_runs(cluster, client, monkeypatch):
    table, texts = new_table(client, buckets=4), copy_state._texts
    copy_once(client)
    state = copy_state.StateRow(client.table("standby"), 30).stored()
    sizes = [len(text) for text, _ in texts(state)]
    assert sizes[0] > sizes[1] > sizes[2]
    monkeypatch.setattr(copy_state, "_CELL_BYTES", (sizes[1] + sizes[2]) // 2 // copy_state._CELLS)
    put(table, [10])
    copy_once(client)
    put(table, [11])
    with copying(client) as catch_up:
        catch_up()
        assert rows_of(client.table("standby")) == rows_of(table)
        succeeds("tablet", "unsafe_replace_tablet", cluster.master_addresses, tablets_of(cluster, "standby")[0])
        with pytest.raises(HistoryDiverged, match="lacks rows that were copied into it"):
            catch_up()
