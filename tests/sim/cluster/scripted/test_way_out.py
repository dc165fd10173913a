"""After each single fault or slip on one of exactly three tablet servers, the cluster heals, or says how to go on.

The faults in files come from the table of files, so a new kind of file is covered without a new test.
"""
import contextlib
import errno
import random
import re
import shlex
import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.waiting import wait_until
from support.wal.stored_faults import FAULTS, inject, overwrite

from kudu_servers.local.tables import create_table
from kudu_servers.tserver.server import TabletServer
from kudu_storage.errors import ServerFailed
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import KINDS, FileKind, Place
from sim.cluster.local_cluster import SimulatedCluster, SimulatedServer
from sim.cluster.probes import probe
from sim.cluster.scripted.test_doctor import doctor
from sim.cluster.world import Disk

MIB = 1 << 20
FLAGS = {"flush_threshold_secs": 1, "flush_threshold_mb": 1,
         "fs_wal_dir_reserved_bytes": 0, "fs_data_dirs_reserved_bytes": 0, "scrub_interval_sec": 10,
         "maintenance_manager_polling_interval_ms": 1000, "follower_unavailable_considered_failed_sec": 20}
ROW_COUNT, ROW_BYTES = 60, 50_000
HEALING_S = 90
# A running tablet server has these. Each other small file is put there with garbage.
WRITTEN = (kinds.SEGMENT, kinds.INDEX, kinds.FORMAT, kinds.MANIFEST, kinds.INSTANCE, kinds.DATA_INSTANCE, kinds.BLOCKS,
           kinds.CONSENSUS_METADATA, kinds.SUPERBLOCK, kinds.CLOCK_BOUND, kinds.UNFINISHED_BLOCKS)
STORED = [kind for kind in KINDS if kind.place & (Place.LOG | Place.ROOT) and (kind in WRITTEN or "*" not in kind.name)]


def new_cluster(is_synced: bool = True, **flags: object) -> SimulatedCluster:
    return SimulatedCluster(masters=3, flags={"raft_heartbeat_interval_ms": 1000},
                            tserver_flags=FLAGS | {"log_force_fsync_all": is_synced} | flags)


@pytest.fixture
def cluster():
    return new_cluster()


class Scene:
    """A tablet with flushed and unflushed rows on three servers, and the operator who looks after it."""

    def __init__(self, cluster: SimulatedCluster, client, *, has_data_disks: bool = False) -> None:
        self.cluster, self.rows, self.flags = cluster, {}, dict.fromkeys(cluster.tservers, ())
        for server in cluster.tservers if has_data_disks else ():
            self.flags[server] = {"fs_data_dirs": ",".join(str(server.host.add_disk(name).path / "kudu")
                                                           for name in ("data-1", "data-2"))}
            cluster.stop(server)
            shutil.rmtree(server.folder)
            former = server.uuid
            self.start(server, wait=True)
            succeeds("tserver", "unregister", cluster.master_addresses, former, "--force_unregister_live_tserver")
        self.table = create_table(client, "t", {"id": "int64 key", "v": "binary"}, replicas=3)
        (self.tablet,) = re.findall(r"T (\w+)", succeeds("table", "list", cluster.master_addresses, "--list_tablets"))
        self.advised: list[str] = []

    def write(self, count: int, size: int = 10) -> None:
        for key in range(len(self.rows), len(self.rows) + count):
            value = random.Random(key).randbytes(size)
            self.table.upsert((key, value), timeout=60)
            self.rows[key] = value

    def fill(self) -> Scene:
        """Leave each disk half full."""
        self.write(ROW_COUNT, ROW_BYTES)
        time.sleep(8)
        self.write(3)
        time.sleep(1)
        for server in self.cluster.tservers:
            for disk in server.host.disks:
                disk.free_bytes = max(disk.used_bytes(), 3 * MIB)
        return self

    def server(self, role: str) -> SimulatedServer:
        leader = self.cluster.leader(self.table)
        return leader if role == "leader" else next(one for one in self.cluster.tservers if one is not leader)

    def start(self, server: SimulatedServer, *, wait: bool = False) -> None:
        self.cluster.restart(server, flags=self.flags[server], wait=wait)

    def start_as_advised(self, server: SimulatedServer) -> None:
        """A server that does not start must name the way out."""
        for _ in range(3):
            start = len(server.log())
            try:
                return self.start(server)
            except ServerFailed:
                self.cluster.kill(server)
                commands = re.findall("`kudu-storage (.*?)`", said := server.log(start))
                assert commands, said
                self.run(shlex.split(commands[0]))
        return self.start(server)

    def run(self, arguments: list[str]) -> None:
        self.advised.append(" ".join(arguments[:2]))
        if (ended := run_ours(*arguments)).returncode:      # Without its metadata, a server cannot show its peers.
            assert arguments[:2] == ["fs", "erase"] and "may have no other replica" in ended.stderr, ended.stderr
            succeeds(*shlex.split(ended.stderr.split("`")[1])[1:])

    def files(self, server: SimulatedServer, kind: FileKind) -> list[Path]:
        place = Place.LOG if Place.LOG in kind.place else Place.ROOT
        directory = server.folder / "wals" / self.tablet if place is Place.LOG else server.folder
        if "*" not in kind.name:
            return [directory / kind.name]
        found = [path for path in sorted(directory.glob(kind.name))
                 if kinds.kind_of(place, str(path.relative_to(directory))) is kind]
        return list({path.suffix: path for path in sorted(found, key=lambda path: path.stat().st_blocks)}.values())

    def assert_heals(self, *, may_keep_copy: bool = False) -> None:
        """Only unregistering a replaced server is left to the operator."""
        masters, said = self.cluster.master_addresses, ""

        def is_healthy() -> bool:
            nonlocal said
            code, said, commands = doctor(masters)
            for arguments in commands if "replaced by a server with another UUID" in said else ():
                if arguments[:2] == ["tserver", "unregister"]:
                    self.run(arguments)
            return code == 0 and (may_keep_copy or "set aside" not in said)

        self.write(1)
        time.sleep(25)      # The scrub reads all files.
        end = time.monotonic() + HEALING_S
        while not is_healthy():
            assert time.monotonic() < end, said
            time.sleep(15)
        self.write(1)
        assert dict(self.table.scan().read_all_tuples()) == self.rows
        succeeds("cluster", "ksck", masters, "--checksum_scan")


def events(kinds_: Iterable[FileKind]) -> list:
    found = [(kind, fault) for kind in kinds_
             for fault in ((*FAULTS, "overwritten", "stale") if kind in WRITTEN else ("overwritten",))]
    return [pytest.param(kind.name, fault, ("leader", "follower")[number % 2], id=f"{kind.name.strip('.*-/')} {fault}",
                         marks=() if number == 1 else pytest.mark.slow)
            for number, (kind, fault) in enumerate(found)]


def strike(path: Path, fault: str, earlier: Path) -> None:
    luck = random.Random(f"{path.suffix} {fault}")
    if fault == "overwritten":
        path.write_bytes(luck.randbytes(min(path.stat().st_size, 1 << 16) or 600 if path.exists() else 600))
    elif fault == "stale":
        if earlier.exists():
            shutil.copyfile(earlier, path)
    elif path.exists() and (path.stat().st_size or fault == "missing"):
        inject(fault, path, luck)


@pytest.mark.parametrize(("name", "fault", "role"), events(STORED))
def test_each_fault_in_each_file_has_a_way_out(cluster, client, tmp_path, name, fault, role):
    scene, kind = Scene(cluster, client), next(kind for kind in STORED if kind.name == name)
    server = scene.server(role)
    if fault == "stale":
        scene.write(30, ROW_BYTES)
        time.sleep(3)
        cluster.pause(server)
        shutil.copytree(server.folder, tmp_path / "earlier")
        cluster.resume(server)
    scene.fill()
    cluster.kill(server)
    paths = scene.files(server, kind)
    assert paths
    for path in paths[len(fault) % len(paths):][:1]:
        strike(path, fault, tmp_path / "earlier" / path.relative_to(server.folder))
    scene.start_as_advised(server)
    scene.assert_heals()


def cut_power(scene: Scene, servers: list[SimulatedServer], seed: int) -> None:
    for server in servers:
        server.host.power_off()
    scene.cluster.kill(*servers)
    for server in servers:
        for disk in server.host.disks:
            disk.lose_power(random.Random(f"{server.name} {seed}"))
        server.host.power_on()


def fill_disk(scene: Scene, server: SimulatedServer) -> None:
    disks = {disk: disk.free_bytes for disk in server.host.disks}
    for disk in disks:
        disk.free_bytes = 0
    scene.write(30, ROW_BYTES)
    code, said, _ = doctor(scene.cluster.master_addresses)
    assert code == 1 and "free some space" in said.lower() and "heals by itself" not in said, said
    for disk, free_bytes in disks.items():
        disk.free_bytes = free_bytes + 4 * MIB


def spoil_block(scene: Scene, server: SimulatedServer) -> None:
    """The last pages with data in the largest file belong to a block that is in use."""
    path = max((path for path in server.folder.glob("data/**/*") if path.is_file()),
               key=lambda path: path.stat().st_blocks)
    with path.open("rb") as file:
        pages = [at for at in range(0, min(path.stat().st_size, 16 * MIB), 4096) if file.read(4096).count(0) < 100]
    overwrite(path, pages[-2])


def corrupt_block(scene: Scene, server: SimulatedServer) -> None:
    spoil_block(scene, server)
    wait_until(lambda: scene.write(1) or "was tombstoned" in server.log(), "the eviction", 120)


def delete_data_directory(scene: Scene, server: SimulatedServer) -> None:
    shutil.rmtree(fullest_data_disk(server).path / "kudu")


def fail_data_disk(scene: Scene, server: SimulatedServer) -> None:
    fullest_data_disk(server).set_error(errno.EIO)


def fullest_data_disk(server: SimulatedServer) -> Disk:
    other, fullest = sorted(server.host.disks[1:], key=lambda disk: disk.used_bytes())
    other.free_bytes += fullest.used_bytes()
    return fullest


def fail_all_data_disks(scene: Scene, server: SimulatedServer) -> None:
    for disk in server.host.disks[1:]:
        disk.set_error(errno.EIO)
    scene.write(30, ROW_BYTES)
    time.sleep(30)
    code, said, _ = doctor(scene.cluster.master_addresses)
    assert code == 1 and "has failed to copy a tablet" in said and "restart the server now" in said, said
    assert "by itself" not in said, said
    for disk in server.host.disks[1:]:
        disk.set_error(0)
    scene.start(server)


def fail_wal_disk(scene: Scene, server: SimulatedServer) -> None:
    server.host.disks[0].set_error(errno.EIO)
    scene.write(3)
    time.sleep(30)
    code, said, _ = doctor(scene.cluster.master_addresses)
    assert code == 1 and "restart the server now" in said and "by itself" not in said, said
    server.host.disks[0].set_error(0)


def replacing(*numbers: int) -> Callable[[Scene, SimulatedServer], None]:
    def replace(scene: Scene, server: SimulatedServer) -> None:
        scene.cluster.kill(server)
        for disk in (server.host.disks[number] for number in numbers):
            disk.replace()
        scene.start_as_advised(server)

    return replace


def unmounting(*numbers: int) -> Callable[[Scene, SimulatedServer], None]:
    def unmount(scene: Scene, server: SimulatedServer) -> None:
        """The server is started without the disk, and later with it."""
        scene.cluster.kill(server)
        roots = [server.host.disks[number].path / "kudu" for number in numbers]
        for root in roots:
            root.rename(root.with_name("hidden"))
        with contextlib.suppress(ServerFailed):
            scene.start(server)
        scene.write(3)
        time.sleep(15)
        scene.cluster.kill(server)
        for root in roots:
            shutil.rmtree(root, ignore_errors=True)
            root.with_name("hidden").rename(root)
        scene.start_as_advised(server)

    return unmount


def removing(pattern: str) -> Callable[[Scene, SimulatedServer], None]:
    def remove(scene: Scene, server: SimulatedServer) -> None:
        scene.cluster.kill(server)
        for path in list(server.folder.glob(pattern)):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        scene.start_as_advised(server)

    return remove


EVENTS = {
    "full disks": fill_disk, "bad block": corrupt_block, "deleted data directory": delete_data_directory,
    "failed data disk": fail_data_disk, "failed data disks": fail_all_data_disks, "failed WAL disk": fail_wal_disk,
    "new WAL disk": replacing(0), "new data disk": replacing(1), "new data disks": replacing(1, 2),
    "new disks": replacing(0, 1, 2), "unmounted WAL disk": unmounting(0), "unmounted data disk": unmounting(1),
    "unmounted data disks": unmounting(1, 2), "unmounted disks": unmounting(0, 1, 2),
    **{f"removed {pattern}": removing(pattern) for pattern in ("wals", "wals/*", "wals/*/[!.]*", "tablet-meta")}}


@pytest.mark.parametrize(("event", "role"), [
    pytest.param(event, role, marks=() if (event, role) == ("deleted data directory", "leader") else pytest.mark.slow)
    for event in EVENTS for role in ("leader", "follower")])
def test_each_event_on_a_disk_has_a_way_out(cluster, client, event, role):
    scene = Scene(cluster, client, has_data_disks=event != "bad block").fill()
    EVENTS[event](scene, scene.server(role))
    scene.assert_heals(may_keep_copy=event.startswith("removed wals"))


@pytest.mark.slow
@pytest.mark.parametrize("event", ["bad block", "failed data disk", "new data disks", "removed wals"])
@pytest.mark.parametrize("cluster", [new_cluster(False),
                                     new_cluster(encrypt_data_at_rest=True, encryption_key_provider="default"),
                                     new_cluster(block_manager="file")], ids=["unsynced", "encrypted", "files"])
def test_other_configurations_have_the_same_ways_out(cluster, client, event):
    test_each_event_on_a_disk_has_a_way_out(cluster, client, event, "leader")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("who", ["leader", "follower", "all"])
@pytest.mark.parametrize(("cluster", "is_synced"), [(new_cluster(), True), (new_cluster(False), False)],
                         ids=["synced", "unsynced"])
def test_a_power_loss_heals(cluster, client, is_synced, who, seed):
    scene = Scene(cluster, client).fill()
    scene.write(10, ROW_BYTES)
    servers = list(cluster.servers) if who == "all" else [scene.server(who)]
    cut_power(scene, servers, seed)
    cluster.restart(*servers, wait=False)
    if has_lost := who == "all" and not is_synced:      # Only the flushed rows are certain.
        scene.write(1)
        found = dict(scene.table.scan().read_all_tuples())
        assert found.items() <= scene.rows.items() and set(range(ROW_COUNT)) <= found.keys()
        scene.table.upsert_many(list(scene.rows.items()))
    scene.assert_heals(may_keep_copy=has_lost)


def forbid_copies(server: TabletServer) -> None:
    server.manager._copies_max = 0


def lose_logs_of_followers(scene: Scene, tmp_path: Path) -> list[SimulatedServer]:
    """Return the servers after a power loss, first the one that has flushed and has collected its log."""
    cluster, (ahead, *others) = scene.cluster, scene.cluster.tservers
    scene.write(2)
    cluster.kill(*others)
    for server in others:
        shutil.copytree(server.folder, tmp_path / server.name)
    cluster.restart(*others, flags={"flush_threshold_secs": 1000, "flush_threshold_mb": 1000})
    scene.fill()
    assert not list(ahead.folder.glob("wals/*/wal-000000001"))
    cluster.kill(*cluster.tservers)
    for server in others:
        shutil.rmtree(server.folder)
        shutil.copytree(tmp_path / server.name, server.folder)
        server.host.disks[0].clear_shortage()
    return [ahead, *others]


@pytest.mark.parametrize(("cluster", "then"), [
    pytest.param(new_cluster(False), then, id=then, marks=() if then == "restart" else pytest.mark.slow)
    for then in ("nothing", "restart", "restart before the third", "restart while throttled", "no space")])
def test_followers_that_a_power_loss_has_put_behind_the_log_are_copied_and_elect_no_leader(cluster, client, tmp_path,
                                                                                           then):
    scene = Scene(cluster, client)
    ahead, second, third = lose_logs_of_followers(scene, tmp_path)
    slowly = {"tablet_copy_throttler_bytes_per_sec": 200_000}
    if then == "no space":
        second.host.disks[0].free_bytes = MIB // 2
    start = len(ahead.log())
    cluster.restart(ahead, second, flags=slowly, wait=False)
    if then == "restart while throttled":
        probe(second, forbid_copies)
    wait_until(lambda: "won the election" in ahead.log(start))
    if then != "restart before the third":
        cluster.restart(third, flags=slowly, wait=False)
    if then.startswith("restart"):
        time.sleep(1)
        assert "Deleting tablet data" not in third.log()        # One copy makes a majority.
        cluster.kill(ahead)
        cluster.restart(third, wait=False)
        time.sleep(10)
        cluster.restart(second, ahead, wait=False)
    scene.write(1)
    second.host.disks[0].clear_shortage()
    scene.assert_heals()


def set_aside_by(server: SimulatedServer) -> list[Path]:
    return list(server.folder.glob("set-aside/*/*"))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["block", "segment"])
@pytest.mark.parametrize("way", ["space", "command"])
def test_a_diverged_replica_that_cannot_be_set_aside_waits_for_space_or_a_command(cluster, client, fault, way):
    scene = Scene(cluster, client).fill()
    cluster.kill(server := scene.server("follower"))
    Path(kinds.DIVERGED.path(server.folder / "wals" / scene.tablet)).touch()
    spoil_block(scene, server) if fault == "block" else overwrite(*scene.files(server, kinds.SEGMENT), 8192, b"x" * 512)
    scene.start(server)
    time.sleep(40)
    code, said, [command] = doctor(cluster.master_addresses)
    assert code == 1 and "MiB of free space" in said and "by itself" not in said, said
    if way == "space":
        server.host.disks[0].clear_shortage()
    else:
        cluster.stop(server)
        scene.run(command)
        scene.start(server)
    scene.assert_heals(may_keep_copy=way == "space")
    assert len(set_aside_by(server)) == (way == "space")
    client.delete_table("t")
    wait_until(lambda: not set_aside_by(server), "the deletion of the copy")


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_copy_that_no_peer_has_confirmed_is_deleted_once_one_does(cluster, client, restarts):
    scene = Scene(cluster, client)
    scene.write(5)
    server, *others = cluster.tservers
    cluster.kill(*cluster.tservers)
    overwrite(*scene.files(server, kinds.SUPERBLOCK), 30, b"x")
    scene.start(server)
    wait_until(lambda: "has failed" in server.log())
    scene.run(["remote_replica", "delete", server.address, scene.tablet, "it is corrupt"])
    time.sleep(30)
    assert set_aside_by(server)
    cluster.restart(*others, *[server] * restarts, wait=False)
    scene.assert_heals()
    assert not set_aside_by(server)


@pytest.mark.slow
def test_the_doctor_finds_a_follower_behind_the_log_that_no_master_evicts(cluster, client):
    scene = Scene(cluster, client)
    for master in cluster.masters:
        cluster.set_flag(master, "catalog_manager_evict_excess_replicas", False)
    cluster.restart(*cluster.tservers, flags={"log_max_segments_to_retain": 1, "log_cache_size_limit_mb": 1})
    cluster.kill(server := scene.server("follower"))
    scene.fill()
    server.host.disks[0].clear_shortage()
    scene.start(server)
    time.sleep(10)
    assert "Deleting tablet data" not in server.log()       # The others are a majority.
    code, said, [command] = doctor(cluster.master_addresses)
    assert code == 1 and "operations that log GC has removed" in said, said
    scene.run(command)
    scene.assert_heals()


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster()], ids=["one master"])
def test_erasing_refuses_what_is_not_one_stopped_server_with_peers(cluster, client):
    create_table(client, "single", {"id": "int64 key"}, replicas=1)
    server = cluster.leader("single")
    other = next(one for one in cluster.tservers if one is not server)
    erase, marker = ("fs", "erase", f"--fs_wal_dir={server.folder}"), server.folder / "notes"
    for flags in (), [f"--fs_data_dirs={server.folder}.lost"]:
        assert "Locked" in run_ours(*erase, "--force", *flags).stderr
    cluster.stop(server, other)
    before = sorted(server.folder.rglob("*"))
    assert "has no other replica" in run_ours(*erase).stderr
    assert "different servers" in run_ours(*erase, "--force", f"--fs_data_dirs={other.folder}").stderr
    marker.touch()
    assert "'notes'" in run_ours(*erase, "--force").stderr
    marker.rename(marker := server.folder / "data" / "notes")
    assert "'data/notes'" in run_ours(*erase, "--force").stderr
    marker.unlink()
    assert "no consensus metadata" in run_ours(*erase, f"--fs_metadata_dir={server.folder}.unmounted").stderr
    assert "instead of DIR" in run_ours("fs", "erase", str(server.folder), "--force").stderr
    assert "are lost" in succeeds(*erase, "--force", "--dry_run") and sorted(server.folder.rglob("*")) == before
    for _ in range(2):
        succeeds(*erase, "--force")
        assert not list(server.folder.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [new_cluster(False, log_max_segments_to_retain=1, log_cache_size_limit_mb=1,
                                                 follower_unavailable_considered_failed_sec=300)], ids=["unsynced"])
def test_a_copy_to_a_voter_behind_the_log_keeps_the_rows_that_only_that_one_has(cluster, client, tmp_path):
    scene, (ahead, *others) = Scene(cluster, client), cluster.tservers
    scene.write(2)
    cluster.kill(*others)
    for server in others:
        shutil.copytree(server.folder, tmp_path / server.name)
    cluster.restart(*others)
    scene.table.upsert_many([(1000 + number, b"only here") for number in range(5)])
    time.sleep(3)
    cluster.kill(*cluster.tservers)
    for server in others:       # as after a power loss
        shutil.rmtree(server.folder)
        shutil.copytree(tmp_path / server.name, server.folder)
    cluster.restart(*others)
    scene.write(ROW_COUNT, ROW_BYTES)
    time.sleep(10)
    scene.write(3)
    leader = cluster.leader(scene.table)
    wait_until(lambda: not list(leader.folder.glob("wals/*/wal-000000001")), "log GC")
    cluster.kill(next(one for one in others if one is not leader))
    time.sleep(2)
    cluster.restart(ahead, wait=False)
    wait_until(lambda: "finished tablet copy" in ahead.log(ahead.log_start), "the copy")
    assert set_aside_by(ahead)
