"""A DiskStateMachine gets each operation once across restarts, and its snapshots are directories."""
import asyncio
import json
import os
import shutil
import threading
from pathlib import Path

import pytest
from support.replicas.disk_machines import OnSqlite, OnTablet
from support.replicas.operated_group import Operated
from support.replicas.replica_group import Group, Register
from support.waiting import in_loop, until

from consensus import DiskStateMachine, RaftReplica, restore
from consensus.replica import copies, directory_transfer, snapshot_manager
from consensus.replica.manifest import Entry, Manifest, decode_manifest, encode_manifest
from consensus.transport.client_wire import REQUEST_HEADER, REQUEST_PREFIX, decode_response, result_of
from kudu_storage.errors import (
    BadFormat,
    CorruptionError,
    DiskError,
    InvalidArgument,
    ResultUnavailable,
    Unsupported,
    WrongType,
)

pytestmark = pytest.mark.simulated


class InFile(DiskStateMachine):
    """Its snapshots have a subdirectory, an empty file and two files with data."""

    def __init__(self, path):
        self.path, self.load_count = Path(path), 0

    def _state(self):
        return json.loads(self.path.read_text()) if self.path.exists() else [0, []]

    def apply(self, op):
        values = [*self._state()[1], op.payload.hex()]
        self.path.write_text(json.dumps([op.index, values]))
        return len(values)

    def applied_index(self):
        return self._state()[0]

    def pin_view(self):
        return json.dumps(self._state())

    def save(self, directory, view):
        text = view or json.dumps(self._state())
        os.makedirs(f"{directory}/sub/empty")
        for name, part in ("head", text[:3]), ("nothing", ""), ("sub/tail", text[3:]):
            Path(directory, name).write_text(part)

    def load(self, directory):
        self.load_count += 1
        assert os.path.isdir(f"{directory}/sub/empty")
        self.path.write_text("".join(Path(directory, name).read_text() for name in ("head", "nothing", "sub/tail")))

    def payloads(self):
        return [bytes.fromhex(value) for value in self._state()[1]]

    def close(self):
        pass


class OnDisk(Group):
    def __init__(self, directory, names="abc", machine=InFile, **options):
        super().__init__(directory, names, segment_size="16KiB", cache_size="1KiB", **options)
        self.machine = machine

    def state_of(self, name):
        return self.folder / f"{name}.state"

    def make(self, name, machine=None, **options):
        return super().make(name, **{"sm": (machine or self.machine)(self.state_of(name)), **options})

    async def stop(self, name):
        machine = self.replicas[name].machine
        await super().stop(name)
        getattr(machine, "close", list)()

    async def restart(self, name="a", **options):
        await self.stop(name)
        replica = await self.start(name, **options)
        await replica.ready()
        return replica

    def directories(self, name):
        return sorted(path for path in (self.folder / name / "snapshots").iterdir() if path.is_dir())

    async def leave_behind(self):
        """Stop a follower, and collect the log that it needs."""
        leader = await self.leader()
        await leader.propose(b"first")
        await self.level()
        name = next(name for name in self.names if name != leader.name)
        await self.stop(name)
        await advance(leader)
        return leader, name


async def advance(leader):
    """Take snapshots until log GC has removed all that the log has now."""
    last = leader.status().last.index
    while leader.status().first_index <= last + 2:
        await leader.propose(os.urandom(6000))
        await leader.snapshot()


async def request(replica, sequence):
    outcome = asyncio.get_running_loop().create_future()
    replica._submit_requests(outcome, [REQUEST_HEADER.pack(REQUEST_PREFIX, bytes(16), sequence, 0, 0) + b"x"], 10.0)
    return result_of(decode_response((await outcome)[0])[1])


@pytest.mark.parametrize(("machine", "wire"), [(OnSqlite, True), (OnTablet, True), (InFile, False)])
@in_loop
async def test_a_follower_loads_a_snapshot_only_if_it_needs_one(tmp_path, machine, wire):
    async with OnDisk(tmp_path, machine=machine, wire=wire) as group:
        leader, name = await group.leave_behind()
        follower = await group.start(name)
        count = await leader.propose(b"last")
        await group.level()
        assert follower.machine.load_count == 1 and follower.machine.payloads() == leader.machine.payloads()
        follower = await group.restart(name)
        assert follower.machine.load_count == 0 and len(follower.machine.payloads()) == count
        assert [len(group.directories(member)) for member in (name, leader.name)] == [1, 1]


@pytest.mark.parametrize(("kept_count", "load_count"), [(0, 1), (1, 1), (2, 0), (3, 0), (4, 0)])
@in_loop
async def test_requests_are_applied_once_wherever_a_crash_leaves_the_state(tmp_path, kept_count, load_count):
    async with OnDisk(tmp_path, "a") as group:
        replica, states = await group.leader(), ["[0, []]"]
        for sequence in range(4):
            await request(replica, sequence)
            states.append(group.state_of("a").read_text())
            if sequence == 1:
                await replica.snapshot()
        group.state_of("a").write_text(states[kept_count])
        replica = await group.restart()
        assert replica.machine.load_count == load_count
        for _ in range(2):      # The next snapshot has the table too.
            for sequence in range(4):
                if 2 <= sequence < kept_count:
                    with pytest.raises(ResultUnavailable, match="was applied"):
                        await request(replica, sequence)
                else:
                    assert await request(replica, sequence) == sequence + 1
            await replica.snapshot()
            replica = await group.restart()
        assert await request(replica, 4) == 5


@in_loop
async def test_a_state_machine_can_tell_a_retry_its_earlier_result(tmp_path):
    class Remembering(OnSqlite):
        def earlier_result(self, op):
            return self.db.execute("select number from ops where op_index = ?", (op.index,)).fetchone()[0]

    async with OnDisk(tmp_path, "a", Remembering) as group:
        assert await request(await group.leader(), 0) == 1
        replica = await group.restart()
        assert await request(replica, 0) == 1 and await request(replica, 1) == 2


@in_loop
async def test_a_state_that_is_ahead_of_the_log_is_refused_and_kept(tmp_path):
    async with OnDisk(tmp_path) as group:
        leader = await group.leader()
        await leader.propose(b"x")
        await group.level()
        name = next(name for name in group.names if name != leader.name)
        await group.stop(name)
        shutil.rmtree(tmp_path / name)
        with pytest.raises(InvalidArgument, match=r"has applied operation 2, but .* log ends at operation 0"):
            await group.start(name)
        assert group.replicas[name].machine.payloads() == [b"x"]
        group.state_of(name).unlink()
        assert (await group.restart(name)).machine.payloads() == [b"x"]


@pytest.mark.parametrize("has_view", [True, False])
@in_loop
async def test_operations_are_applied_during_a_save_only_with_a_view(tmp_path, has_view):
    began, may_end = threading.Event(), threading.Event()

    class Slow(InFile):
        def pin_view(self):
            return super().pin_view() if has_view else None

        def save(self, directory, view):
            if group.replicas["a"].status().snapshot_index:
                began.set()
                may_end.wait()
            super().save(directory, view)

    async with OnDisk(tmp_path, "a", Slow) as group:
        replica = await group.leader()
        await until(lambda: replica.status().snapshot_index)
        await replica.propose(b"before")
        saving = asyncio.create_task(replica.snapshot())
        await until(began.is_set)
        during = replica.submit(b"during")
        await until(lambda: replica.status().commit_index == 3)
        assert replica.status().applied_index == 2 + has_view
        may_end.set()
        assert (await saving).index == 2 and await during == 2
        group.state_of("a").unlink()
        assert (await group.restart()).machine.payloads() == [b"before", b"during"]


@in_loop
async def test_closing_waits_for_an_apply_that_runs_in_a_thread(tmp_path):
    may_end = threading.Event()

    class Slow(InFile):
        def apply(self, op):
            return asyncio.to_thread(lambda: may_end.wait() and InFile.apply(self, op))

    async with OnDisk(tmp_path, "a", Slow) as group:
        replica = await group.leader()
        replica.submit_many([b"one", b"two"]).cancel()
        await until(lambda: replica.status().commit_index == 3)
        closing = asyncio.create_task(replica.close())
        assert not (await asyncio.wait([closing], timeout=0.5))[0]
        may_end.set()
        await closing
        assert replica.machine.payloads() == [b"one"]
        assert (await group.restart()).machine.payloads() == [b"one", b"two"]


@in_loop
async def test_a_snapshot_has_what_was_applied_while_an_earlier_one_was_being_saved(tmp_path):
    is_saving, may_end = threading.Event(), threading.Event()

    class Slow(InFile):
        def save(self, directory, view):
            if group.replicas["a"].status().snapshot_index:
                is_saving.set()
                may_end.wait()
            super().save(directory, view)

    async with OnDisk(tmp_path, "a", machine=Slow) as group:
        await until(lambda: group.replicas["a"].status().snapshot_index)
        await (leader := await group.leader()).propose(b"x")
        earlier = asyncio.create_task(leader.snapshot())
        await until(is_saving.is_set)
        await leader.propose(b"y")
        asyncio.get_running_loop().call_soon(may_end.set)
        assert await leader.snapshot() == leader.status().last > await earlier


class Interrupted(InFile):
    def load(self, directory):
        super().load(directory)
        self.path.write_text(json.dumps([self.applied_index(), []]))
        raise OSError(28, "No space left on device")


@pytest.mark.parametrize("lost", ["file", "snapshots", "snapshots outcomes"])
@in_loop
async def test_a_partly_loaded_state_is_not_used_once_its_snapshot_is_lost(tmp_path, lost):
    async with OnDisk(tmp_path) as group:
        await (await group.leader()).propose(b"x")
        await group.level()
        await (replica := group.replicas["a"]).snapshot()
        await group.stop("a")
        group.state_of("a").unlink()
        with pytest.raises(OSError, match="No space"):
            await group.make("a", machine=Interrupted).start()
        if lost == "file":
            (tmp_path / "a" / "snapshots" / replica.tablet_id).unlink()
        else:
            for name in lost.split():
                shutil.rmtree(tmp_path / "a" / name)
        with pytest.raises(CorruptionError, match="only a part"):
            await group.start("a", repair=False)
        replica = await group.start("a")
        await replica.ready()
        assert replica.machine.payloads() == [b"x"]


@in_loop
async def test_an_interrupted_load_is_repeated_after_the_outcomes_are_deleted(tmp_path):
    async with OnDisk(tmp_path, "a") as group:
        await (leader := await group.leader()).propose(b"x")
        await leader.snapshot()
        await leader.propose(b"y")
        await group.stop("a")
        group.state_of("a").unlink()
        with pytest.raises(OSError, match="No space"):
            await group.make("a", machine=Interrupted).start()
        shutil.rmtree(tmp_path / "a" / "outcomes")
        await (replica := await group.start("a")).ready()
        assert replica.machine.payloads() == [b"x", b"y"]


@in_loop
async def test_a_partly_loaded_backup_founds_no_group_once_its_snapshot_is_lost(tmp_path):
    class Begun(InFile):
        def load(self, directory):
            raise OSError(28, "No space left on device")

    async with Operated(tmp_path / "former", "a", InFile) as former, former.client() as client:
        await client.apropose(b"x")
        await client.abackup(tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "a", me="a")
    group = OnDisk(tmp_path, "a")
    with pytest.raises(OSError, match="No space"):
        await group.make("a", machine=Begun).start()
    shutil.rmtree(tmp_path / "a" / "snapshots")
    with pytest.raises(CorruptionError, match="restore a backup"):
        await group.make("a").start()


@in_loop
async def test_an_interrupted_load_is_repeated_whatever_the_state_says(tmp_path):
    async with OnDisk(tmp_path) as group:
        leader, name = await group.leave_behind()
        follower = await group.start(name, machine=Interrupted)
        await until(lambda: follower.state == "failed")
        assert "No space" in follower.status().failure
        assert (await group.restart(name)).machine.payloads() == leader.machine.payloads()


def watch_parts(monkeypatch, before):
    """Await `before(offsets)` whenever a follower is about to store a part. Returns that list of offsets."""
    offsets, add = [], directory_transfer.IncomingDirectory.add

    async def watched(incoming, part):
        offsets.append(int.from_bytes(part[24:32], "little"))
        await before(offsets)
        await add(incoming, part)

    monkeypatch.setattr(directory_transfer, "PART_BYTES", 4000)
    monkeypatch.setattr(directory_transfer.IncomingDirectory, "add", watched)
    return offsets


@pytest.mark.parametrize("wire", [False, True])
@in_loop
async def test_a_transfer_resumes_and_outlasts_the_leaders_next_snapshots(tmp_path, monkeypatch, wire):
    async def disturb(offsets):
        if len(offsets) == 2:
            for _ in range(4):
                await leader.propose(os.urandom(12000))
                await leader.snapshot()
            await until(lambda: len(group.directories(leader.name)) == 2)       # A thread removes the others.
            raise InvalidArgument("the part is lost")

    offsets = watch_parts(monkeypatch, disturb)
    async with OnDisk(tmp_path, wire=wire) as group:
        leader, name = await group.leave_behind()
        follower = await group.start(name)
        await group.level()
        assert offsets[:4] == [0, 4000, 4000, 8000] and offsets.count(0) == follower.machine.load_count == 1
        assert follower.machine.payloads() == leader.machine.payloads()
        await until(lambda: len(group.directories(leader.name)) == 1)
        await advance(leader)


@in_loop
async def test_a_directory_is_received_once_although_its_snapshot_file_fails(tmp_path, monkeypatch):
    def write_and_fail(*arguments):
        monkeypatch.setattr(snapshot_manager, "write_snapshot", write)
        write(*arguments)
        raise DiskError("cannot sync the directory")

    offsets, write = watch_parts(monkeypatch, lambda _: asyncio.sleep(0)), snapshot_manager.write_snapshot
    async with OnDisk(tmp_path) as group:
        leader, name = await group.leave_behind()
        monkeypatch.setattr(snapshot_manager, "write_snapshot", write_and_fail)
        follower = await group.start(name)
        await group.level()
        assert offsets.count(0) == 1 and follower.machine.payloads() == leader.machine.payloads()


@in_loop
async def test_a_follower_that_stops_receiving_loses_its_pin(tmp_path, monkeypatch):
    async def fail(offsets):
        if len(offsets) > 1 and is_failing:
            raise InvalidArgument("the part is lost")

    offsets, is_failing = watch_parts(monkeypatch, fail), True
    monkeypatch.setattr(copies, "PIN_S", 0.1)
    async with OnDisk(tmp_path) as group:
        leader, name = await group.leave_behind()
        follower = await group.start(name)
        await until(lambda: len(offsets) > 2)
        await advance(leader)
        is_failing = False
        await group.level()
        assert follower.machine.payloads() == leader.machine.payloads() and len(group.directories(name)) == 1


@pytest.mark.parametrize("fault", ["changed", "truncated", "missing"])
@in_loop
async def test_a_corrupt_snapshot_is_never_loaded_and_a_leader_replaces_it(tmp_path, fault):
    def corrupt(name):
        path = group.directories(name)[0] / "head"
        path.unlink() if fault == "missing" else path.write_text("xyz" if fault == "changed" else "x")

    async with OnDisk(tmp_path) as group:
        leader, name = await group.leave_behind()
        await leader._snapshots.quiet()
        corrupt(leader.name)
        follower = await group.start(name)
        await group.level()
        assert follower.machine.payloads() == leader.machine.payloads()
        await group.stop(name)
        corrupt(name)
        group.state_of(name).unlink()
        with pytest.raises(CorruptionError, match="head: this file of the snapshot is"):
            await group.start(name, repair=False)


def lazily(self, *_):
    return (step for step in ())


@pytest.mark.parametrize(("methods", "error", "text"), [
    ({"save": lambda *_: None}, InvalidArgument, "wrote nothing"),
    ({"save": lambda _, directory, __: os.symlink("x", f"{directory}/link")}, InvalidArgument, "symbolic link"),
    ({"save": lambda *_: next(iter(()))}, RuntimeError, "StopIteration"),
    ({"save": lazily}, WrongType, r"save\(\) returned a generator"),
    ({"pin_view": lazily}, WrongType, r"pin_view\(\) returned a generator"),
    ({"applied_index": lambda self: 100 * InFile.applied_index(self)}, InvalidArgument, "only the operations up to 2")])
@in_loop
async def test_a_save_that_has_no_effect_fails_and_leaves_nothing(tmp_path, methods, error, text):
    async with OnDisk(tmp_path, "a", type("Wrong", (InFile,), methods)) as group:
        replica, first_count = await group.leader(), int("applied_index" in methods)    # Index 0 is right.
        await until(lambda: replica.status().snapshot_index == first_count)
        await replica.propose(b"x")
        with pytest.raises(error, match=text):
            await replica.snapshot()
        await until(lambda: len(group.directories("a")) == replica.status().snapshot_index == first_count)
        assert await replica.propose(b"y") == 2


@pytest.mark.parametrize(("methods", "error", "text"), [
    ({"load": lambda *_: None}, InvalidArgument, r"applied_index\(\) is 0, but it was 2"),
    ({"load": lazily}, WrongType, r"load\(\) returned a generator"),
    *[({"applied_index": lambda _, value=value: value}, WrongType, "whole number") for value in (None, (0,), -1)],
    ({name: getattr(DiskStateMachine, name) for name in ("pin_view", "save", "load")}, Unsupported, "a directory")])
@in_loop
async def test_a_replica_does_not_start_without_its_state(tmp_path, methods, error, text):
    async with OnDisk(tmp_path, "a") as group:
        await (await group.leader()).propose(b"x")
        await group.replicas["a"].snapshot()
        group.state_of("a").unlink()
        with pytest.raises(error, match=text):
            await group.restart(machine=type("Wrong", (InFile,), methods))
        with pytest.raises(Unsupported, match="is a directory"):
            await group.restart(sm=Register())
        assert (await group.restart()).machine.payloads() == [b"x"]


@in_loop
async def test_callbacks_may_return_coroutines(tmp_path):
    def awaited(method):
        async def run(*arguments):
            await asyncio.sleep(0)
            return method(*arguments)

        return lambda *arguments: run(*arguments)

    names = "apply", "applied_index", "pin_view", "save", "load"
    machine = type("Later", (InFile,), {name: awaited(getattr(InFile, name)) for name in names})
    async with OnDisk(tmp_path, "a", machine) as group:
        await (await group.leader()).propose(b"x")
        await group.replicas["a"].snapshot()
        group.state_of("a").unlink()
        assert (await group.restart()).machine.payloads() == [b"x"]


@in_loop
async def test_a_state_machine_moves_from_memory_to_disk_through_restore(tmp_path):
    class Moved(InFile):
        def restore(self, data):
            self.path.write_text(json.dumps([0, [value.encode().hex() for value in json.loads(data)]]))

    async with OnDisk(tmp_path, "a", lambda _: Register()) as group:
        replica = await group.leader()
        await replica.propose(b"one")
        await replica.snapshot()
        await replica.propose(b"two")
        with pytest.raises(Unsupported, match=r"has no restore\(\)"):
            await group.restart(machine=InFile)
        for _ in range(2):
            replica = await group.restart(machine=Moved)
            assert replica.machine.payloads() == [b"one", b"two"]
        await replica.snapshot()
        assert (await group.restart(machine=InFile)).machine.payloads() == [b"one", b"two"]


@pytest.mark.parametrize(("names", "text"), [("", "applied_index"), ("applied_index save", "both save"),
                                             ("applied_index pin_view", "both save"),
                                             ("applied_index snapshot", "never be called")])
def test_methods_that_would_have_no_effect_are_refused(tmp_path, names, text):
    machine = type("Partial", (DiskStateMachine,), dict.fromkeys(names.split(), lazily))()
    with pytest.raises(WrongType, match=text):
        RaftReplica(tmp_path, me="a", peers={"a": "127.0.0.1:1"}, sm=machine)


def test_a_manifest_names_only_files_within_its_directory():
    manifest = Manifest("0123456789abcdef", 7, (Entry("d/"), Entry("d/\udcff", 5, 9)))
    data = encode_manifest(manifest)
    assert decode_manifest(data) == manifest
    wrong = [manifest._replace(entries=(Entry(path),)) for path in ("", "/x", "../x", "d/../../x", "./", "a\0")]
    for bad in [*map(encode_manifest, [*wrong, manifest._replace(name="../../../../../x")]), data + b"x",
                *(data[:end] for end in range(len(data)))]:
        with pytest.raises(BadFormat):
            decode_manifest(bad)


@in_loop
async def test_a_follower_that_loses_its_disk_during_a_transfer_gets_the_same_snapshot_again(tmp_path, monkeypatch):
    async def fail(offsets):
        raise DiskError("the disk is failing")

    async with OnDisk(tmp_path, wire=True) as group:
        leader, name = await group.leave_behind()
        with monkeypatch.context() as patch:
            offsets = watch_parts(patch, fail)
            await group.start(name)
            await until(lambda: offsets)
            await group.stop(name)
        shutil.rmtree(tmp_path / name)
        group.state_of(name).unlink()
        follower = await group.start(name)
        await follower.ready(5)
        assert follower.machine.payloads() == leader.machine.payloads()


@in_loop
async def test_a_query_is_repeated_if_a_snapshot_replaces_the_state_meanwhile(tmp_path):
    begun = asyncio.Event()

    class Slow(InFile):
        async def query(self, payload):
            found = self.payloads()
            begun.set()
            await until(lambda: self.load_count)
            return found

    async with OnDisk(tmp_path, machine=Slow) as group:
        leader = await group.leader()
        follower = next(one for one in group.replicas.values() if one is not leader)
        query = asyncio.create_task(follower.query())
        await begun.wait()
        group.network.isolate(follower.name)
        await advance(leader)
        group.network.heal()
        assert await query == leader.machine.payloads()
