"""No change of code stops a member, however it rejoins its group, and a group keeps the database that it began with."""
import asyncio
import contextlib
import json
import os
import random
import shlex
import shutil
import sqlite3
import subprocess

import pytest
from support.replicas.disk_machines import OnSqlite, OnTablet
from support.replicas.odd_members import Members, OddOnDisk
from support.replicas.replica_group import TIMING
from support.waiting import in_loop, until

from consensus import DiskStateMachine, StateDiverged, StateMachine, Timeout
from kudu_storage.errors import NoSpace
from kudu_storage.fs import Disk

pytestmark = pytest.mark.simulated
A_WHILE_S = 3 * TIMING.election_timeout_us / 1e6
CHANGES = ["fixed error", "stricter check", "other error", "new table", "other hash", "stricter check and new table"]


class Application:
    """An operation names a table and a value. `change` is what its release has changed."""

    change = ""

    @property
    def tables(self):
        return ["accounts", "invoices"] if "new table" in self.change else ["accounts"]

    @property
    def code_version(self):
        return len(self.tables)

    def version_needed(self, payload):
        return 2 if payload.startswith(b"invoices") else 1

    def error_fingerprint(self, error):
        return type(error).__name__

    def apply(self, op):
        table, value = op.payload.decode().split()
        if value == "unforeseen" and self.change != "fixed error":
            raise (ValueError if self.change == "other error" else KeyError)(value)
        if value == "dubious" and "stricter check" in self.change:
            raise ValueError(value)
        self.add(op.index, table, value)

    def state_hash(self):
        return repr(self.query(b"")) * (1 + (self.change == "other hash"))


class InMemory(Application, StateMachine):
    def __init__(self, path, change):
        self.change = change
        self.rows = {table: [] for table in self.tables}

    def add(self, index, table, value):
        self.rows[table].append(value)

    def query(self, payload):
        return dict(self.rows)

    def snapshot(self):
        return json.dumps(self.rows).encode()

    def restore(self, data):
        self.rows.update(json.loads(data))


class OnDisk(Application, DiskStateMachine):
    """Only its constructor creates tables."""

    def __init__(self, path, change):
        self.change, self.db = change, sqlite3.connect(path, check_same_thread=False)
        self.db.executescript("create table if not exists raft as select 0 as i;" + "".join(
            f"create table if not exists {table} (value);" for table in self.tables))

    def add(self, index, table, value):
        with self.db:
            self.db.execute("update raft set i = ?", [index])
            self.db.execute(f"insert into {table} values (?)", [value])

    def query(self, payload):
        tables = self.db.execute("select name from sqlite_master where name != 'raft'").fetchall()
        return {table: [value for value, in self.db.execute(f"select value from {table}")] for table, in tables}

    def applied_index(self):
        return self.db.execute("select i from raft").fetchone()[0]

    def save(self, directory, view):
        with contextlib.closing(sqlite3.connect(f"{directory}/db")) as copy:
            self.db.backup(copy)

    def load(self, directory):
        with contextlib.closing(sqlite3.connect(f"file:{directory}/db?immutable=1", uri=True)) as copy:
            copy.backup(self.db)


class Deployed(Members):
    change = ""

    def __init__(self, directory, names, kind):
        super().__init__(directory, names, kind=kind, segment_size="16KiB", cache_size="4KiB")
        self.written = []

    def machine(self, name):
        return self.kind(self.folder / f"{name}.db", self.change)

    async def write(self, *values):
        for value in values:
            with contextlib.suppress(KeyError):
                await (await self.leader()).propose(f"accounts {value}".encode())
                self.written.append(value)

    async def kill(self, name):
        """It takes no snapshot, and records nothing more."""
        replica = self.replicas[name]
        replica._comparison._is_open = replica._has_snapshots = False
        await self.stop(name)

    def lose_state(self, name):
        (self.folder / f"{name}.db").unlink(missing_ok=True)

    async def restart(self, name, end=Members.stop, lose=lambda name: None):
        await end(self, name)
        lose(name)
        await (await self.start(name)).ready(60)
        await until(lambda: all(len(one.status().config.voters) == len(self.names) for one in self.replicas.values()))

    async def roll(self, names, **options):
        for name in names:
            await self.restart(name, **options)
            await self.write(f"after-{name}")

    async def check(self):
        if "new table" in self.change:
            await asyncio.sleep(A_WHILE_S)      # The leader learns the versions.
            with contextlib.suppress(Timeout):      # A leader that lacks the table replaces its state.
                await (await self.leader()).propose(b"invoices first", None)
        await self.write("last")
        expected = {"accounts": self.written, **({"invoices": ["first"]} if "new table" in self.change else {})}
        for replica in self.replicas.values():
            assert await replica.query(timeout=60) == expected and replica.failure is None


# -- the ways of rejoining, each of which deploys the change ----------------------------------------------------------
async def history(group, change):
    await group.write("early")
    await asyncio.gather(*[replica.snapshot() for replica in group.replicas.values()])
    await group.write("dubious", "unforeseen", "unforeseen", "late")
    group.change = change


async def closed_in_turn(group, change):
    await history(group, change)
    await group.roll("abc")


async def killed_in_turn(group, change):
    await history(group, change)
    await group.roll("abc", end=Deployed.kill)


async def down_meanwhile(group, change):
    await group.write("first")
    await group.replicas["c"].ready()
    await group.stop("c")
    await history(group, change)
    await (await group.start("c")).ready(60)
    await group.roll("ab")


async def behind_the_log(group, change):
    await group.write("first")
    await group.replicas["c"].ready()
    await group.stop("c")
    for _ in range(4):
        await group.write(*(f"{number}{'x' * 3000}{number**40:x}" for number in range(1000, 1010)))
        await asyncio.gather(*[replica.snapshot() for replica in group.replicas.values()])
    await history(group, change)
    await (await group.start("c")).ready(60)
    await group.roll("ab")


async def without_state(group, change):
    await history(group, change)
    await group.roll("ab")
    await group.roll("c", lose=group.lose_state)


async def emptied_last(group, change):
    def empty(name):
        group.lose_state(name)
        shutil.rmtree(group.folder / name)

    await history(group, change)
    await group.roll("ab")
    await group.roll("c", lose=empty)


async def added(group, change):
    await closed_in_turn(group, change)
    peers = {**group.peers, "d": "127.0.0.1:7003"}
    await group.start("d", peers=peers, join=True)
    await (await group.leader()).change_config(add={"d": peers["d"]})
    await until(lambda: "d" in group.replicas["a"].status().config.voters)


async def unused(group, change):
    await asyncio.gather(*[replica.ready(60) for replica in group.replicas.values()])
    group.change = change
    for name in "abc":
        await group.restart(name)


@pytest.mark.parametrize("rejoin", [closed_in_turn, killed_in_turn, down_meanwhile, behind_the_log, without_state,
                                    emptied_last, added, unused], ids=lambda function: function.__name__)
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("kind", [InMemory, OnDisk])
@in_loop
async def test_a_deploy_stops_no_member(tmp_path, kind, change, rejoin):
    async with Deployed(tmp_path, "abc", kind) as group:
        await rejoin(group, change)
        await group.check()


@pytest.mark.parametrize("end", [Members.stop, Deployed.kill], ids=["closed", "killed"])
@pytest.mark.parametrize("names", ["a", "abc"])
@pytest.mark.parametrize("kind", [InMemory, OnDisk])
@in_loop
async def test_all_members_restart_at_once_with_a_fixed_error(tmp_path, kind, names, end):
    async with Deployed(tmp_path, names, kind) as group:
        await history(group, "fixed error")
        if end is Deployed.kill:
            await asyncio.sleep(A_WHILE_S)
        else:
            await asyncio.gather(*[replica.ready() for replica in group.replicas.values()])
        await asyncio.gather(*[end(group, name) for name in names])
        await asyncio.gather(*map(group.start, names))
        await group.check()


@pytest.mark.parametrize("accepts", [False, True])
@pytest.mark.parametrize("names", ["a", "abc"])
@in_loop
async def test_members_that_all_replay_differently_stop_and_either_advice_helps(tmp_path, names, accepts):
    async def restart_all(change):
        await asyncio.gather(*map(group.stop, names))
        group.change = change
        return await asyncio.gather(*map(group.start, names))

    async with Deployed(tmp_path, names, InMemory) as group:
        await group.write("dubious")
        await asyncio.gather(*[replica.query() for replica in group.replicas.values()], asyncio.sleep(A_WHILE_S))
        stopped = await restart_all("stricter check")
        await until(lambda: all(isinstance(replica.failure, StateDiverged) for replica in stopped))
        if accepts:
            await asyncio.gather(*[replica.close() for replica in stopped])
            for replica in stopped:
                subprocess.run(shlex.split(str(replica.failure).split("`")[1]), check=True)
            group.written.clear()
        else:
            for replica in await restart_all(""):
                await replica.ready()
                await replica.snapshot()
        await restart_all("stricter check")
        await group.check()


@in_loop
async def test_a_member_whose_peers_are_gone_stops_waiting_for_their_snapshot(tmp_path):
    async with Deployed(tmp_path, "abc", InMemory) as group:
        await group.write("dubious")
        await group.replicas["c"].ready()
        await asyncio.gather(*map(group.stop, "abc"))
        group.change = "stricter check"
        alone = await group.start("c")
        await until(lambda: alone.state == "copying")
        await group.stopped(alone)
        await group.stop("c")
        await group.start("c")
        group.change = ""
        await asyncio.gather(*map(group.start, "ab"))
        await group.check()


@pytest.mark.parametrize("kind", [InMemory, OnDisk])
@in_loop
async def test_a_member_gets_its_snapshot_although_an_error_awaits_its_vote(tmp_path, kind):
    async with Deployed(tmp_path, "abc", kind) as group:
        await group.replicas["c"].ready()
        await group.stop("c")
        await group.write("dubious")
        leader, group.change = await group.leader(), "stricter check"
        await group.stop(next(name for name in "ab" if name != leader.name))
        rejected = leader.submit(b"accounts unforeseen", None)
        await group.start("c")
        with pytest.raises(KeyError):
            await rejected
        await group.check()


@in_loop
async def test_an_unused_group_without_snapshots_accepts_a_new_table(tmp_path):
    class Unsaved(OnDisk):
        save, load = DiskStateMachine.save, DiskStateMachine.load

    async with Deployed(tmp_path, "abc", Unsaved) as group:
        await unused(group, "new table")
        await group.check()


# -- a database that predates the log ----------------------------------------------------------------------------------
def database(kind, path, *, is_empty=False):
    machine = kind(path)
    if issubclass(kind, OnSqlite) and not is_empty:
        machine.db.execute("insert into ops values (null, 0, ?)", [b"from before"])
    elif not is_empty:
        machine.tablet.insert_many([(0, 0, None), (1, 0, b"from before")])
        machine.count += 1
    return machine


@pytest.mark.parametrize("is_real_first", [True, False], ids=["lost later", "not mounted at first"])
@pytest.mark.parametrize("payloads", [[], [b"x"]], ids=["unused", "used"])
@pytest.mark.parametrize(("kind", "names", "key"), [(OnSqlite, "a", None), (OnSqlite, "abc", b"k" * 32),
                                                    (OnTablet, "a", None)])
@in_loop
async def test_an_empty_state_never_replaces_the_database(tmp_path, kind, names, key, payloads, is_real_first):
    group = Members(tmp_path, names, key=key)
    for run, is_empty in enumerate([not is_real_first, is_real_first, True]):
        machines = [database(kind, tmp_path / f"{name}{run}", is_empty=is_empty) for name in names]
        replicas = await asyncio.gather(*[group.start(name, sm=sm) for name, sm in zip(names, machines, strict=True)])
        await (await group.leader()).propose_many([] if run else payloads)
        await asyncio.gather(*[replica.ready(60) for replica in replicas], asyncio.sleep(A_WHILE_S))
        await group.__aexit__()
        for machine in machines:
            assert machine.payloads() == [b"from before"] * (run > 0 or is_real_first) + payloads
            machine.close()


@in_loop
async def test_a_database_that_has_shrunk_before_the_first_operation_is_set_aside(tmp_path):
    group = Members(tmp_path, "a")
    for payload in b"from before, and long", b"short":
        (machine := OnSqlite(tmp_path / payload.decode())).db.execute("insert into ops values (1, 0, ?)", [payload])
        await (replica := await group.start("a", sm=machine)).ready()
        await group.stop("a")
    (copy,) = tmp_path.glob(f"a/set-aside/{replica.tablet_id}/**/db")
    assert machine.payloads() == [b"from before, and long"] and OnSqlite(copy).payloads() == [b"short"]


async def mount_late(group, names):
    """These members began on empty volumes, and are started once on their real databases."""
    await asyncio.gather(*[replica.ready() for replica in group.replicas.values()])
    for name in names:
        await group.stop(name)
        await (await group.start(name, sm=database(OddOnDisk, group.folder / f"real {name}"))).ready()


@pytest.mark.parametrize("was_started", [False, True], ids=["at its first start", "at a later start"])
@in_loop
async def test_no_snapshot_replaces_a_database_that_the_peers_lack(tmp_path, was_started):
    async with Members(tmp_path, kind=OddOnDisk) as group:
        await mount_late(group, "a" * was_started)
        await group.stop("a")
        with pytest.raises(KeyError):
            await (await group.leader()).propose(b"!no")
        database(OnSqlite, group.folder / "real a", is_empty=was_started).close()
        (real := OddOnDisk(group.folder / "real a")).accepts.add(b"!no")
        await group.stopped(await group.start("a", sm=real))
        assert real.payloads()[0] == b"from before"


@in_loop
async def test_a_peer_that_has_the_database_too_sends_its_snapshot(tmp_path):
    async with Members(tmp_path, kind=OddOnDisk) as group:
        await mount_late(group, "abc")
        await group.stop("a")
        with pytest.raises(KeyError):
            await (await group.leader()).propose(b"!no")
        (real := OddOnDisk(group.folder / "real a")).accepts.add(b"!no")
        replica = await group.start("a", sm=real)
        await until(lambda: replica.status().snapshot_index > 1, "the snapshot to arrive")
        await replica.ready()
        assert real.payloads() == [b"from before"]


@in_loop
async def test_a_database_that_the_peers_lack_is_set_aside_before_a_leaders_snapshot(tmp_path):
    async with Members(tmp_path, kind=OddOnDisk, segment_size="64KiB") as group:
        await mount_late(group, "a")
        await group.stop("a")
        for _ in range(4):
            await (await group.leader()).propose_many([random.Random(1).randbytes(70_000)] * 4)
            await asyncio.gather(*[group.replicas[name].snapshot() for name in "bc"])
        for name in "bc":       # Their log caches still have the operations.
            await group.stop(name)
            await group.start(name)
        await (replica := await group.start("a", sm=(real := OddOnDisk(group.folder / "real a")))).ready(60)
        (copy,) = tmp_path.glob(f"a/set-aside/{replica.tablet_id}/**/db")
        assert len(real.payloads()) == 16 and OnSqlite(copy).payloads() == [b"from before"]


@in_loop
async def test_a_member_that_cannot_store_a_fresh_snapshot_stops_waiting_for_one(tmp_path):
    class WithoutRoomForSnapshots(Disk):
        def rename(self, source, target):
            if os.path.basename(os.path.dirname(target)) == "snapshots":
                raise NoSpace("No space left on device", path=target)
            super().rename(source, target)

    async with Members(tmp_path, kind=OddOnDisk) as group:
        await mount_late(group, "")
        await group.stop("a")
        with pytest.raises(KeyError):
            await (await group.leader()).propose(b"!no")
        (machine := group.machine("a")).accepts.add(b"!no")
        await group.stopped(await group.start("a", sm=machine, disk=WithoutRoomForSnapshots()))


@in_loop
async def test_closing_finishes_the_first_snapshot(tmp_path):
    class Slow(OnSqlite):
        async def save(self, directory, view):
            await asyncio.sleep(A_WHILE_S)
            super().save(directory, view)

    async with Members(tmp_path, "a", kind=Slow) as group:
        await (leader := await group.leader()).propose(b"x")
    assert leader.status().snapshot_index == 1
