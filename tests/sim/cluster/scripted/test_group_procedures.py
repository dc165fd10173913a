"""Groups of RaftReplicas start as the guides describe, and are operated by docs/replica_operations.md under faults.

A seed takes one of STARTS, loses a disk, and follows all PROCEDURES in a random order.

One of FAULTS strikes during each command, which the operator repeats until it succeeds. A client writes all the time.
After each procedure, all members have the same state, with each acknowledged write once, and no term has had two
leaders or has followed a later one.
"""
import asyncio
import contextlib
import errno
import hashlib
import itertools
import json
import logging
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.effort import tries
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import InMemory
from support.waiting import wait_until
from support.wal import stored_faults

import consensus
from sim.cluster.local_cluster import Machines
from sim.cluster.world import note

ADDRESSES = {name: f"{name}:7000" for name in "abcde"}
EXISTING, NEW_KIND = b"from before the group", b"needs version "
_running = []       # In a member's process, its replica.


# -- a member's process ------------------------------------------------------------------------------------------------
class Application:
    fails = False
    no_room_for = b""

    def apply(self, op):
        try:
            if op.payload == self.no_room_for:
                raise OSError(errno.ENOSPC, "the disk is full")
        except OSError:
            raise KeyError(op.index)        # noqa: B904
        if self.fails or self.version_needed(op.payload) > self.code_version:
            raise KeyError(op.index)
        return super().apply(op)

    def version_needed(self, payload):
        return int(payload.removeprefix(NEW_KIND)) if payload.startswith(NEW_KIND) else 0

    def state_hash(self):
        return hashlib.sha256(b",".join(self.payloads())).digest()


MACHINES = {kind.__name__: type(kind.__name__, (Application, kind), {}) for kind in (InMemory, OnSqlite)}


def run_member(arguments):
    async def record_terms(replica):
        with contextlib.suppress(consensus.ReplicaClosed, consensus.ReplicaFailed):
            while True:
                with contextlib.suppress(consensus.NotLeader):
                    async with replica.leadership() as term:
                        with open(terms_file, "a") as file:
                            file.write(f"{term}\n")
                        await asyncio.Event().wait()

    async def run():
        machine = MACHINES[kind](f"{disk}/db")
        machine.code_version = version
        replica = consensus.RaftReplica(f"{disk}/raft", sm=machine, admin=True, segment_size="16KiB", scrub=60,
                                        insecure=True, **options)
        await replica.start()
        _running.append(replica)
        await asyncio.gather(replica.serve_forever(), record_terms(replica))

    disk, terms_file, kind, version, options = json.loads(arguments[0])
    logging.basicConfig(level=logging.INFO, format="%(levelname).1s %(module)s] %(message)s")
    asyncio.run(run())


def running():
    return wait_until(lambda: _running[0] if _running else None)


def call_replica(method, *arguments):
    replica = running()
    replica.threadsafe.run(lambda: getattr(replica, method)(*arguments), 60)


def wait_for_peers():
    wait_until(lambda: len(running()._core.configs.active.peers) > 1)


def has_stood_before_catching_up():
    call_replica("ready")
    return any("votes for itself" in path.read_text() for path in Path(running().folder).glob("trail/*"))


def break_apply():
    running().machine.fails = True


def fill_disk_unless_leading(payload):
    running().machine.no_room_for = b"" if running().is_leader else payload
    return not running().is_leader


def payloads():
    call_replica("ready")
    return running().machine.payloads()


# -- the operator's side -----------------------------------------------------------------------------------------------
class Member:
    """A host. `options` are those of its last start, which a restart repeats."""

    def __init__(self, name, group):
        self.name, self._group, self.version = name, group, 1
        self.host = Machines.current.add_host(name)
        self.disk = self.host.add_disk("disk")
        self.directory, self.process, self.options = self.disk.path / "raft", None, {}

    def start(self, names=None, **options):
        if names is not None:
            self.options = {"me": self.name, "peers": {name: ADDRESSES[name] for name in names},
                            "snapshot_every": self._group.snapshot_every, **options}
        if not self.host.is_up:
            self.host.power_on()
        arguments = [str(self.disk.path), str(self._group.terms_file), self._group.kind, self.version, self.options]
        self.process = Machines.current.launcher.start(self.host, [json.dumps(arguments)], run_member)

    def stop(self):
        assert self.process.is_alive, f"{self.name} has exited"
        self.process.kill()
        self.process = None

    def destroy(self):
        self.stop()
        self.disk.replace()


class Group:
    def __init__(self, directory, kind, snapshot_every, rng):
        self.snapshot_every = snapshot_every
        self.directory, self.terms_file, self.kind, self.rng = directory, directory / "terms", kind, rng
        self.members = {name: Member(name, self) for name in ADDRESSES}
        self.acknowledged, self._numbers = set(), itertools.count()

    @property
    def running(self):
        return [member for member in self.members.values() if member.process is not None]

    @property
    def names(self):
        return [member.name for member in self.running]

    def spare(self):
        return self.rng.choice([member for member in self.members.values() if member.process is None])

    def raft(self, command, *arguments, done_if=None):
        """`done_if` is the error which shows that an earlier attempt has taken effect."""
        def attempt():
            ended = run_ours("raft", command, listed, *map(str, arguments), "--timeout", "10")
            note(f"raft {command} {arguments} exits with {ended.returncode}: {ended.stdout[-300:]}{ended.stderr}")
            # A fault makes a change unsafe while it lasts, and can drop the message that makes a successor stand.
            # A leader that is elected meanwhile can also replace a change, which the command reports as aborted.
            transient = ["Timeout"] if command == "transfer" else ["would have no majority", "Aborted"]
            is_passing = any(error in ended.stderr for error in transient)
            assert ended.returncode in (0, 1, 3) or is_passing or (done_if and done_if in ended.stderr), ended.stderr
            assert "Traceback" not in ended.stderr and "the state differs" not in ended.stdout
            return not ended.returncode or bool(done_if and done_if in ended.stderr)

        listed = ",".join(f"{name}={ADDRESSES[name]}" for name in self.names)
        with ThreadPoolExecutor(1) as thread:
            striking = thread.submit(self._strike)
            wait_until(attempt, f"raft {command}", 120)
            striking.result()

    def _strike(self):
        (fault,), member = self.rng.choices(list(FAULTS), list(FAULTS.values())), self.rng.choice(self.running)
        time.sleep(self.rng.random() * self.rng.choice([0.003, 0.03, 0.3]))
        note(f"fault: {fault.__name__} on {member.name}")
        fault(self, member)

    def add(self, *options):
        member = self.spare()
        member.start([*self.names, member.name], join=True)
        self.raft("add", f"{member.name}={ADDRESSES[member.name]}", *options, done_if="already a member")
        self.raft("status")
        return member

    def remove(self, member):
        self.raft("remove", member.name, done_if="no member named")
        member.destroy()

    def grow(self):
        while len(self.running) < 3:
            self.add()

    def write(self, payload, timeout=60):
        with consensus.connect(ADDRESSES) as client:
            client.propose(payload, timeout)
        self.acknowledged.add(payload)

    @contextlib.contextmanager
    def under_load(self):
        def write():
            with consensus.connect(ADDRESSES) as client:
                while not is_over.wait(0.3):
                    with contextlib.suppress(consensus.Timeout, consensus.ResultUnavailable):
                        payload, acknowledged = b"%-300d" % next(self._numbers), self.acknowledged
                        client.propose(payload, 3)
                        acknowledged.add(payload)

        is_over = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(write)
            try:
                yield
            finally:
                is_over.set()
            writing.result()

    @contextlib.contextmanager
    def losing_later_writes(self):
        kept = set(self.acknowledged)
        yield
        self.acknowledged = kept

    def verify(self):
        self.write(b"%d" % next(self._numbers))
        self.raft("check")
        acknowledged = set(self.acknowledged)
        for member in self.running:
            found = member.process.call(payloads)
            assert len(set(found)) == len(found) and not acknowledged - set(found), member.name
        terms = list(map(int, self.terms_file.read_text().split()))
        assert terms == sorted(set(terms))


# -- faults, each of which is over when it returns ---------------------------------------------------------------------
def kill(group, member):
    member.stop()
    time.sleep(group.rng.choice([0, 2]))
    member.start()


def lose_power(group, member):
    member.disk.wait_for_write(0.1)
    member.host.power_off()
    member.stop()
    member.disk.lose_power(group.rng)
    time.sleep(group.rng.choice([0, 2]))
    member.start()


def pause(group, member):
    member.process.set_paused(True)
    time.sleep(group.rng.uniform(0.5, 3))
    member.process.set_paused(False)


def partition(group, member):
    world = Machines.current.world
    links = [link for other in world.hosts if other is not member.host
             for link in ((member.host, other), (other, member.host)) if group.rng.random() < 0.7]
    for link in links:
        world.cut(*link)
    time.sleep(group.rng.uniform(0.5, 3))
    for link in links:
        world.restore(*link)


def reset_connections(group, member):
    world = Machines.current.world
    for other in world.hosts:
        world.reset_connections(member.host, other)


FAULTS = {kill: 2, lose_power: 2, pause: 2, partition: 3, reset_connections: 2}      # with their weights


# -- the ways to start -------------------------------------------------------------------------------------------------
def together(group, names="abc"):
    for name in names:
        group.members[name].start(names)
    group.raft("status")


def from_one_member(group):
    together(group, "a")
    group.grow()


def without_one_member(group):
    for name in "ab":
        group.members[name].start("abc")
    group.members["a"].process.call(call_replica, "unsafe_first_start", ["c"])
    group.write(b"without c")
    group.members["c"].start("abc")
    group.raft("status")


def create_databases(group, names):
    group.kind = OnSqlite.__name__
    group.acknowledged.add(EXISTING)
    for name in names:
        with contextlib.closing(OnSqlite(group.members[name].disk.path / "db")) as machine:
            machine.db.execute("insert into ops values (null, 0, ?)", [EXISTING])
        group.members[name].disk.sync()


def from_a_database(group):
    create_databases(group, "a")
    from_one_member(group)


def from_equal_databases(group):
    create_databases(group, "abc")
    together(group)


STARTS = [together, from_one_member, without_one_member, from_a_database, from_equal_databases]


# -- the procedures, each of which leaves three voters -----------------------------------------------------------------
def replace_a_member(group):
    group.remove(group.rng.choice(group.running))
    group.add()


def promote_a_learner(group):
    group.raft("promote", group.add("--learner").name)
    group.remove(group.rng.choice(group.running))


def transfer_and_snapshot(group):
    group.raft("transfer", group.rng.choice(group.names))
    group.raft("snapshot", "--member", group.rng.choice(group.names))


def upgrade_the_code(group):
    def is_accepted():
        with contextlib.suppress(consensus.RequestDenied):
            group.write(NEW_KIND + b"2")
        return NEW_KIND + b"2" in group.acknowledged

    for member in group.members.values():
        member.version = 2
        if member.process is not None:
            assert not is_accepted()
            kill(group, member)
            group.raft("status")
    wait_until(is_accepted, "the new operation")


def restore_a_diverged_member(group):
    member = group.rng.choice(group.running)
    member.process.call(break_apply)
    wait_until(lambda: not member.process.is_alive, f"{member.name} to stop")
    member.disk.replace()
    member.start(group.names)
    group.raft("status")


def fill_the_followers_disks(group):
    time.sleep(5)       # The last fault may still cause an election.
    full = [member for member in group.running if member.process.call(fill_disk_unless_leading, b"large")]
    group.write(b"large")
    wait_until(lambda: not any(member.process.is_alive for member in full), "the followers to stop")
    for member in full:
        member.start()
    group.raft("status")


def lose_a_disk(group):
    """A founder also returns with a list of only itself, so no fault may hide its former group from the client."""
    member = min(group.running, key=lambda member: len(member.options["peers"]))
    group.raft("status")
    first_names = list(member.options["peers"])
    for names in [group.names, first_names] if len(first_names) == 1 else [first_names]:
        member.destroy()
        member.start(names)
        member.process.call(wait_for_peers)
        if len(names) == 1:     # It has led term 1 of a group of its own, which took no write.
            group.terms_file.write_text(group.terms_file.read_text().replace("\n1\n", "\n", 1))
        else:
            assert not member.process.call(has_stood_before_catching_up)
        group.raft("status")


@contextlib.contextmanager
def with_a_lagging_peer(group, faulty):
    """The member is stopped for the block. It then first meets only one that lacks acknowledged writes."""
    late, away = group.rng.sample([member for member in group.running if member is not faulty], 2)
    late.stop()
    missed = [group.rng.randbytes(group.rng.choice([600, 3000])).hex().encode()
              for _ in range(group.rng.choice([2, 6]))]
    for payload in missed:
        group.write(payload)
    faulty.stop()
    away.stop()
    yield missed
    faulty.disk.sync()
    faulty.start()
    late.start()
    time.sleep(8)
    away.start()


def corrupt_a_file(group):
    for part in "wals/*/wal-*", "snapshots/" + "?" * 32, group.rng.choice(["wals/*/wal-*", "consensus-meta/*"]):
        group.raft("snapshot", "--member", (faulty := group.rng.choice(group.running)).name)
        group.raft("status")
        with with_a_lagging_peer(group, faulty):
            path, fault = group.rng.choice(sorted(faulty.directory.glob(part))), group.rng.choice(stored_faults.FAULTS)
            if not part.startswith("wals"):     # All other faults of these files come down to a wrong checksum.
                fault = group.rng.choice([fault, "missing"])
            note(f"stored fault: {fault} in {path}")
            stored_faults.inject(fault, path, group.rng)
    group.raft("status")


def tear_an_unsynced_log(group):
    faulty = group.rng.choice(group.running)
    faulty.options["durability"] = "os"
    kill(group, faulty)
    with with_a_lagging_peer(group, faulty) as missed:
        for path in faulty.directory.glob("wals/*/wal-*"):
            if (at := path.read_bytes().find(missed[-2][600:620])) > 0:
                stored_faults.overwrite(path, at // 512 * 512)
        del faulty.options["durability"]
    if group.kind == OnSqlite.__name__ and not faulty.process.is_alive:     # Its state is ahead of its log.
        for path in faulty.disk.path.glob("db*"):
            path.unlink()
        faulty.start()
    group.raft("status")


def back_up_and_restore(group):
    backup, names = group.directory / "backup", group.rng.sample(list(ADDRESSES), 3)
    with group.losing_later_writes():
        group.raft("backup", backup)
        group.raft("transfer")
        for member in group.running:
            member.destroy()
    for name in names:
        succeeds("raft", "restore", str(backup), str(group.members[name].directory), "--member", name)
    together(group, names)


def lose_all_but(group, survivor):
    """The status shows that it has all earlier writes. It then misses some, and an election."""
    with group.losing_later_writes():
        group.raft("status")
        survivor.stop()
        group.raft("transfer")
        for member in group.running:
            member.destroy()


def recover_offline(group):
    survivor = group.add("--learner") if group.rng.random() < 0.5 else group.rng.choice(group.running)
    lose_all_but(group, survivor)
    succeeds("raft", "recover", str(survivor.directory))
    survivor.disk.lose_power(group.rng)
    survivor.start()
    group.grow()


def recover_online(group):
    lose_all_but(group, survivor := group.rng.choice(group.running))
    survivor.start()
    survivor.process.call(call_replica, "unsafe_change_config", [survivor.name])
    survivor.process.call(call_replica, "ready")
    group.grow()


PROCEDURES = [replace_a_member, promote_a_learner, transfer_and_snapshot, upgrade_the_code, restore_a_diverged_member,
              back_up_and_restore, recover_offline, recover_online, corrupt_a_file, tear_an_unsynced_log,
              fill_the_followers_disks]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(len(STARTS))))
def test_no_procedure_loses_more_than_it_says_or_repeats_a_term(tmp_path: Path, seed):
    snapshot_every = "1MiB" if seed % 3 == 1 else "16KiB"       # An old snapshot has an old config.
    group = Group(tmp_path, list(MACHINES)[seed % len(MACHINES)], snapshot_every, random.Random(seed))
    with group.under_load():
        for step in STARTS[seed % len(STARTS)], lose_a_disk, *group.rng.sample(PROCEDURES, len(PROCEDURES)):
            note(f"step: {step.__name__}")
            step(group)
            group.verify()
    assert len(group.acknowledged) > 50
