"""Calls of a replica from where they could never end, and those for threads."""
import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.replicas.replica_group import Group, Register
from support.waiting import until

from consensus import MemoryNetwork, RaftReplica, ReplicaClosed, Timeout, WithinStateMachine, WrongLoop
from consensus.replica import threadsafe
from kudu_storage._native.wal import Operation
from kudu_storage.errors import WrongType


def caught(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except Exception as error:
        return error


def test_a_call_from_another_event_loop_fails_with_the_method_to_use(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader = await group.leader()
            before = leader.status().last
            for call in (lambda: leader.propose(b"x"), lambda: leader.propose_many([b"x"]), leader.read_barrier,
                         lambda: leader.change_config(add={"b": "127.0.0.1:1"}), leader.step_down, leader.close,
                         leader.transfer_leadership, leader.snapshot, leader.wait_for_leader,
                         lambda: leader.propose_many([])):
                error = await asyncio.to_thread(lambda call=call: caught(lambda: asyncio.run(call())))
                assert isinstance(error, WrongLoop), call
                assert "threadsafe.propose" in str(error)
            assert isinstance(await asyncio.to_thread(lambda: caught(lambda: leader.submit(b"x"))), WrongLoop)
            assert leader.status().last == before
    asyncio.run(main())


def test_threads_can_use_the_blocking_methods(tmp_path: Path) -> None:
    def work(replica: RaftReplica) -> list[Any]:
        calls = replica.threadsafe
        return [calls.propose(b"one", timeout=20), calls.propose_many([b"two", b"three"], timeout=20),
                calls.read_barrier(20) > 0, calls.wait_for_leader(20), caught(lambda: calls.propose(b"!no", 20)),
                caught(lambda: calls.propose(5)),  # type: ignore[arg-type]
                caught(lambda: calls.propose(b"x", timeout=-1)), calls.transfer_leadership("a", 20).leader,
                calls.change_config(add={"b": "127.0.0.1:1"}, dry_run=True).quorum, calls.snapshot(20).index > 3]

    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader = await group.leader()
            found = await asyncio.to_thread(work, leader)
            assert found[:4] == [1, [2, 3], True, "a"] and found[7:] == ["a", 2, True]
            assert [type(error) for error in found[4:7]] == [ValueError, WrongType, Timeout]
            with pytest.raises(WrongLoop):
                leader.threadsafe.propose(b"x")
            await asyncio.to_thread(leader.threadsafe.close)
            assert isinstance(await asyncio.to_thread(lambda: caught(lambda: leader.threadsafe.propose(b"x"))),
                              ReplicaClosed)
    asyncio.run(main())


def test_a_thread_times_out_when_the_event_loop_hangs(tmp_path: Path) -> None:
    async def main() -> None:
        async with Group(tmp_path, "a") as group:
            leader = await group.leader()
            results: list[Any] = []
            thread = threading.Thread(
                target=lambda: results.append(caught(lambda: leader.threadsafe.propose(b"x", timeout=0.01))))
            thread.start()
            thread.join(30)         # the loop does nothing else meanwhile
            assert isinstance(results[0], Timeout) and results[0].maybe_applied
    asyncio.run(main())


def test_a_waiting_thread_fails_when_the_event_loop_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threadsafe, "POLL_S", 0.01)
    results: list[Any] = []

    async def main() -> None:
        network = MemoryNetwork()       # alone of two: nothing is committed
        replica = RaftReplica(tmp_path / "a", me="a", peers=dict.fromkeys("ab", ""), sm=Register(),
                              transport=network.transport("a"))
        await replica.start()
        threads.append(threading.Thread(
            target=lambda: results.append(caught(lambda: replica.threadsafe.wait_for_leader(timeout=None)))))
        threads[0].start()
        await until(lambda: replica._watchers)

    threads: list[threading.Thread] = []
    asyncio.run(main())
    threads[0].join(30)
    assert isinstance(results[0], Timeout)


def test_a_replica_belongs_to_the_asyncio_run_that_started_it(tmp_path: Path) -> None:
    def make() -> RaftReplica:
        return RaftReplica(tmp_path / "a", me="a", peers={"a": ""}, sm=Register(),
                           transport=MemoryNetwork().transport("a"))

    replica = make()
    for call in (lambda: replica.propose(b"x"), replica.wait_for_leader, lambda: replica.propose_many([])):
        with pytest.raises(ReplicaClosed, match="not started"):
            asyncio.run(call())  # type: ignore[arg-type]
    with pytest.raises(ReplicaClosed):
        replica.threadsafe.propose(b"x")
    asyncio.run(replica.start())
    with pytest.raises(WrongLoop, match="within a single asyncio"):
        asyncio.run(replica.propose(b"x"))
    asyncio.run(replica.close())

    async def again() -> None:
        async with make() as second:
            await second.wait_for_leader()
            assert await second.propose(b"x") == 1
    asyncio.run(again())


def test_a_state_machine_cannot_wait_for_its_own_replica(tmp_path: Path) -> None:
    class Asks(Register):
        replica: RaftReplica

        async def apply(self, op: Operation) -> int:  # type: ignore[override]
            if op.payload == b"ask":
                await self.replica.propose(b"from within")
            return Register.apply(self, op)

    async def main() -> None:
        machine = Asks()
        async with Group(tmp_path, "a", sm=machine) as group:
            machine.replica = leader = await group.leader()
            with pytest.raises(WithinStateMachine):
                await leader.propose(b"ask")
            assert await leader.propose(b"after") == 1
            assert machine.values == ["after"]
    asyncio.run(main())


def test_a_state_machine_may_submit_further_proposals(tmp_path: Path) -> None:
    class ReplicaTasks(Register):
        replica: RaftReplica

        def apply(self, op: Operation) -> int:
            if op.payload == b"order":
                self.replica.submit(b"invoice")
            return super().apply(op)

    async def main() -> None:
        machine = ReplicaTasks()
        async with Group(tmp_path, "a", sm=machine) as group:
            machine.replica = leader = await group.leader()
            assert await leader.propose(b"order") == 1
            await until(lambda: machine.values == ["order", "invoice"])
    asyncio.run(main())
