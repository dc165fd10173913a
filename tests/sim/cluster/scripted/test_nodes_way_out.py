"""After each single event, a lone node or a group of three has all rows again: by itself, or after a printed command.

The faults come from the table of files, so a new kind of file is covered without a new test. As soon as `status()` or
`ready()` says that a node may be lost, one is.
"""
import contextlib
import errno
import random
import re
import shutil
import time
from pathlib import Path

import pytest
from support.effort import some
from support.files.way_out import copy_sparse, kind_of_file, strike
from support.wal.stored_faults import FAULTS

from kudu_servers import Node
from kudu_storage.errors import DirectoryLocked, DiskError, KuduStorageError, Timeout
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import KINDS, Loss, Place, kind_of
from kudu_storage.fs.files.layout import NODE_MASTER, NODE_TSERVER
from sim.cluster.local_cluster import Machines
from sim.cluster.nodes import FLAGS, UNENCRYPTED, SimulatedNode, commands_in, create_table, rows_of, table_of, upsert
from sim.cluster.scripted.test_masters_way_out import cases
from sim.cluster.world import note, now

FREE_BYTES = 24 << 20       # about as much as a node takes
HEALING_S = 60
ADVICE_S = 5
SCRUB_S = 4
FLUSHING = {"flush_threshold_secs": 1, "scrub_interval_sec": SCRUB_S, "maintenance_manager_polling_interval_ms": 1000}


class NoWayOut(AssertionError):
    """An error names no command, or the command fails."""


class Scene:
    """Nodes on tight disks, a table with flushed and unflushed rows, and the operator who looks after them.

    Attributes:
        members: The nodes that the group should have.
        advised: The first two words of each printed command that was run.
        stated: What a command has said about a loss before that was accepted.
    """

    def __init__(self, names="abc", **options):
        self._options = {"insecure": True, "flags": FLAGS | FLUSHING | UNENCRYPTED} | options
        self.nodes, self.rows, self.advised, self.stated = {}, {}, [], ""
        self.members = [self.new_node(name) for name in names]
        self.tell_peers(*self.members)
        for node in self.members:
            node.start()
        self.members[0].call(create_table)
        self.write(20)
        for node in self.members:
            node.call(Node.ready, HEALING_S)
        time.sleep(3)
        self.write(3)

    def __getitem__(self, name):
        return self.nodes[name]

    def new_node(self, name):
        machines = Machines.current
        node = self.nodes[name] = SimulatedNode(name, machines.add_host(name), machines.launcher, self._options)
        node.disk.free_bytes = FREE_BYTES
        return node

    def tell_peers(self, *nodes):
        for node in nodes:
            node.options["peers"] = {one.name: one.address for one in [*self.members, node]}

    def running(self):
        return [node for node in self.members if node.is_running]

    def write(self, count=1, through=None, timeout_s=15):
        rows = {key: random.Random(key).randbytes(2000) for key in range(len(self.rows), len(self.rows) + count)}
        (through or self.running()[0]).call(upsert, rows, timeout_s)
        self.rows |= rows

    def leader(self):
        """The node that has the table's leader."""
        return self[self.running()[0].call(leader_name)]

    def node(self, role):
        leader = self.leader()
        return next(node for node in self.members if (node is leader) == (role == "leader"))

    def other(self, *nodes):
        return next(node for node in self.running() if node not in nodes)

    def run(self, node, command):
        """Run a command as it was printed. If it states a loss instead, accept that by the command that it prints."""
        self.advised.append(" ".join(command[:2]))
        if restarts := command[0] == "repair" and node.is_running:
            node.stop()
        process = node.begin(*command)
        if process.wait(2 * HEALING_S) and re.search("may have no other replica|--accept-loss", process.output()):
            self.stated = process.output()
            process = node.begin(*commands_in(self.stated)[0])
        if process.wait(2 * HEALING_S) != 0:
            raise NoWayOut(f"{command}: {process.output()}")
        note(process.output())
        if restarts:
            node.start()

    def start(self, node, **changed):
        """A node that does not open must name the way out."""
        try:
            node.start(**changed)
        except KuduStorageError as error:
            if not commands_in(str(error)):
                raise NoWayOut(str(error)) from error
            self.run(node, commands_in(str(error))[0])
            node.disk.free_bytes = FREE_BYTES
            node.start(**changed)

    def status(self, node):
        """It counts on no node that is down."""
        status = node.call(Node.status)
        down = [name for name in status.members if name in self.nodes and not self[name].is_running]
        assert status.failures_survived <= max(0, (len(status.members) - 1) // 2 - len(down)), status
        assert status.problems or (status.is_available and status.is_ready and not down), status
        return status

    def until(self, node, holds, *, follows_advice=True):
        """Return the first status that is as wanted. Advice is followed once it has stood for a while."""
        began_s, advice, advised_s, followed = now(), None, 0, []
        while not holds(status := self.status(node)):
            assert now() < began_s + HEALING_S, f"{node} still says: {status}"
            referred = re.search(r"see the status of node (\w+)", str(status))
            adviser = self[referred[1]] if referred else node
            if advice != (advice := commands_in(str(self.status(adviser) if referred else status))[:1]):
                advised_s = now()
            if advice and follows_advice and now() > advised_s + ADVICE_S:
                assert advice[0] not in followed, f"the command has not helped: {status}"
                followed += advice
                self.run(adviser, advice[0])
                advice = None
            time.sleep(min(0.1 + (now() - began_s) / 4, 4))
        return status

    def assert_works(self, node):
        self.write(through=node)
        for consistency in ("linearizable", "local"):
            assert node.call(rows_of, range(len(self.rows) + 1), consistency) == self.rows

    def heal(self, node):
        self.until(node, lambda status: not status.problems)
        self.write()

    def go_on(self, *struck):
        """Wipe other nodes at the first promise that the group survives that, and let all heal. Returns `advised`."""
        names, spare_count = {node.name for node in self.members}, (len(self.members) - 1) // 2

        def is_promised(status):
            if status.members.keys() != names:
                return False
            with contextlib.suppress(Timeout):
                for node in struck:
                    node.call(Node.ready, 0)
                return True
            return not status.problems or status.failures_survived >= spare_count > 0

        self.until(struck[-1], is_promised)
        victims = sorted(self.members, key=struck.__contains__)[:spare_count]
        for node in victims:
            node.wipe()
            node.disk.free_bytes = FREE_BYTES
        self.assert_works(self.running()[-1])
        self.tell_peers(*victims)
        for node in victims:
            node.start()
        status = self.until(struck[-1], lambda status: not status.problems, follows_advice=False)
        assert status.members == {node.name: node.address for node in self.members}
        assert status.failures_survived == spare_count
        return self.advised


def leader_name(node):
    (tablet,) = table_of(node).scan_token_builder().build()
    return next(replica.ts().hostname() for replica in tablet.tablet().replicas() if replica.is_leader())


def copy_of(source, target):
    shutil.rmtree(target, ignore_errors=True)
    return shutil.copytree(source, target, copy_function=lambda old, new: copy_sparse(Path(old), Path(new)))


def copy_while_it_runs(node, target):
    node.process.set_paused(True)
    copy_of(node.directory, target)
    node.process.set_paused(False)


# -- files -------------------------------------------------------------------------------------------------------------
def files_of(node, part, kind):
    """Return the files of a kind in a server's root or, if `part` is empty, beside the two roots."""
    root = node.directory / part
    return [path for path in sorted(root.rglob("*") if part else root.iterdir())
            if path.is_file() and "set-aside" not in path.parts
            and (kind_of_file(path, root) if part else kind_of(Place.ROOT, path.name)) == kind]


def files_in(node):
    return [(part, kind, number) for part in ("", NODE_MASTER, NODE_TSERVER) for kind in KINDS
            for number in range(min(len(files_of(node, part, kind)), 2))]


def strike_file(scene, node, event, fault, earlier):
    part, kind, number = event
    if fault == "stale":
        copy_while_it_runs(node, earlier)
        scene.write(5)
        time.sleep(3)
        scene.write()
    node.kill()
    for path in files_of(node, part, kind)[-1 - number:][:1]:
        note(f"{fault}: {path}")
        strike(path, fault, earlier / path.relative_to(node.directory))
    node.disk.sync()


@cases("role, fault", ["leader", "follower"], [*FAULTS, "overwritten", "stale"])
def test_each_fault_in_each_file_of_one_of_three_has_a_way_out(tmp_path, role, fault):
    scene = Scene()
    events = files_in(scene["a"])
    assert {kinds.NODE, kinds.SEGMENT, kinds.BLOCKS, kinds.SUPERBLOCK} <= {kind for _, kind, _ in events}
    for event in some(events, 4, seed=sum(map(ord, role + fault))):
        strike_file(scene, node := scene.node(role), event, fault, tmp_path / "earlier")
        scene.start(node)
        if event[1] is kinds.BLOCKS:        # Nobody knows of the fault until the block is read.
            time.sleep(3 * SCRUB_S)
        # These files are read before a server has a UUID with which it could ask for a copy.
        assert not scene.go_on(node) or event[1] in (kinds.INSTANCE, kinds.DATA_INSTANCE, kinds.BLOCKS), event
        scene.advised.clear()
        time.sleep(3)


def drop_table(node):
    node.client.delete_table("t")
    table_of.cache_clear()


def outcome_for_lone_node(scene, node):
    """Return "works", "repaired", "lost" or "gone"."""
    try:
        scene.start(node)
        time.sleep(2 * SCRUB_S)
        status = scene.until(node, lambda status: all("Drop a table" in problem for problem in status.problems))
    except NoWayOut as error:
        assert "restore" in str(error), str(error)
        return "gone"
    if status.problems:
        assert "give up all rows" in scene.stated, scene.stated
        node.call(drop_table)
        node.call(create_table)
    found = node.call(rows_of, list(scene.rows), "linearizable")
    if has_lost := found != scene.rows:
        assert "give up" in scene.stated and found.items() <= scene.rows.items(), (len(found), scene.stated)
        node.call(upsert, scene.rows, 15)
    scene.assert_works(node)
    return "lost" if has_lost else "repaired" if scene.advised else "works"


@cases("fault", [*FAULTS, "overwritten", "stale"])
def test_each_fault_in_each_file_of_a_lone_node_has_a_way_out(tmp_path, fault):
    scene = Scene("a")
    node, rows = scene["a"], dict(scene.rows)
    copy_while_it_runs(node, intact := tmp_path / "intact")
    for event in some(files_in(node), 15, seed=len(fault)):
        strike_file(scene, node, event, fault, tmp_path / "earlier")
        outcome, has_rows = outcome_for_lone_node(scene, node), event[0] == NODE_TSERVER and event[1].loss >= Loss.DATA
        assert outcome in ("works", "repaired") or has_rows, (event, scene.stated)
        node.kill()
        copy_of(intact, node.directory)
        node.disk.free_bytes, scene.rows, scene.advised, scene.stated = FREE_BYTES, dict(rows), [], ""
        node.start()
        node.call(Node.ready, HEALING_S)


# -- disks and directories ---------------------------------------------------------------------------------------------
def lose_disk(scene, node, _):
    node.kill()
    node.disk.replace()
    node.disk.free_bytes = FREE_BYTES
    scene.write()
    scene.start(node)


def remove_with_star(directory):
    for path in directory.glob("[!.]*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def empty_with_star(scene, node, _):
    node.kill()
    remove_with_star(node.directory)
    scene.start(node)


def empty_while_it_runs(scene, node, _):
    node.process.set_paused(True)
    remove_with_star(node.directory)
    node.process.set_paused(False)
    time.sleep(1)


def move_with_star(scene, node, _):
    node.stop()
    former, node.directory = node.directory, node.disk.path / "moved"
    node.directory.mkdir()
    for path in former.glob("[!.]*"):
        path.rename(node.directory / path.name)
    scene.start(node)


def run_on_a_copy(scene, node, _):
    node.stop()
    node.directory = copy_of(node.directory, node.disk.path / "copy")
    node.disk.free_bytes = FREE_BYTES
    scene.start(node)


def forget_to_mount(scene, node, _):
    """It runs on the empty mount point for a while, and then gets its disk back."""
    node.stop()
    hidden = node.directory.rename(node.disk.path / "hidden")
    scene.start(node)
    node.call(Node.ready, HEALING_S)
    if len(scene.members) > 1:
        scene.write()
    node.stop()
    shutil.rmtree(node.directory)
    hidden.rename(node.directory)
    scene.start(node)


def mount_while_it_runs(scene, node, _):
    node.stop()
    hidden = node.directory.rename(node.disk.path / "hidden")
    scene.start(node)
    node.call(Node.ready, HEALING_S)
    node.directory.rename(node.disk.path / "covered")
    hidden.rename(node.directory)
    time.sleep(1)


def restore_older_copy(scene, node, tmp_path):
    copy_while_it_runs(node, tmp_path / "earlier")
    scene.write(5)
    node.kill()
    copy_of(tmp_path / "earlier", node.directory)
    scene.start(node)


def fill_disk(scene, node, _):
    node.disk.free_bytes = 0
    with contextlib.suppress(KuduStorageError) if len(scene.members) == 1 else contextlib.nullcontext():
        scene.write(600)
    status = scene.until(node, lambda status: "full" in str(status), follows_advice=False)
    assert status.failures_survived == 0, status
    node.disk.free_bytes = FREE_BYTES
    scene.write(600, timeout_s=HEALING_S)


def restart_on_full_disk(scene, node, _):
    node.kill()
    node.disk.free_bytes = 0
    try:
        node.start()
        status = scene.until(node, lambda status: "full" in str(status) and status.is_available, follows_advice=False)
        assert status.failures_survived == 0, status
    except KuduStorageError as error:
        assert "space" in str(error)
    node.disk.free_bytes = FREE_BYTES
    if not node.is_running:
        node.start()


def fail_disk_for_a_while(scene, node, _):
    node.disk.set_error(errno.EIO)
    time.sleep(10)
    if len(scene.members) > 1:
        scene.write(through=scene.other(node))
        status = scene.status(scene.other(node))
        assert status.problems and status.failures_survived == 0, status
    with pytest.raises(DiskError, match="Input/output error"):
        scene.status(node)
    node.disk.set_error(0)


def cut_power(scene, node, _):
    node.cut_power(random.Random(0))
    scene.start(node)


def cut_all_power(scene, _, __):
    for node in scene.members:
        node.host.power_off()
    for node in scene.members:
        node.cut_power(random.Random(node.name))
    for node in scene.members:
        scene.start(node)


def lose_master_directory(scene, node, _):
    node.kill()
    shutil.rmtree(node.directory / NODE_MASTER)
    scene.start(node)


def lose_tserver_directory(scene, node, _):
    node.kill()
    shutil.rmtree(node.directory / NODE_TSERVER)
    scene.start(node)


def forget_peers(scene, node, _):
    node.stop()
    scene.start(node, peers=None)


def forget_me_and_peers(scene, node, _):
    node.stop()
    scene.start(node, me=None, peers=None)


def change_address(scene, node, _):
    """The others keep their outdated `peers`."""
    node.stop()
    node.port += 10
    scene.tell_peers(node)
    scene.start(node)


def change_all_addresses(scene, _, __):
    for node in scene.members:
        node.stop()
        node.port += 10
    scene.tell_peers(*scene.members)
    for node in scene.members:
        scene.start(node)


KEEPING_FILES = [move_with_star, run_on_a_copy, forget_to_mount, mount_while_it_runs, fill_disk, restart_on_full_disk,
                 fail_disk_for_a_while, cut_power, lose_master_directory, forget_peers, forget_me_and_peers,
                 change_address]


@cases("role, event", ["leader", "follower"],
       [*KEEPING_FILES, lose_disk, empty_with_star, empty_while_it_runs, restore_older_copy, lose_tserver_directory,
        cut_all_power, change_all_addresses], quick=[("leader", lose_disk)])
def test_each_event_on_one_of_three_heals_by_itself(tmp_path, role, event):
    scene = Scene()
    event(scene, node := scene.node(role), tmp_path)
    assert not scene.go_on(node)


@cases("event", KEEPING_FILES, quick=[(cut_power,)])
def test_each_event_that_leaves_a_lone_node_its_rows_heals_by_itself(tmp_path, event):
    scene = Scene("a")
    event(scene, scene["a"], tmp_path)
    assert not scene.go_on(scene["a"])


@cases("stall_s", [0, 2, 3, 8, 90], quick=[(3,)])
def test_a_copy_of_a_lone_node_on_another_host_never_writes_into_its_original(stall_s):
    """The original does not respond for `stall_s`, counted from the start of the copy."""
    scene = Scene("a")
    original, copy, key = scene["a"], scene.new_node("b"), len(scene.rows)
    copy_while_it_runs(original, copy.directory)
    copy.options |= {"me": "a", "peers": {"a": copy.address}}
    if stall_s:
        original.process.set_paused(True)
        copy.start()
        time.sleep(stall_s - 2)
        original.process.set_paused(False)
        time.sleep(3)       # Its master finds the rival, unless it has stopped looking.
        if copy.call(Node.status).is_available:
            copy.call(upsert, {key: b"copy"}, 15)
            assert copy.call(rows_of, [key], "local") == {key: b"copy"}
        else:
            with pytest.raises(KuduStorageError):
                copy.call(upsert, {key: b"copy"}, 15)
    else:
        with pytest.raises(DirectoryLocked, match=f"already runs at {original.address}"):
            copy.start()
    assert not original.call(rows_of, [key], "linearizable")
    assert not scene.go_on(original)


@pytest.mark.slow
def test_a_table_that_one_node_never_had_and_another_has_lost_is_recovered_from_the_third():
    scene = Scene()
    survivor, absent, wiped = scene.members
    absent.kill()
    survivor.call(drop_table)
    survivor.call(create_table)
    scene.rows.clear()
    scene.write(5)
    wiped.wipe()
    for node in absent, wiped:
        node.start()
    scene.heal(survivor)
    assert scene.advised == ["node recover"]
    scene.assert_works(wiped)
    scene.go_on(wiped)
