"""The trail that a replica leaves: what it has when it was killed, how large it gets, and how the command shows it."""
import asyncio
import contextlib
import errno
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.replicas.replica_group import Group, Register
from support.replicas.replica_process import ReplicaProcess, free_addresses
from support.waiting import until

from consensus import MemoryNetwork, RaftReplica
from consensus.raft.effects import Role, RoleChanged
from consensus.replica import trail as module
from consensus.replica.trail import TrailFile, read_trail
from kudu_storage.cli.raft.trail import find_trails
from kudu_storage.errors import DiskError, InvalidArgument, NotFound

pytestmark = pytest.mark.simulated


def texts(path: Path | str) -> list[str]:
    return [text for _, text in read_trail(str(path))]


def command(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "kudu_storage", "raft", "trail", *map(str, arguments)],
                          capture_output=True, text=True, check=False)


@pytest.mark.real_time
def test_the_trail_of_a_killed_member_shows_its_last_state(tmp_path: Path) -> None:
    async def main() -> None:
        process = ReplicaProcess(tmp_path, "a", free_addresses("a"))
        await process.start()
        while not (await process.do("status"))["leader"]:
            await asyncio.sleep(0.01)
        await process.do("propose", value="x")
        (path,) = find_trails(str(tmp_path / "a"))
        await until(lambda: texts(path)[-1:] == ["won the election and became leader of term 1"],
                    "the trail, which nothing waits for, is written")
        process.signal(signal.SIGKILL)
        await process.kill()
    asyncio.run(main())
    done = command(tmp_path / "a")
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    assert "a started in process" in lines[0] and "active Raft config: a at 127.0.0.1" in lines[1]
    assert any("votes for itself in term 1" in line for line in lines) and "leader of term 1" in lines[-1]
    assert command(tmp_path / "a", "--last", 1).stdout.splitlines() == lines[-1:]
    with pytest.raises(NotFound):
        find_trails(str(tmp_path / "a" / "wals"))
    assert command(tmp_path / "nowhere").returncode == 2


def test_the_command_merges_the_trails_of_all_members_by_time(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path) as group:
            leader = await group.leader()
            to = next(name for name in "abc" if name != leader.name)
            await leader.change_config(add={"d": "127.0.0.1:1"}, learner=True)
            await leader.transfer_leadership(to)
    asyncio.run(main())
    lines = command(tmp_path).stdout.splitlines()
    assert lines == sorted(lines, key=lambda line: line.split(" ")[0])
    assert {line.split(" ")[1] for line in lines} == {"a:", "b:", "c:"}
    assert sum("learners: d at 127.0.0.1:1 (operation " in line for line in lines) == 3
    assert sum(line.endswith(": closed") for line in lines) == 3


def test_votes_do_not_wait_for_trails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As many replicas as the loop's executor has threads, on a disk that writes no trail."""
    go_on = threading.Event()
    monkeypatch.setattr(TrailFile, "_write", lambda self, text: go_on.wait())

    async def main() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2))
        try:
            async with asyncio.timeout(30), Group(tmp_path) as group:
                assert await (await group.leader()).propose(b"x") == 1
                go_on.set()
        finally:
            go_on.set()
    asyncio.run(main())


def test_why_a_replica_stopped_or_did_not_start_is_in_its_trail(tmp_path: Path) -> None:
    class Broken(Register):
        def restore(self, data: bytes) -> None:
            raise ValueError("no such state")

    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader = await group.leader()
            leader._fail(DiskError("gone", path="/x"))
            assert leader.state == "failed"
        replica = RaftReplica(tmp_path / "a", me="b", peers={"b": ""}, sm=Broken(),
                              transport=MemoryNetwork().transport("b"))
        with pytest.raises(InvalidArgument):
            await replica.start()
        await replica._trail.written()
    asyncio.run(main())
    (path,) = find_trails(str(tmp_path / "a"))
    assert any("stopped after a failure: DiskError: /x: gone" in text for text in texts(path))
    assert "b failed to start" in texts(path)[-1]


def test_a_trail_stays_small_and_keeps_the_newest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FILE_BYTES_MAX", 2000)
    path = tmp_path / "trail" / "x"

    async def main() -> None:
        trail = TrailFile(str(path), "a")
        for number in range(300):
            trail.note(f"number {number}\nof\tsome")
            if number % 3 == 0:
                await trail.written()
        await trail.written()
    asyncio.run(main())
    found = texts(path)
    assert found == [f"number {n} of some" for n in range(300 - len(found), 300)] and len(found) > 30
    assert sum(file.stat().st_size for file in path.parent.iterdir()) < 4500
    with open(path, "ab") as file:
        file.write(b"2026-01-01T00:00:00.000Z\tcut o")
    assert texts(path) == found


def test_repeated_attempts_are_counted_in_the_trail(tmp_path: Path) -> None:
    async def main() -> None:
        trail = TrailFile(str(tmp_path / "x"), "a")
        for _ in range(10):
            trail.role(RoleChanged(Role.PRE_CANDIDATE, 5, None))
            trail.role(RoleChanged(Role.FOLLOWER, 5, None))
        trail.role(RoleChanged(Role.FOLLOWER, 6, "b"))
        await trail.written()
    asyncio.run(main())
    assert texts(tmp_path / "x") == ["starting a pre-election for term 6",
                                     "follower in term 5, no leader is known",
                                     "follower in term 6, the leader is b (18 repeated role changes omitted)"]


def test_an_unwritable_trail_is_logged_once_and_stops_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
                                                              caplog: pytest.LogCaptureFixture) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(TrailFile, "_write", full)

    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader = await group.leader()
            assert await leader.propose(b"x") == 1
    asyncio.run(main())
    assert sum("diagnostic Raft event log" in record.getMessage() for record in caplog.records) == 1


@pytest.mark.parametrize("step", ["_open", "_restore"])
def test_a_start_that_outlives_its_loop_ends_without_using_an_executor(tmp_path: Path, monkeypatch, step) -> None:
    """The garbage collector may end it within another call of submit(), whose lock is not reentrant."""
    async def stop_here(*arguments) -> None:
        await restore(*arguments)
        loop.stop()
        await loop.create_future()

    async def collect() -> None:
        with monkeypatch.context() as patch, contextlib.suppress(RuntimeError):
            patch.setattr(ThreadPoolExecutor, "submit", lambda *_: pytest.fail("it has used an executor"))
            starting.close()

    loop, restore = asyncio.new_event_loop(), RaftReplica._restore
    monkeypatch.setattr(RaftReplica, "_restore", stop_here)
    starting = RaftReplica(tmp_path, me="a", peers={"a": ""}, sm=Register(),
                           transport=MemoryNetwork().transport("a")).start()
    task = loop.create_task(starting)
    task._log_destroy_pending = False
    if step == "_open":
        loop.call_soon(loop.stop)
    loop.run_forever()
    loop.close()
    asyncio.run(collect())
