"""After each single event, three masters have the whole catalog again: by themselves, or after a printed command.

The faults come from the table of files, so a new kind of file is covered without a new test.
"""
import contextlib
import errno
import itertools
import random
import re
import shlex
import shutil
import time
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.effort import some
from support.files.way_out import copy_sparse, kind_of_file, strike
from support.waiting import wait_until
from support.wal.stored_faults import FAULTS, overwrite

from kudu_servers.local.tables import create_table
from kudu_servers.master.group import CONSENSUS
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, ServerFailed
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import KINDS, Place
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_doctor import doctor
from sim.cluster.world import note

CATALOG = "0" * 32
FREE_BYTES = 16 << 20       # about as much as a master takes
FLAGS = {"fs_wal_dir_reserved_bytes": 1 << 20, "fs_data_dirs_reserved_bytes": 1 << 20}
ROLES = ("leader", "follower")


def cases(names, *values, quick=()):
    """Parametrize a test with all combinations. Only the `quick` ones are in the first tier."""
    return pytest.mark.parametrize(names, [
        pytest.param(*case, marks=() if case in quick else pytest.mark.slow,
                     id="-".join(getattr(value, "__name__", str(value)) for value in case))
        for case in itertools.product(*values)])


def three_and_three(**master_flags):
    return SimulatedCluster(masters=3, flags=FLAGS, master_flags=master_flags)


@pytest.fixture
def cluster():
    return three_and_three(flush_threshold_secs=5)


def wait_for_registrations(client):
    """A master that has just started refuses new tables until the tablet servers' next heartbeats, as Kudu's does."""
    wait_until(lambda: len(client.list_tablet_servers()) == 3)


class Scene:
    """A cluster on tight disks, and a table whose comment counts the acknowledged changes of the catalog."""

    def __init__(self, cluster):
        self.cluster, self.masters, self.change_count = cluster, cluster.master_addresses, 0
        self.client = cluster.connect(admin_timeout_ms=60_000)
        create_table(self.client, "t", {"id": "int64 key"}, replicas=3, buckets=1).upsert((1,))
        for server in cluster.servers:
            disk_of(server).free_bytes = FREE_BYTES
        self.change()
        time.sleep(10)      # The catalog is flushed meanwhile.

    def change(self):
        self.change_count += 1
        self.client.new_table_alterer(self.client.table("t")).set_comment(str(self.change_count)).alter()

    def master(self, role):
        leader = self.cluster.leader()
        return next(master for master in self.cluster.masters if (master is leader) == (role == "leader"))

    def start(self, *masters):
        for master in masters:
            with contextlib.suppress(ServerFailed):     # go_on() reads its last words.
                self.cluster.restart(master, wait=False)

    def has_three_voters(self):
        listed = run_ours("master", "list", self.masters, "--columns=uuid,rpc-addresses,member_type", "--format=csv")
        return sorted(listed.lines) == sorted(f"{one.uuid},{one.address},VOTER" for one in self.cluster.masters)

    def go_on(self, *struck):
        """Do what errors advise until each of these masters has led with the whole catalog. Returns the commands."""
        commands = []

        def leads(master):
            self.cluster.crashed()
            for exited in (one for one in self.cluster.masters if one.pid is None):
                assert not commands, f"{exited.name} has exited again after {commands}"
                commands.append(follow_last_words(exited))
                self.start(exited)
            with contextlib.suppress(ServerFailed, ClusterError):
                if self.has_three_voters():
                    if (leader := self.cluster.leader()) is master:
                        return self.client.table("t").comment is not None and self.cluster.leader() is master
                    hand_over(self.cluster, leader, master)
            return False

        for master in struck:
            wait_until(lambda master=master: leads(master), f"{master.name} to lead three voters")
            assert self.client.list_tables() == ["t"]
            assert self.client.table("t").comment == str(self.change_count)
        self.change()
        return commands

    def assert_healthy(self):
        wait_until(lambda: doctor(self.masters)[0] == 0, "a healthy cluster")
        assert self.client.table("t").count() == 1


def disk_of(server):
    return server.host.disks[0]


def hand_over(cluster, leader, successor):
    request = pb.LeaderStepDownRequestPB(dest_uuid=leader.uuid.encode(), tablet_id=CATALOG.encode(), mode="GRACEFUL",
                                         new_leader_uuid=successor.uuid.encode())
    cluster._until(lambda probe: probe.server(leader).call(CONSENSUS, "LeaderStepDown", request))


def follow_last_words(master):
    """Run the command in the error with which a master has exited."""
    words = master.log(master.log_start)[-2000:]
    (command,) = re.findall("`(.*?)`", words.splitlines()[-1]) or pytest.fail(f"no command in: {words}")
    note(f"run {command}")
    program, *arguments = shlex.split(command)
    assert program == "kudu-storage", words
    succeeds(*arguments)
    disk_of(master).free_bytes = FREE_BYTES
    return command


# -- files -------------------------------------------------------------------------------------------------------------
def files_of(master, kind, fault):
    """Return a master's files of this kind. For garbage, that is also the place of a small file that it lacks."""
    found = [path for path in sorted(master.folder.rglob("*")) if path.is_file() and "set-aside" not in path.parts
             and kind_of_file(path, master.folder) == kind]
    if not found and fault == "overwritten" and "*" not in kind.name and Place.ARCHIVE not in kind.place:
        return [Path(kind.path(master.folder / "wals" / CATALOG if Place.LOG in kind.place else master.folder))]
    return found


def copy_of(master, target):
    shutil.rmtree(target, ignore_errors=True)
    return shutil.copytree(master.folder, target, copy_function=lambda old, new: copy_sparse(Path(old), Path(new)))


@cases("role, fault", ROLES, [*FAULTS, "overwritten", "stale"], quick=[("leader", "missing")])
def test_each_fault_in_each_file_has_a_way_out(cluster, tmp_path, role, fault):
    scene = Scene(cluster)
    events = [(kind, number) for kind in KINDS for number in range(len(files_of(scene.master(role), kind, fault)))]
    assert {kinds.SEGMENT, kinds.BLOCKS, kinds.SUPERBLOCK, kinds.CONSENSUS_METADATA} <= {kind for kind, _ in events}
    for kind, number in some(events, 6, seed=sum(map(ord, role + fault))):
        master, earlier = scene.master(role), tmp_path / "earlier"
        if fault == "stale":
            cluster.pause(master)
            copy_of(master, earlier)
            cluster.resume(master)
            other = next(one for one in cluster.masters if one is not master)
            scene.go_on(*((other, master) if role == "leader" else (master, other)))
            time.sleep(10)
        cluster.kill(master)
        for path in files_of(master, kind, fault)[-1 - number:][:1]:
            note(f"{fault}: {path}")
            strike(path, fault, earlier / path.relative_to(master.folder))
        disk_of(master).sync()
        scene.start(master)
        commands = scene.go_on(master)
        # These files are read before the master has a UUID with which it could ask for a copy.
        assert not commands or kind in (kinds.INSTANCE, kinds.DATA_INSTANCE, kinds.BLOCKS), (kind.name, commands)
    scene.assert_healthy()


@cases("role", ROLES)
@pytest.mark.parametrize("cluster", [three_and_three(flush_threshold_secs=5, scrub_interval_sec=5)], ids=["scrubbed"])
def test_a_catalog_in_which_the_scrub_finds_a_corrupt_block_is_replaced(cluster, role):
    scene = Scene(cluster)
    master = scene.master(role)
    for path in master.folder.glob("data/*.data"):
        overwrite(path, 0)
    wait_until(lambda: "finished tablet copy" in master.log(), "a copy")
    assert not scene.go_on(master)
    scene.assert_healthy()


# -- disks -------------------------------------------------------------------------------------------------------------
def lose_disk(scene, master, _):
    scene.cluster.kill(master)
    disk_of(master).replace()
    disk_of(master).free_bytes = FREE_BYTES
    scene.change()
    scene.start(master)


def empty_with_star(scene, master, _):
    scene.cluster.kill(master)
    for path in master.folder.glob("[!.]*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    scene.start(master)


def format_with_old_uuid(scene, master, _):
    scene.cluster.kill(master)
    shutil.rmtree(master.folder)
    succeeds("fs", "format", f"--fs_wal_dir={master.folder}", f"--uuid={master.uuid}")
    scene.start(master)


def forget_to_mount(scene, master, _):
    """It runs on the empty mount point for a while, and then gets its disk back."""
    scene.cluster.stop(master)
    hidden, uuid = master.folder.rename(master.folder.with_name("hidden")), master.uuid
    scene.start(master)
    assert not scene.go_on(master)
    scene.cluster.stop(master)
    shutil.rmtree(master.folder)
    hidden.rename(master.folder)
    scene.start(master)
    assert master.uuid == uuid


def restore_older_copy(scene, master, tmp_path):
    scene.cluster.stop(master)
    copy_of(master, tmp_path / "earlier")
    scene.start(master)
    assert not scene.go_on(master)
    scene.cluster.kill(master)
    shutil.rmtree(master.folder)
    shutil.copytree(tmp_path / "earlier", master.folder)
    scene.start(master)


def lose_log_directory(scene, master, _):
    scene.cluster.kill(master)
    shutil.rmtree(master.folder / "wals" / CATALOG)
    scene.start(master)


def fill_disk(scene, master, _):
    disk_of(master).free_bytes = 0
    for _ in range(3):
        scene.change()
        time.sleep(10)
    assert f"{master.address} is out of disk space" in doctor(scene.masters)[1]
    disk_of(master).free_bytes = FREE_BYTES


def restart_on_full_disk(scene, master, _):
    scene.cluster.kill(master)
    disk_of(master).free_bytes = 0
    scene.start(master)
    scene.change()
    time.sleep(20)
    disk_of(master).free_bytes = FREE_BYTES


def fail_disk_for_a_while(scene, master, _):
    disk_of(master).set_error(errno.EIO)
    scene.change()
    time.sleep(20)
    disk_of(master).set_error(0)


def cut_power(scene, master, _):
    lose_power(scene, [master], 0)


def lose_power(scene, masters, seed):
    for master in masters:
        master.host.power_off()
    scene.cluster.kill(*masters)
    for master in masters:
        disk_of(master).lose_power(random.Random(f"{master.name} {seed}"))
        master.host.power_on()
    scene.start(*masters)


@cases("role, event", ROLES, [
    lose_disk, empty_with_star, format_with_old_uuid, forget_to_mount, restore_older_copy, lose_log_directory,
    fill_disk, restart_on_full_disk, fail_disk_for_a_while, cut_power],
    quick=[("leader", lose_disk), ("follower", forget_to_mount)])
def test_each_event_on_a_disk_heals_by_itself(cluster, tmp_path, role, event):
    scene = Scene(cluster)
    event(scene, master := scene.master(role), tmp_path)
    assert not scene.go_on(master)
    scene.assert_healthy()


@cases("name", ["wals", "tablet-meta", "consensus-meta", "data"])
def test_each_lost_directory_has_a_way_out(cluster, name):
    scene = Scene(cluster)
    cluster.kill(master := scene.master("leader"))
    shutil.rmtree(master.folder / name)
    scene.start(master)
    scene.go_on(master)
    scene.assert_healthy()


@cases("count, seed", [1, 3], range(3))
@pytest.mark.parametrize(("cluster", "is_synced"), [
    (three_and_three(), True), (three_and_three(log_force_fsync_all=False), False)], ids=["default", "unsynced"])
def test_a_power_loss_heals_by_itself(cluster, is_synced, count, seed):
    scene = Scene(cluster)
    for master in cluster.masters:
        disk_of(master).sync()
    for _ in range(3):
        scene.change()
    leader = scene.master("leader")
    lose_power(scene, cluster.masters if count == 3 else [leader], seed)
    acknowledged_count = scene.change_count
    if count == 3 and not is_synced:        # The guide says that the latest changes may be lost.
        scene.change_count = int(scene.client.table("t").comment)
    if scene.change_count < acknowledged_count:
        wait_until(lambda: "newer schema" in doctor(scene.masters)[1], "the doctor to report the loss")
    assert not scene.go_on(*cluster.masters)
    if scene.change_count > acknowledged_count:
        scene.assert_healthy()


# -- more than one event -----------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_two_emptied_masters_wait_until_the_doctors_command_is_run(cluster):
    scene = Scene(cluster)
    cluster.kill(*cluster.masters)
    for master in cluster.masters[:2]:
        shutil.rmtree(master.folder)
    scene.start(*cluster.masters)
    time.sleep(120)
    assert all(master.is_running and not any(master.folder.glob("tablet-meta/*")) for master in cluster.masters[:2])
    (advised,) = set(re.findall("`kudu-storage (.*?)`", cluster.masters[0].log()))
    assert advised == f"cluster doctor {scene.masters}"
    code, report, (command,) = doctor(scene.masters)
    assert code and "lost their majority" in report and "has no catalog" in report
    succeeds(*command)
    assert not scene.go_on(*cluster.masters)
    scene.assert_healthy()


@cases("keeps_uuid", [False, True])
def test_an_emptied_master_helps_no_election_that_would_lose_a_change(cluster, keeps_uuid):
    scene = Scene(cluster)
    leader = scene.master("leader")
    lagging, emptied = (master for master in cluster.masters if master is not leader)
    cluster.kill(lagging)
    scene.change()
    cluster.kill(leader)
    (format_with_old_uuid if keeps_uuid else empty_with_star)(scene, emptied, None)
    scene.start(lagging)
    time.sleep(60)
    assert run_ours("table", "list", scene.masters, "--timeout_ms=5000").returncode
    scene.start(leader)
    assert not scene.go_on(lagging, emptied)


@cases("keeps_uuid", [False, True], quick=[(True,)])
def test_an_emptied_master_gets_no_copy_from_a_deposed_leader(cluster, keeps_uuid):
    scene = Scene(cluster)
    deposed = scene.master("leader")
    cluster.pause(deposed)
    others = [master for master in cluster.masters if master is not deposed]
    scene.change()
    cluster.kill(*others)
    (format_with_old_uuid if keeps_uuid else empty_with_star)(scene, others[0], None)
    cluster.resume(deposed)
    time.sleep(30)
    assert not any(others[0].folder.glob("tablet-meta/*"))
    scene.start(others[1])
    assert not scene.go_on(*cluster.masters)


@cases("order", [(0, 1, 2), (1, 2, 0), (2, 0, 1)])
def test_new_masters_wait_for_a_late_one(cluster, order):
    cluster.kill(*cluster.servers)
    for server in cluster.servers:
        shutil.rmtree(server.folder)
    first, second, late = (cluster.masters[number] for number in order)
    cluster.restart(first, second, *cluster.tservers, wait=False)
    time.sleep(100)
    assert f"the master at {late.address} is not available" in first.log().splitlines()[-1]
    code, report, _ = doctor(cluster.master_addresses, "--timeout_ms=3000")
    assert code and f"Start the masters at {late.address}" in report
    cluster.stop(second)
    assert second.log().endswith("the server has stopped\n")
    cluster.restart(late, wait=False)
    time.sleep(60)
    cluster.restart(second, wait=False)
    wait_for_registrations(cluster.connect())
    scene = Scene(cluster)
    assert not scene.go_on(*cluster.masters)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [three_and_three()], ids=["three masters"])
def test_tablet_servers_return_to_a_master_whose_name_has_led_to_another_for_a_moment(cluster):
    scene, (other, _, master) = Scene(cluster), cluster.masters
    cluster.kill(master)
    ip = master.host.ip
    master.host.set_ip(other.host.ip)
    time.sleep(5)
    master.host.set_ip(ip)
    scene.start(master)
    cluster.restart(other, wait=False)
    assert not scene.go_on(master)
    wait_for_registrations(scene.client)
    create_table(scene.client, "u", {"id": "int64 key"}, replicas=3)
