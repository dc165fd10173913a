"""A large state machine on SQLite or on a Tablet: snapshots, a transfer and a restart, while a client keeps writing.

    python bench raft.replicas.state_on_disk [--machines sqlite tablet] [--size 1GiB] [--dir DIRECTORY]

Three processes with the default timing hold the state, which is incompressible. One follower is down during the fill,
and then needs the leader's snapshot. Prints for each phase how long it took, the longest pause of a member's event loop
(by how much a timer of 5 ms was late), the client's longest write, the elections, and the peak resident size of the
largest member. It needs about eight times the state's size on the disk.
"""
import argparse
import asyncio
import contextlib
import json
import logging
import random
import re
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from support.replicas.disk_machines import OnSqliteInThread, OnTablet

import consensus
from bench import command_of
from bench.raft.replicas.systems import System, free_ports
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.tablet.scheduler import process_scheduler

MACHINES = {"sqlite": OnSqliteInThread, "tablet": OnTablet}
FILL_BYTES, WRITE_BYTES = 60_000, 1024
TABLET_MEMORY_BYTES = 128 << 20
TICK_S = 0.005


async def serve(kind: str, directory: str, name: str, peers: dict[str, str]) -> None:
    """Run a member, and respond to each line of the input with its figures since the line before."""
    pause_s = 0.0

    async def tick() -> None:
        nonlocal pause_s
        while True:
            began = time.perf_counter()
            await asyncio.sleep(TICK_S)
            pause_s = max(pause_s, time.perf_counter() - began - TICK_S)

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    process_scheduler().memory_budget_bytes = TABLET_MEMORY_BYTES
    machine = MACHINES[kind](f"{directory}.state")
    ticking = asyncio.create_task(tick())
    async with consensus.RaftReplica(directory, me=name, peers=peers, sm=machine, snapshot_every="1024GiB") as replica:
        print("ready", flush=True)
        while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if command != "status":
                await getattr(replica, command)()
            peak_kib = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]
            print(json.dumps({"pause_s": pause_s, "peak_mib": int(peak_kib) >> 10, "term": replica.status().term,
                              "leads": replica.is_leader, "loads": machine.load_count}), flush=True)
            if command == "status":
                pause_s = 0.0
                Path("/proc/self/clear_refs").write_text("5")       # This resets the peak.
    ticking.cancel()


class Group(System):
    name = "kudu-storage"

    def __init__(self, directory: Path, kind: str) -> None:
        super().__init__(directory, sync=True)
        self.kind = kind
        self.peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
        self.longest_write_s, self.write_count = 0.0, 0

    def command(self, number: int) -> list[str]:
        name = "abc"[number]
        return [*command_of("raft.replicas.state_on_disk"), "--member",
                json.dumps([self.kind, str(self.directory / name), name, self.peers])]

    async def ask(self, number: int, command: str = "status") -> Any:
        member = self.members[number]
        assert member.stdin is not None and member.stdout is not None
        print(command, file=member.stdin, flush=True)
        line = await asyncio.to_thread(member.stdout.readline)
        assert line, (self.directory / f"errors-{number}").read_text()[-2000:]
        return json.loads(line)

    async def statuses(self) -> dict[int, Any]:
        return {number: await self.ask(number) for number in range(3) if number not in self.gone}

    async def leader(self) -> int | None:
        return next((number for number, status in (await self.statuses()).items() if status["leads"]), None)

    async def write(self, client: consensus.ReplicaClient, size_bytes: int) -> None:
        began = time.perf_counter()
        await client.apropose(random.randbytes(size_bytes), timeout=None)
        self.longest_write_s = max(self.longest_write_s, time.perf_counter() - began)
        self.write_count += 1

    @contextlib.asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        term = max(status["term"] for status in (await self.statuses()).values())
        began, count, self.longest_write_s = time.perf_counter(), self.write_count, 0.0
        yield
        seconds, statuses = time.perf_counter() - began, (await self.statuses()).values()
        print(f"{self.kind:7} {name:22} {seconds:7.1f} {1e3 * max(status['pause_s'] for status in statuses):9.0f} "
              f"{self.write_count - count:7} {1e3 * self.longest_write_s:17.0f} "
              f"{max(status['term'] for status in statuses) - term:10} "
              f"{max(status['peak_mib'] for status in statuses):9}", flush=True)


async def measure(group: Group, client: consensus.ReplicaClient, size_bytes: int) -> None:
    async def fill() -> None:
        while group.write_count * FILL_BYTES < size_bytes:
            await group.write(client, FILL_BYTES)

    async def keep_writing() -> None:
        while not is_over:
            await group.write(client, WRITE_BYTES)
            await asyncio.sleep(0.005)

    await group.write(client, WRITE_BYTES)
    behind, is_over = (await group.wait_for_leader() + 1) % 3, False
    await group.ask(behind, "ready")
    group.send_signal(behind, signal.SIGKILL)
    async with group.phase("fill"):
        await asyncio.gather(*[fill() for _ in range(8)])
    writing = asyncio.create_task(keep_writing())
    for name in "snapshot", "snapshot and log GC":
        leader = await group.wait_for_leader()
        async with group.phase(name):
            await group.ask(leader, "snapshot")
    for name, load_count in ("transfer and load", 1), ("restart after SIGKILL", 0):
        async with group.phase(name):
            group.send_signal(behind, signal.SIGKILL)
            await group.restart(behind)
            assert (await group.ask(behind, "ready"))["loads"] == load_count, "another leader has served the follower"
    is_over = True
    await writing
    assert [await client.aquery(member=name) for name in group.peers] == [group.write_count] * 3


async def run(group: Group, size_bytes: int) -> None:
    try:
        await group.start()
        async with consensus.connect(group.peers) as client:
            await measure(group, client, size_bytes)
    finally:
        await group.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--machines", nargs="+", default=list(MACHINES), choices=list(MACHINES))
    parser.add_argument("--size", type=parse_bytes, default="1GiB", help="of the state; at least 64MiB")
    parser.add_argument("--dir", default=None, help="on the disk to be measured; default: the temporary directory")
    parser.add_argument("--member", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.member:
        asyncio.run(serve(*json.loads(args.member)))
        return
    if args.size < 64 << 20:
        parser.error("--size must be at least 64MiB, or the follower catches up from the leader's log cache")
    print("state   phase                  seconds  pause ms  writes  longest write ms  elections  peak MiB")
    for kind in args.machines:
        with tempfile.TemporaryDirectory(dir=args.dir) as directory:
            asyncio.run(run(Group(Path(directory), kind), args.size))


if __name__ == "__main__":
    main()
