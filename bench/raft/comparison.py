"""What the comparison of outcomes costs: the rate of a group with it, and of one whose members ask no peer.

    python bench raft.comparison [--rounds 21] [--seconds 0.5]

Three replicas share one event loop and talk over Kudu RPC, with durability "os" and an apply() that does nothing. So
all members' CPU time counts against the rate, and no disk hides it. The two groups take turns.
"""
import argparse
import asyncio
import contextlib
import tempfile
import time
from collections.abc import Awaitable, Callable
from typing import Any

from bench.raft.replicas.systems import free_ports
from bench.shared.rounds import Figures, print_rounds
from consensus import RaftReplica, StateMachine

Step = Callable[[RaftReplica, int], Awaitable[object]]


class Machine(StateMachine):
    def apply(self, op: Any) -> None:
        if not op.payload:
            raise ValueError

    def query(self, payload: bytes) -> None:
        return None


class Unwitnessed(RaftReplica):
    def _serve(self, transport: object) -> None:
        super()._serve(transport)
        self._comparison.ask = None


async def raising(leader: RaftReplica, number: int) -> None:
    with contextlib.suppress(ValueError):
        await leader.submit(b"x" if number % 100 else b"")


CASES: dict[str, tuple[int, Step]] = {
    "64 writes in flight": (64, lambda leader, _: leader.submit(b"x")),
    "one write at a time": (1, lambda leader, _: leader.submit(b"x")),
    "64 in flight, every hundredth raises": (64, raising),
    "64 in flight, every second is a query": (64, lambda leader, n: leader.query() if n % 2 else leader.submit(b"x")),
    "64 queries in flight": (64, lambda leader, _: leader.query())}


async def leader_of(stack: contextlib.AsyncExitStack, kind: type[RaftReplica]) -> RaftReplica:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    replicas = {name: await stack.enter_async_context(
        kind(f"{directory}/{name}", me=name, peers=peers, sm=Machine(), durability="os")) for name in peers}
    await replicas["a"].ready()
    return replicas[await replicas["a"].wait_for_leader()]


async def rate(leader: RaftReplica, in_flight: int, step: Step, seconds: float) -> float:
    async def call() -> None:
        nonlocal count
        while time.perf_counter() < began + seconds:
            count += 1
            await step(leader, count)

    count, began = 0, time.perf_counter()
    await asyncio.gather(*(call() for _ in range(in_flight)))
    return count / (time.perf_counter() - began)


async def measure(rounds: int, seconds: float) -> None:
    found: dict[str, list[Figures]] = {"compared": [], "not compared": []}
    for number in range(rounds):
        async with contextlib.AsyncExitStack() as stack:
            leaders = [("compared", await leader_of(stack, RaftReplica)),
                       ("not compared", await leader_of(stack, Unwitnessed))]
            for side in found:
                found[side].append({})
            for name, (in_flight, step) in CASES.items():
                for side, leader in leaders[::-1] if number % 2 else leaders:
                    found[side][-1][name] = await rate(leader, in_flight, step, seconds)
    print_rounds("calls per second", found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each turn")
    given = parser.parse_args()
    asyncio.run(measure(given.rounds, given.seconds))


if __name__ == "__main__":
    main()
