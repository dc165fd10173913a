"""A tablet server with many tablets, ours beside a real one: creating them, idling, and starting again.

    python bench cluster.many_tablets [--tablets 1000] [--large 10] [--rows 500000] [--replicas 1] [--only ours|kudu]

The servers report to a real master. Tablets are created by direct calls, one after the other, so that each has a time
of its own. With --replicas 3 three servers of a kind hold all tablets; figures are of the first. The large tablets have
their rows in the log only when that server is killed; times of the start count from the start of its process.
"""
import argparse
import asyncio
import os
import re
import statistics
import tempfile
import time
from pathlib import Path

from support.servers.tablet_calls import Caller, code

from bench.shared.real_kudu import load, oracle, process_cpu_seconds, programs

BATCH_ROWS = 10_000
FLAGS = ("--flush_threshold_secs=100000", "--log_force_fsync_all=false",
         "--log_preallocate_segments=false")       # else Kudu takes 8 MiB a tablet


def caller_of(server: oracle.Server) -> Caller:
    assert server.address is not None and server.uuid is not None
    return Caller(server.address, server.uuid)


async def create(server: oracle.Server, group: list[Caller], count: int) -> dict[str, float]:
    took: dict[str, list[float]] = {"ms": [], "CPU ms": []}
    for number in range(1, count + 1):
        began, used = time.perf_counter(), process_cpu_seconds(server.pid)
        assert not any(await asyncio.gather(*(one.create(number, group) for one in group)))
        took["ms"].append((time.perf_counter() - began) * 1000)
        took["CPU ms"].append((process_cpu_seconds(server.pid) - used) * 1000)
    return {f"create, {unit}: {which} 20": statistics.median(part) for unit, times in took.items()
            for which, part in (("first", times[:20]), ("last", times[-20:]))}


async def write(group: list[Caller], number: int, keys: range) -> None:
    """To whichever leads."""
    async with asyncio.timeout(600):
        while True:
            for one in group:
                if code(await one.try_write(number, keys)) is None:
                    return
            await asyncio.sleep(0.1)


async def idle(server: oracle.Server, seconds: float) -> dict[str, float]:
    await asyncio.sleep(seconds)
    before = process_cpu_seconds(server.pid)
    await asyncio.sleep(seconds)
    share = (process_cpu_seconds(server.pid) - before) / seconds
    status = dict(re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text(), re.MULTILINE))
    return {"idle, % of a core": 100 * share, "idle, MiB resident": int(status["VmRSS"]) / 1024,
            "idle, threads": int(status["Threads"]), "idle, open files": len(os.listdir(f"/proc/{server.pid}/fd"))}


async def restart(server: oracle.Server, master: str, count: int) -> dict[str, float]:
    server.kill()
    began = time.perf_counter()
    server.start(f"--tserver_master_addrs={master}")
    figures = {"start, s: listens": time.perf_counter() - began}
    caller = caller_of(server)

    async def running() -> list[int]:
        return [number for number, state in (await caller.states()).items() if state == "RUNNING"]

    async with asyncio.timeout(600):
        while not (numbers := await running()):
            await asyncio.sleep(0.05)
        while code(await caller.try_count(numbers[-1])):
            await asyncio.sleep(0.01)
        figures["start, s: a tablet serves a scan"] = time.perf_counter() - began
        figures["start, CPU s until then"] = process_cpu_seconds(server.pid)
        while len(await running()) < count:
            await asyncio.sleep(0.5)
    await caller.channel.close()
    return {**figures, "start, s: all run": time.perf_counter() - began,
            "start, CPU s in all": process_cpu_seconds(server.pid)}


async def measure(cluster: oracle.MiniCluster, given: argparse.Namespace) -> dict[str, float]:
    server, group = cluster.tservers[0], [caller_of(server) for server in cluster.tservers]
    figures = await create(server, group, given.tablets)
    for number in range(1, given.tablets + 1):
        await write(group, number, range(10))
    figures |= await idle(server, given.idle_s)
    for number in range(1, given.large + 1):
        for first in range(0, given.rows, BATCH_ROWS):
            await write(group, number, range(first, min(first + BATCH_ROWS, given.rows)))
    for one in group:
        await one.channel.close()
    return figures | await restart(server, cluster.master_address, given.tablets)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("tablets", 1000), ("large", 10), ("rows", 500_000), ("replicas", 1), ("idle_s", 10)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--only", choices=("ours", "kudu"))
    parser.add_argument("--dir")
    given = parser.parse_args()
    results = {}
    for kind in [given.only] if given.only else ["ours", "kudu"]:
        ours = given.replicas if kind == "ours" else 0
        with tempfile.TemporaryDirectory(dir=given.dir) as directory, oracle.MiniCluster(
                programs(), Path(directory), given.replicas - ours, ours=ours, tserver_flags=FLAGS) as cluster:
            results[kind] = asyncio.run(measure(cluster, given))
    print(f"{load():40}" + "".join(f"{kind:>10}" for kind in results))
    for name in next(iter(results.values())):
        print(f"{name:40}" + "".join(f"{figures[name]:10.2f}" for figures in results.values()))


if __name__ == "__main__":
    main()
