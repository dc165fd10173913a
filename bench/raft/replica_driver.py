"""CPU time of the event loop's thread per batch and replica, alternately with and without the fast path.

    python bench raft.replica_driver [--rounds 7] [--batches 300] [--sizes 1 64 1000] [--transport krpc|memory]

Three replicas in one loop, durability "os", one batch at a time, so that nothing is shared between batches. The time
includes the kernel's, and that of an apply() that does nothing. The transport in memory has no fast path.
"""
import argparse
import asyncio
import contextlib
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from bench.shared.rounds import print_rounds
from consensus import MemoryNetwork, NotLeader, RaftReplica, StateMachine
from consensus.replica.replica import TIMING


class Nothing(StateMachine):
    def apply(self, op: Any) -> None:
        return None


async def leader_of_group(stack: contextlib.AsyncExitStack, transport: str, with_fast_path: bool) -> RaftReplica:
    directory, network = Path(stack.enter_context(tempfile.TemporaryDirectory())), MemoryNetwork()
    peers = {name: f"127.0.0.1:{17300 + 3 * with_fast_path + i}" for i, name in enumerate("abc")}
    replicas = {name: await stack.enter_async_context(RaftReplica(
        directory / name, me=name, peers=peers, sm=Nothing(), durability="os",
        timing=replace(TIMING, express_lane=with_fast_path),
        transport=network.transport(name) if transport == "memory" else None)) for name in peers}
    while True:
        leader = replicas[await replicas["a"].wait_for_leader()]
        with contextlib.suppress(NotLeader):
            await leader.read_barrier()
            return leader
        await asyncio.sleep(0.01)


async def spent_us(leader: RaftReplica, batch: list[bytes], count: int) -> float:
    began = time.thread_time()
    for _ in range(count):
        await leader.propose_many(batch)
    return (time.thread_time() - began) / count / 3 * 1e6


async def measure(args: argparse.Namespace) -> None:
    async with contextlib.AsyncExitStack() as stack:
        leaders = [await leader_of_group(stack, args.transport, with_fast_path) for with_fast_path in (True, False)]
        for size in args.sizes:
            batch = [b"x" * args.bytes] * size
            _warming, *rounds = [[await spent_us(leader, batch, args.batches) for leader in leaders]
                                 for _ in range(args.rounds + 1)]
            print_rounds(f"{size:,} operations a batch", {
                side: [{"us a batch and replica": times[at]} for times in rounds]
                for at, side in enumerate(("fast path", "no fast path"))})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--batches", type=int, default=300)
    parser.add_argument("--bytes", type=int, default=100)
    parser.add_argument("--sizes", type=int, nargs="*", default=[1, 64, 1000])
    parser.add_argument("--transport", choices=["memory", "krpc"], default="krpc")
    asyncio.run(measure(parser.parse_args()))


if __name__ == "__main__":
    main()
