"""Replicas that end at awkward moments: while they start, while an operation is half applied, twice, or half-way."""
import asyncio
import contextlib
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.replicas.replica_group import Group, Register
from support.waiting import until

from consensus import StateMachine
from consensus.member._native import Applicable
from consensus.replica.snapshot_manager import SnapshotManager
from consensus.replica.snapshots import StateSnapshot, read_snapshot
from consensus.replica.state_machine import MachineApplier
from kudu_storage import Log
from kudu_storage._native.base import Disk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import ReplicaClosed

pytestmark = pytest.mark.simulated


class TwoSteps(StateMachine):
    """Each operation is half applied until `gate` is open."""

    def __init__(self) -> None:
        self.begun = self.done = 0
        self.gate = asyncio.Event()

    async def apply(self, op: Any) -> int:
        self.begun += 1
        await self.gate.wait()
        self.done += 1
        return self.done

    def snapshot(self) -> bytes:
        return b"%d %d" % (self.begun, self.done)

    def restore(self, data: bytes) -> None:
        self.begun, self.done = map(int, data.split())


def test_no_snapshot_contains_a_partly_applied_operation(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "a", sm=TwoSteps()) as group:
            replica = await group.leader()
            machine: Any = replica.machine
            machine.gate.set()
            await replica.propose(b"whole")
            machine.gate.clear()
            replica.submit(b"half").add_done_callback(lambda done: done.exception())
            await until(lambda: machine.begun == 2)
            taken = asyncio.ensure_future(replica.snapshot())
            await asyncio.sleep(0)
            await group.stop("a")
            with pytest.raises(ReplicaClosed):
                await taken
            again = TwoSteps()
            again.gate.set()
            await group.start("a", sm=again)
            await until(lambda: again.done == 2)
            assert again.begun == 2

    asyncio.run(main())


def test_what_apply_awaits_may_be_cancelled(tmp_path: Path) -> None:
    class Cancelled(Register):
        async def apply(self, op: Any) -> int:          # type: ignore[override]
            if op.payload == b"boom":
                late = asyncio.ensure_future(asyncio.sleep(60))
                late.cancel()
                await late
            return super().apply(op)

    async def main() -> None:
        async with Group(tmp_path, "a", sm=Cancelled()) as group:
            leader = await group.leader()
            with pytest.raises(RuntimeError, match="cancelled"):
                await leader.propose_many([b"1", b"boom", b"2"])
            assert await leader.propose(b"3") == 3 and group.values("a") == ["1", "2", "3"]

    asyncio.run(main())


def test_an_applier_closed_before_its_first_step_raises_nothing() -> None:
    class OneOperation:
        def applicable(self, first: int, last: int) -> Any:
            return Applicable([SimpleNamespace(payload=b"")],
                              [(1, first, first, 0, 1, None)])  # type: ignore[list-item]

    class Never(StateMachine):
        async def apply(self, op: Any) -> None: ...

    async def main() -> None:
        loop = asyncio.get_running_loop()
        log: Any = OneOperation()
        applier = MachineApplier(Never(), log, loop, applied=0, commits_until=0, on_applied=lambda *_: None,
                          on_failed=lambda _: None)
        applier.commit(5)
        loop.call_soon(applier.close)       # in the turn that makes the task, behind it
        await asyncio.sleep(0)
        await asyncio.wait_for(applier.quiet(), 10)

    asyncio.run(main())


def test_an_older_snapshot_does_not_replace_the_one_from_the_leader(tmp_path: Path) -> None:
    """The leader's was installed beside the log of before: what that had and nobody committed was applied."""
    async def main() -> None:
        async def capture() -> StateSnapshot:
            return StateSnapshot(OpId(1, 50), b"", b"own")

        path = str(tmp_path / "snapshot")
        holder = SnapshotManager(path, 1 << 30, Disk(), capture)
        with Log.open(tmp_path / "log", create=True) as log:
            holder.use(log, asyncio.get_running_loop(), None, 1)
            installed = asyncio.ensure_future(holder.write(StateSnapshot(OpId(2, 100), b"", b"the leader's")))
            await asyncio.sleep(0)
            assert await holder.take() == OpId(1, 50)
            await installed
            found = read_snapshot(path)
            assert found is not None and (found.last, found.data) == (OpId(2, 100), b"the leader's")
            holder.release_anchor()

    asyncio.run(main())


@pytest.mark.parametrize("turns", [0, 1, 2, 5, 20, 100])
def test_closing_during_the_start_releases_the_directory_and_the_port(turns: int, tmp_path: Path) -> None:
    async def main() -> None:
        group = Group(tmp_path, "a", wire=True)
        replica = group.make("a")
        starting = asyncio.ensure_future(replica.start())
        for _ in range(turns):
            await asyncio.sleep(0)
        await replica.close()
        outcome = (await asyncio.gather(starting, return_exceptions=True))[0]
        assert outcome is None or isinstance(outcome, ReplicaClosed)
        assert replica.state == "closed"
        await group.start("a")              # neither its directory nor its port is taken
        assert await (await group.leader()).propose(b"x") == 1
        await group.stop("a")

    asyncio.run(main())


@pytest.mark.parametrize("turns", [1, 2, 3, 5, 8])
def test_a_cancelled_close_can_be_repeated(turns: int, tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "a", wire=True) as group:
            replica = await group.leader()
            closing = asyncio.ensure_future(replica.close())
            for _ in range(turns):
                await asyncio.sleep(0)
            closing.cancel()
            await asyncio.gather(replica.close(), replica.close())
            await group.start("a")
            assert await (await group.leader()).propose(b"x") == 1

    asyncio.run(main())


def event_descriptors() -> int:
    found = 0
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            found += "eventfd" in os.readlink(f"/proc/self/fd/{name}")
    return found


def test_a_start_that_fails_leaves_nothing_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(**_: Any) -> None:
        raise ValueError("no")

    async def main() -> None:
        group = Group(tmp_path, "a")
        descriptors = []
        with monkeypatch.context() as patch:
            patch.setattr("consensus.replica.replica.CopySender", fail)
            for _ in range(3):
                with pytest.raises(ValueError, match="no"):
                    await group.start("a")
                descriptors.append(event_descriptors())
        assert len(set(descriptors)) == 1
        await group.start("a")
        await group.stop("a")

    asyncio.run(main())


def test_waiting_on_a_closed_member_raises_replica_closed(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            member: Any = (await group.leader())._member
            await group.stop("a")
            for call in (member.until_applied(10**9), member.read_barrier(None), member.ask(lambda token: token, None)):
                with pytest.raises(ReplicaClosed):
                    await call

    asyncio.run(main())
