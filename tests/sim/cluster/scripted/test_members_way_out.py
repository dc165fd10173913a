"""After each single fault or slip, a group of three RaftReplicas heals, or names a command after which it does.

The faults in files come from the table of files, so a new kind of file is covered without a new test. A supervisor
restarts a member that has stopped. If it stops again, the operator runs the one command in its error. Afterwards all
members are ready voters with every acknowledged operation, and the one that was struck can lead.
"""
import asyncio
import json
import logging
import random
import re
import shlex
import shutil
import time
from pathlib import Path

import pytest
from support.effort import some, tries
from support.files.way_out import kind_of_file, make_equal, strike
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import InMemory
from support.waiting import wait_until
from support.wal.stored_faults import FAULTS

import consensus
from consensus.replica.recovery import tablet_id_of
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import KINDS, Place
from sim.cluster.local_cluster import Machines
from sim.cluster.world import note

PEERS = {name: f"{name}:7000" for name in "abc"}
MACHINES = {"in memory": InMemory, "on disk": OnSqlite}
OPTIONS = {"no repair": {"repair": False}, "repair": {}, "encrypted": {"key": "k" * 32, "repair": False}}
GROUPS = pytest.mark.parametrize(("machine", "options"), [(one, other) for one in MACHINES for other in OPTIONS])
PART_COUNT = 6
_running, _errors = [], []      # In a member's process, its replica and the error that has stopped it.


# -- a member's process ------------------------------------------------------------------------------------------------
def run_member(arguments):
    async def run():
        without, key = options.pop("without", None), options.pop("key", None)
        replica = consensus.RaftReplica(directory, sm=MACHINES[machine](f"{state}/db"), admin=True, insecure=True,
                                        segment_size="16KiB", key=key and key.encode(), **options)
        await replica.start()
        _running.append(replica)
        if without:
            with pytest.raises(consensus.RequestDenied, match="remove this call"):
                await replica.unsafe_first_start(without, timeout=None)
        await replica.serve_forever()

    directory, state, machine, options = json.loads(arguments[0])
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")
    try:
        asyncio.run(run())
    except Exception as error:
        _errors.append(f"{type(error).__name__}: {error}")
    time.sleep(1e6)


def error_of():
    return next(iter(_errors), None)


def payloads():
    _running[0].threadsafe.run(_running[0].ready, 10)
    return _running[0].machine.payloads()


# -- the operator's side -----------------------------------------------------------------------------------------------
class Member:
    """A host with one disk for the replica, at a path that needs quoting, and one for the state machine."""

    def __init__(self, name, machine, options):
        self.name, self.machine, self.options = name, machine, {"me": name, "peers": PEERS, **options}
        self.host = Machines.current.add_host(name)
        self.disk, self.state_disk = self.host.add_disk("disk"), self.host.add_disk("state")
        self.directory, self.process = self.disk.path / "the replica", None

    def start(self, **changes):
        """The changes of the options stay."""
        self.options |= changes
        if not self.host.is_up:
            self.host.power_on()
        arguments = [str(self.directory), str(self.state_disk.path), self.machine, self.options]
        self.process = Machines.current.launcher.start(self.host, [json.dumps(arguments)], run_member)

    def stop(self):
        self.process.kill()
        self.sync()

    def sync(self):
        self.disk.sync()
        self.state_disk.sync()

    def lose_power(self, rng):
        self.host.power_off()
        self.process.kill()
        self.disk.lose_power(rng)
        self.state_disk.lose_power(rng)

    def files(self):
        paths = filter(Path.is_file, sorted(self.directory.rglob("*")))
        return {path: kind_of_file(path, self.directory) for path in paths}


class Group:
    def __init__(self, directory, machine, options, seed):
        self.rng, self.earlier, self.acknowledged = random.Random(seed), directory / "earlier", []
        self.members = [Member(name, machine, OPTIONS[options]) for name in PEERS]
        self.client = consensus.connect({**PEERS, "d": "d:7000"})
        for member in self.members:
            member.start()
        self.write()

    def write(self, count=6):
        for _ in range(count):
            self.client.propose(payload := self.rng.randbytes(1500).hex().encode(), 60)
            self.acknowledged.append(payload)

    def prepare(self, victim, *, takes_snapshots):
        """Keep an earlier copy of the victim's directory, and go on."""
        wait_until(lambda: self.client.status().is_healthy, deadline_s=60)
        make_equal(victim.directory, self.earlier)
        self.client.transfer(self.rng.choice(self.members).name, 60)
        self.write()
        for member in self.members * takes_snapshots:
            self.client.snapshot(member.name)
        self.write(2)

    def recover(self, victim):
        """Return the commands that were needed."""
        def is_healthy():
            for member in self.members:
                if (error := member.process.call(error_of)) is not None:
                    note(f"{member.name} has stopped: {error}")
                    assert member is victim, error
                    member.stop()
                    if restarted:
                        found = re.findall("`(.*?)`", error.rpartition("; try: ")[2])
                        assert not commands and len(found) == 1, error
                        commands.append(found[0])
                        run_as_printed(found[0])
                        member.sync()
                    restarted.append(member)
                    member.start()
            time.sleep(0.5)
            return (status := self.client.status()).is_healthy and all(one.is_voter for one in status.members)

        commands, restarted = [], []
        wait_until(is_healthy, "the group to be healthy", 60)
        self.client.transfer(victim.name, 30)
        self.write(1)
        assert [member.process.call(payloads) for member in self.members] == [self.acknowledged] * 3
        wait_until(lambda: not list(victim.directory.glob("*.repair")), "the signal to be removed", 5)
        return commands


def run_as_printed(command):
    """A simulation starts no shell."""
    program, path = shlex.split(command)
    {"touch": Path.touch, "rm": Path.unlink}[program](Path(path))


# -- faults in one file ------------------------------------------------------------------------------------------------
def faults_of(member):
    """Each fault in each kind of file. A small file that the member lacks is put there, with garbage."""
    present = set(member.files().values())
    assert None not in present
    return [(kind, fault) for kind in KINDS if kind in present for fault in (*FAULTS, "overwritten", "stale")] + [
        (kind, "overwritten") for kind in KINDS if kind not in present and path_of(member, kind)]


def path_of(member, kind):
    tablet_id = tablet_id_of("default")
    if kind in (kinds.REMOVAL, kinds.LOAD_MARKER, kinds.REPAIR_SIGNAL):
        return Path(kind.path(member.directory, tablet_id))
    is_small = Place.LOG in kind.place and kind.name.startswith(".") and "*" not in kind.name
    return Path(kind.path(member.directory / "wals" / tablet_id)) if is_small else None


def strike_member(group, victim, kind, fault):
    path = group.rng.choice([path for path, its in victim.files().items() if its is kind] or [path_of(victim, kind)])
    note(f"fault in {path}: {fault}")
    strike(path, fault, group.earlier / path.relative_to(victim.directory), group.rng)
    victim.sync()


@pytest.fixture
def count():
    """A simulation does not know the effort. The full one covers all faults."""
    return tries(3)


@GROUPS
@pytest.mark.parametrize("part", range(PART_COUNT))
def test_each_fault_in_each_file_has_a_way_out(tmp_path, machine, options, part, count):
    """Only the victim and one other member have the last writes, and that one returns last."""
    group = Group(tmp_path, machine, options, f"{machine} {options} {part}")
    group.prepare(group.members[0], takes_snapshots=True)
    faults = faults_of(group.members[0])[part::PART_COUNT]
    for kind, fault in group.rng.sample(faults, min(count, len(faults))):
        victim, intact, lagging = group.rng.sample(group.members, 3)
        group.prepare(victim, takes_snapshots=True)
        lagging.stop()
        group.write(2)
        victim.stop()
        intact.stop()
        strike_member(group, victim, kind, fault)
        victim.start()
        lagging.start()
        time.sleep(4)
        intact.start()
        commands = group.recover(victim)
        assert not (commands and options == "repair"), (kind.name, fault)


# -- faults of disks and machines, and slips ---------------------------------------------------------------------------
def lose(*disks):
    def event(group, victim):
        victim.stop()
        for name in disks:
            getattr(victim, name).replace()
        victim.start()
    return event


def unmount(disk):
    def event(group, victim):
        """The member runs on the empty mount point for a while. Then the volume returns."""
        victim.stop()
        make_equal(path := getattr(victim, disk).path, volume := group.earlier.with_name("volume"))
        getattr(victim, disk).replace()
        victim.start()
        group.write()
        time.sleep(5)
        victim.stop()
        make_equal(volume, path)
        victim.sync()
        victim.start()
    return event


def fill(disk, *, restarts):
    def event(group, victim):
        getattr(victim, disk).free_bytes = 0
        if restarts:
            victim.stop()
            victim.start()
        group.write()
        time.sleep(5)
        getattr(victim, disk).clear_shortage()
    return event


def cut_power(count, **options):
    def event(group, victim):
        victim.stop()
        victim.start(**options)
        wait_until(lambda: group.client.status().is_healthy, deadline_s=60)
        group.write()
        for member in (struck := [victim] if count == 1 else group.members):
            member.lose_power(group.rng)
        for member in struck:
            member.start()
    return event


def remove_directory(name):
    def event(group, victim):
        victim.stop()
        shutil.rmtree(victim.directory / name, ignore_errors=True)
        victim.sync()
        victim.start()
    return event


def empty_log_with_star(group, victim):
    victim.stop()
    for path in victim.directory.glob("wals/*/[!.]*"):
        path.unlink()
    victim.sync()
    victim.start()


def put_back_older_copy(group, victim):
    victim.stop()
    make_equal(group.earlier, victim.directory)
    victim.sync()
    victim.start()


def keep(event, **options):
    def with_options(group, victim):
        victim.options |= options
        event(group, victim)
    return with_options


def keep_unsafe_first_start(event):
    def with_call(group, victim):
        victim.options["without"] = [next(name for name in PEERS if name != victim.name)]
        event(group, victim)
    return with_call


def forget_repair_during_the_refill(group, victim):
    victim.stop()
    strike_member(group, victim, kinds.SEGMENT, "overwritten")
    others = [member for member in group.members if member is not victim]
    for member in others:
        member.process.set_paused(True)
    victim.start(repair=True)
    time.sleep(1)
    victim.stop()
    for member in others:
        member.process.set_paused(False)
    victim.start(repair=False)


def replace_member(**options):
    def event(group, victim):
        group.client.remove(victim.name, 30)
        victim.stop()
        peers = {name: f"{name}:7000" for name in "abcd" if name != victim.name}
        group.members[group.members.index(victim)] = new = Member("d", victim.machine, {
            **victim.options, "me": "d", "peers": peers, **options})
        new.start()
        time.sleep(4)
        group.client.add("d", peers["d"], timeout=30)
        return new
    return event


EVENTS = {
    "both disks are lost": lose("disk", "state_disk"),
    "the replica's disk is lost": lose("disk"),
    "the state's disk is lost": lose("state_disk"),
    "the replica's volume is not mounted": unmount("disk"),
    "the state's volume is not mounted": unmount("state_disk"),
    **{f"the {disk} is full{' at a start' * restarts}": fill(disk, restarts=restarts)
       for disk in ("disk", "state_disk") for restarts in (False, True)},
    "one member loses power": cut_power(1),
    "one member without fsync loses power": cut_power(1, durability="os"),
    "all members lose power": cut_power(3),
    **{f"{name} is removed": remove_directory(name) for name in ("wals", "snapshots", "consensus-meta", "outcomes")},
    "the log is emptied with a star": empty_log_with_star,
    "an older copy is put back": put_back_older_copy,
    "join is kept": keep(lose(), join=True),
    "join is kept on new disks": keep(lose("disk", "state_disk"), join=True),
    "join is forgotten": replace_member(),
    "join is given": replace_member(join=True),
    "unsafe_first_start is kept": keep_unsafe_first_start(lose()),
    "unsafe_first_start is kept on new disks": keep_unsafe_first_start(lose("disk", "state_disk")),
    "repair is forgotten during the refill": forget_repair_during_the_refill}


def needs_command(event, machine, age, options):
    """Return the possible answers. Only an operator gives up a state on disk that is ahead of its log."""
    is_on_disk, repairs = machine == "on disk", options == "repair"
    if event in ("the replica's disk is lost", "an older copy is put back", "repair is forgotten during the refill"):
        return {is_on_disk}
    if event == "one member without fsync loses power":
        return {False, is_on_disk or not repairs}
    if event in ("consensus-meta is removed", "the log is emptied with a star"):
        return {not repairs}
    if event == "wals is removed":
        return {is_on_disk and not repairs}
    return {event == "snapshots is removed" and age == "old" and not repairs}


def cases():
    """Each event meets both kinds of state, before and after the first snapshot. The options take turns."""
    combinations = [(event, machine, age) for event in EVENTS for machine in MACHINES for age in ("young", "old")]
    return some([(*case, [*OPTIONS][number % len(OPTIONS)]) for number, case in enumerate(combinations)], 60)


@pytest.mark.parametrize(("event", "machine", "age", "options"), cases())
def test_each_fault_of_a_machine_and_each_slip_has_a_way_out(tmp_path, event, machine, age, options):
    group = Group(tmp_path, machine, options, f"{event} {machine} {age}")
    victim = group.rng.choice(group.members)
    for _ in range(1 if age == "young" else 3):
        group.prepare(victim, takes_snapshots=age == "old")
    commands = group.recover(EVENTS[event](group, victim) or victim)
    assert bool(commands) in needs_command(event, machine, age, options)
