"""A follower that is far behind, and a peer that is gone: what they cost the others.

    python bench raft.replicas.catch_up [--mib 256] [--seconds 3] [--rounds 3] [--dir DIR] [--apart DIR]

Three processes of ours, with sync. Written to: with all three, then as much with one of them killed; the leader's
memory meanwhile is sampled, and what the second run adds is to be no more than the cache (32 MiB). Then the dead one
comes back, in each round once to an idle group and once under a light load (one call at a time). Measured: how many
bytes a second it takes until it has caught up, against what this disk takes when a file is written from end to end and
synced at the end; and the load's latencies from its first bytes on, against those of all three right afterwards. Before
it is killed it takes a snapshot, so that it does not apply all of its log again at the same time.

Three machines have three disks. With `--apart` the returning follower's directory is moved there, to another disk or
to memory: then the others' syncs do not wait for its.
"""
import argparse
import asyncio
import contextlib
import os
import random
import shutil
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from bench.raft.replicas.load import Figures, Load
from bench.raft.replicas.systems import OurCaller, Ours, resident_bytes

MIB = 1 << 20
BYTES_PER_S_MAX = 1000 * MIB


def disk_rate(directory: Path, mib: int) -> float:
    """MiB a second, written in turn to a new file, and synced."""
    block = random.randbytes(4 * MIB)
    path = directory / "sequential"
    began = time.perf_counter()
    with open(path, "wb", buffering=0) as file:
        for _ in range(mib // 4):
            file.write(block)
        os.fdatasync(file.fileno())
    seconds = time.perf_counter() - began
    path.unlink()
    return mib / seconds


async def fill(caller: OurCaller, pid: int, mib: int) -> tuple[int, float]:
    """Write so much; the largest memory of the process meanwhile, and MiB a second."""
    left, most = mib * 1024 // 64, resident_bytes(pid)
    began = time.perf_counter()
    pool = [random.randbytes(1024) for _ in range(512)]
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    in_flight = 0

    def begin() -> None:
        nonlocal left, in_flight
        left -= 1
        in_flight += 1
        at = left % 8 * 64
        caller.put(pool[at:at + 64], done)

    def done(safe: bool) -> None:
        nonlocal in_flight, most
        assert safe
        in_flight -= 1
        if left % 64 == 0:
            most = max(most, resident_bytes(pid))
        if left > 0:
            begin()
        elif not in_flight and not ended.done():
            ended.set_result(None)

    for _ in range(4):
        begin()
    await ended
    return max(most, resident_bytes(pid)), mib / (time.perf_counter() - began)


async def lag_bytes(caller: OurCaller, name: str) -> int:
    lag: int = (await caller.ask("Status"))["lag"][name]
    return lag


async def until_caught_up(system: Ours, leader: int, name: str, load: Load | None) -> tuple[float, Figures | None]:
    """MiB a second from the first bytes that it takes until less than a MiB is left, and the load's figures of then."""
    watcher = await system.caller(leader)
    before = await lag_bytes(watcher, name)
    while (first := await lag_bytes(watcher, name)) >= before:
        await asyncio.sleep(0.01)
    began = time.perf_counter()
    meanwhile = load and asyncio.create_task(load.run(3600, 0))
    while (lag := await lag_bytes(watcher, name)) > MIB:
        # Each status RPC delays a write, so none is sent while the group that has caught up is measured.
        await asyncio.sleep(max(lag / BYTES_PER_S_MAX, 0.02))
    rate = (first - lag) / MIB / (time.perf_counter() - began)
    if load is None:
        return rate, None
    load.end()
    return rate, await meanwhile


def move_apart(directory: Path, apart: Path) -> None:
    """The directory's files go there; it stays as a link."""
    shutil.move(directory, apart)
    directory.symlink_to(apart)


async def run(args: argparse.Namespace, directory: Path, apart: Path | None) -> None:
    system = Ours(directory / "ours", True)
    await system.start()
    try:
        leader = await system.wait_for_leader()
        caller = await system.caller(leader)
        pid = system.members[leader].pid
        await fill(caller, pid, 32)
        with_all, rate = await fill(caller, pid, args.mib)
        print(f"all three: {with_all / MIB:.0f} MiB in the leader at most, {rate:.0f} MiB/s")
        dead = (leader + 1) % 3
        found: dict[str, list[float]] = defaultdict(list)
        for turn, loaded in enumerate([True, False] * args.rounds):
            await (await system.caller(dead)).ask("Snapshot")
            system.send_signal(dead, signal.SIGKILL)
            without, rate = await fill(caller, pid, args.mib)
            if turn == 0:
                print(f"one dead:  {without / MIB:.0f} MiB in the leader at most, {rate:.0f} MiB/s; "
                      f"{(without - with_all) / MIB:+.0f} MiB")
                if apart is not None:
                    move_apart(system.directory / "abc"[dead], apart / "abc"[dead])
            await system.restart(dead)
            rate, busy = await until_caught_up(system, leader, "abc"[dead], Load(caller, 1, 1, 1024)
                                               if loaded else None)
            if busy is None:
                figures = {"idle group, MiB/s": rate, "  of what the disk takes": rate / disk_rate(directory, args.mib)}
            else:
                steady = await Load(caller, 1, 1, 1024).run(args.seconds)
                figures = {"under load, MiB/s": rate, "  p50, ms": busy.p50_ms, "  p50 caught up, ms": steady.p50_ms,
                           "  p99, ms": busy.p99_ms, "  p99 caught up, ms": steady.p99_ms,
                           "  ratio of the p99": busy.p99_ms / steady.p99_ms}
            for name, figure in figures.items():
                found[name].append(figure)
        for name, values in found.items():
            print(f"{name:26} {statistics.median(values):7.2f} ({min(values):.2f} to {max(values):.2f})")
        print(f"  load {os.getloadavg()[0]:.1f}, {time.strftime('%Y-%m-%d %H:%M')}")
    except BaseException:
        for number, member in enumerate(system.members):
            print(f"member {number}, exit {member.poll()}:",
                  (system.directory / f"errors-{number}").read_text()[-2000:])
        raise
    finally:
        await system.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", default=None)
    parser.add_argument("--apart", default=None)
    args = parser.parse_args()
    with contextlib.ExitStack() as directories:
        def made(place: str | None) -> Path:
            return Path(directories.enter_context(tempfile.TemporaryDirectory(dir=place, ignore_cleanup_errors=True)))

        asyncio.run(run(args, made(args.dir), None if args.apart is None else made(args.apart)))


if __name__ == "__main__":
    main()
