"""One measured piece of work in a process of its own: `work.py JSON` does it and prints one JSON object.

    python bench log.compare.work '{"job": "append", "system": "lmdb", "directory": ..., ...}'
    work.py --c LIBRARY ARGUMENT...     calls main() of a C loop that needs an interpreter around it (the wheel's LZ4)

CPU is user + system of this process, all threads, from the first append to the end of close(). Imports, opening, making
the pool and a few calls to warm up come before.
"""
import asyncio
import contextlib
import ctypes
import gc
import itertools
import json
import mmap
import os
import queue
import resource
import signal
import sys
import tempfile
import threading
import time
import types
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench.log.compare.peers import (
    PEERS,
    Driver,
    KuduLog,
    Peer,
    make_batches,
    make_producers,
    make_rows,
    prepared_batches,
)

WARM_UP_CALLS_MAX = 32
WARM_BYTES = 256 << 20      # twice what the largest append writes

Spec = dict[str, Any]
Result = dict[str, Any]
Calls = Generator[list[bytes]]


class Clock:
    """CPU and wall from its making on."""

    def __init__(self) -> None:
        gc.collect()
        warm_free_memory()
        self.cpu, self.wall = self._cpu(), time.perf_counter()

    @staticmethod
    def _cpu() -> float:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return usage.ru_utime + usage.ru_stime

    def result(self, entries: int, **more: Any) -> Result:
        wall, cpu = time.perf_counter() - self.wall, self._cpu() - self.cpu
        return {"entries": entries, "wall_s": wall, "cpu_s": cpu, "entries_per_s": entries / wall, **more}


def warm_free_memory() -> None:
    """Touch and free the memory that the kernel will hand out next. Each program's time begins right after this.

    A virtual machine may return memory to its host once it has been free for two seconds (free page reporting). The
    next write to it then costs several times as much as an append, and hits whichever program happens to get it.
    """
    with mmap.mmap(-1, WARM_BYTES, flags=mmap.MAP_PRIVATE) as memory:
        with contextlib.suppress(OSError):      # The kernel may have no huge pages.
            memory.madvise(mmap.MADV_HUGEPAGE)
        memory[::mmap.PAGESIZE] = bytes(WARM_BYTES // mmap.PAGESIZE)
    Path("/proc/self/clear_refs").write_text("5")       # This resets the peak of the resident memory.


def read_pool(spec: Spec) -> list[bytes]:
    data = Path(spec["pool"]).read_bytes()
    size = spec["entry_bytes"]
    return [data[at:at + size] for at in range(0, len(data), size)]


def open_peer(spec: Spec) -> Peer:
    if not spec.get("zero_ahead", True):
        return KuduLog.with_options(Path(spec["directory"]), durability=spec["durability"],
                                    compression=spec["compression"], zero_ahead=False)
    if spec.get("durability", "os") != "os":
        return KuduLog.with_options(Path(spec["directory"]), durability=spec["durability"],
                                    compression=spec["compression"])
    return PEERS[spec["system"]](Path(spec["directory"]), spec.get("durable", False), spec.get("compression", "none"))


def append(spec: Spec) -> Result:
    pool, calls, batch = read_pool(spec), spec["calls"], spec["batch"]
    peer = open_peer(spec)
    warm_up_calls = min(WARM_UP_CALLS_MAX, calls // 50 + 1)
    peer.each(make_batches(pool, warm_up_calls, batch))
    if spec["mode"] == "prepared":
        batches = prepared_batches(pool, calls, batch)
    elif spec["mode"] == "rows":
        batches = make_rows(pool, calls, batch, warm_up_calls * batch)
    else:
        batches = make_batches(pool, calls, batch, warm_up_calls * batch)
    clock = Clock()
    if spec["mode"] == "grouped":
        peer.grouped(batches, spec["grouped_calls"])
    else:
        peer.each(batches)
    peer.close()
    return clock.result(calls * batch)


def durable(spec: Spec) -> Result:
    result, samples = asyncio.run(_with_tasks(spec)) if spec["mode"] == "asyncio" else _with_threads(spec)
    if not samples:
        raise RuntimeError("nothing was acknowledged in the time given")
    samples.sort()
    return {**result, "p50_us": samples[len(samples) // 2] * 1e6, "p99_us": samples[len(samples) * 99 // 100] * 1e6}


def _taking_turns(producers: list[Calls]) -> list[Calls]:
    """Make each thread sleep once for each call, as it must with any log, until the thread before it wakes it."""
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})     # A switch is cheapest if no other core must wake up.
    turns: list[queue.SimpleQueue[None]] = [queue.SimpleQueue() for _ in producers]

    def in_turn(number: int) -> Calls:
        wait, wake_next = turns[number - 1].get, turns[number].put
        for entries in producers[number]:
            wait()
            try:
                yield entries
            finally:
                wake_next(None)

    turns[-2].put(None)     # The thread that starts last begins.
    return [in_turn(number) for number in range(len(producers))]


def _with_threads(spec: Spec) -> tuple[Result, list[float]]:
    peer, pool, samples = open_peer(spec), read_pool(spec), []
    peer.each(make_batches(pool, 4, 1))
    producers = make_producers(pool, spec["producers"])
    if isinstance(peer, Driver) and spec["producers"] > 1:
        producers = _taking_turns(producers)
    clock = Clock()
    until = clock.wall + spec["seconds"]

    def produce(calls: Calls) -> None:
        for entries in calls:
            started = time.perf_counter()
            if started >= until:
                calls.close()
                return
            peer.commit(entries)
            samples.append(time.perf_counter() - started)

    if spec["producers"] == 1:
        produce(producers[0])
    else:
        threads = [threading.Thread(target=produce, args=(calls,)) for calls in producers]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    result = clock.result(len(samples))
    peer.close()
    return result, samples


@types.coroutine
def _next_turn(entries: list[bytes]) -> Iterator[None]:
    """Suspend a task in the cheapest way that asyncio has."""
    yield


async def _with_tasks(spec: Spec) -> tuple[Result, list[float]]:
    """A program without an awaitable is run as asyncio programs run such: in a pool of as many threads as tasks."""
    peer, pool, samples = open_peer(spec), read_pool(spec), []
    loop, threads = asyncio.get_running_loop(), ThreadPoolExecutor(spec["producers"])

    def submit(entries: list[bytes]) -> Any:
        return loop.run_in_executor(threads, peer.commit, entries)

    commit: Callable[[list[bytes]], Any] = peer.log.append_many if isinstance(peer, KuduLog) else submit
    if isinstance(peer, Driver):
        commit = _next_turn
    await commit(pool[:1])
    producers = make_producers(pool, spec["producers"])
    clock = Clock()
    until = clock.wall + spec["seconds"]

    async def produce(calls: Iterator[list[bytes]]) -> None:
        for entries in calls:
            started = time.perf_counter()
            if started >= until:
                return
            await commit(entries)
            samples.append(time.perf_counter() - started)

    await asyncio.gather(*map(produce, producers))
    result = clock.result(len(samples))
    threads.shutdown()
    peer.close()
    return result, samples


def fill(spec: Spec) -> Result:
    """Entries for others to read. "killed": the log is not closed."""
    peer = open_peer(spec)
    clock = Clock()
    batches = make_batches(read_pool(spec), spec["calls"], spec["batch"])
    if spec["keep_batches"]:
        peer.each(batches)      # calls that wait for each other are never joined: a batch stays a batch
    else:
        peer.grouped(batches, 64)
    result = clock.result(spec["calls"] * spec["batch"])
    if spec.get("mode") == "killed":
        report_and_die(result)
    peer.close()
    return result


def scan(spec: Spec) -> Result:
    """kudu-native uses the native scanner, kudu-objects read() and kudu-blocks payload_blocks(). Others make bytes."""
    if spec["system"] == "kudu-native":
        return scan_segments(Path(spec["directory"]))
    warm_up(spec["system"])
    system, _, form = spec["system"].partition("-")
    peer = open_peer({**spec, "system": system})
    clock = Clock()
    if form:
        assert isinstance(peer, KuduLog)
        count = peer.scan_objects() if form == "objects" else peer.scan_blocks()
    else:
        count = peer.scan()
    result = clock.result(count)
    peer.close()
    return result


def count_alone(spec: Spec) -> Result:
    """The loop of a scan, without a log."""
    clock, count = Clock(), 0
    for _ in itertools.repeat(None, spec["entries"]):
        count += 1
    return clock.result(count)


def warm_up(system: str) -> None:
    """What a process pays once, at its first log, is not what a log costs: imports, message schemas."""
    if system.startswith("kudu"):
        with tempfile.TemporaryDirectory() as directory:
            for _ in range(2):      # made, then recovered
                peer = KuduLog(Path(directory), False, "none")
                peer.commit([b"warm-up"])
                peer.scan()
                peer.close()


def scan_segments(directory: Path) -> Result:
    from kudu_storage.wal.reader import list_segments, open_segment

    warm_up("kudu")
    clock, batches = Clock(), 0
    for file in list_segments(directory):
        with open_segment(file.path) as segment:
            for chunk in segment.scan():
                batches += len(chunk)
    return clock.result(batches)


def random_reads(spec: Spec) -> Result:
    picks = [index + 1 for index in memoryview(Path(spec["picks"]).read_bytes()).cast("I")]
    peer = open_peer(spec)
    peer.get_each(picks[:100])
    clock = Clock()
    total = peer.get_each(picks)
    result = clock.result(len(picks))
    assert total == len(picks) * spec["entry_bytes"], total
    peer.close()
    return result


def open_log(spec: Spec) -> Result:
    """Log.open alone. "killed": appends something afterwards and dies, so that the next round finds a log like this."""
    warm_up("kudu")
    clock = Clock()
    peer = open_peer(spec)
    result = clock.result(1)
    if spec["mode"] == "killed":
        peer.commit([b"appended before the process is killed"])
        report_and_die(result)
    peer.close()
    return result


def cache(spec: Spec) -> Result:
    """Insert `batch` messages a call, then evict what is older than `window`. The messages are made before: a cache
    copies them, so that the same ones may come again."""
    pool, batch, window, calls = read_pool(spec), spec["batch"], spec["window"], spec["calls"]
    batches = prepared_batches(pool, calls, batch)
    system = spec["system"]
    if system == "kudu":
        from kudu_storage._native.wal import LogCache

        bytes_max = (window + 4 * batch) * (spec["entry_bytes"] + 512)
        messages = LogCache(bytes_max)
        put_many, evict = messages.put_many, messages.evict
        clock = Clock()
        for number, entries in enumerate(batches):
            put_many(1 + number * batch, entries)
            evict((number + 1) * batch - window)
        evict(calls * batch)
    elif system == "dict":
        held: dict[int, bytes] = {}
        first = 0
        clock = Clock()
        for number, entries in enumerate(batches):
            held.update(zip(range(number * batch, (number + 1) * batch), entries, strict=True))
            for index in range(first, first := max(first, (number + 1) * batch - window)):
                del held[index]
    else:
        clock = Clock()
        for _ in enumerate(batches):
            pass
    return clock.result(calls * batch)


def memory(spec: Spec) -> Result:
    """With default options: appends and a full read; how far the process's peak rises."""
    pool = read_pool(spec)
    before, clock = peak_rss_bytes(), Clock()
    peer = KuduLog.with_options(Path(spec["directory"]))
    peer.grouped(make_batches(pool, spec["calls"], spec["batch"]), spec["grouped_calls"])
    count = peer.scan()
    peer.close()
    return clock.result(count, rise_mib=(peak_rss_bytes() - before) / (1 << 20))


def peak_rss_bytes() -> int:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError("no VmHWM in /proc/self/status")


def drop_from_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fdatasync(file)      # The kernel keeps dirty pages.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def report_and_die(result: Result) -> None:
    print(json.dumps(result), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)


def host_c(arguments: list[str]) -> int:
    raw = [os.fsencode(argument) for argument in arguments]
    main = ctypes.CDLL(arguments[0]).main
    warm_free_memory()
    return int(main(len(raw), (ctypes.c_char_p * (len(raw) + 1))(*raw, None)))


JOBS: dict[str, Callable[[Spec], Result]] = {
    "append": append, "durable": durable, "fill": fill, "scan": scan, "random": random_reads, "open": open_log,
    "scan-segments": lambda spec: scan_segments(Path(spec["directory"])), "cache": cache, "memory": memory,
    "count": count_alone,
}

if __name__ == "__main__":
    if sys.argv[1] == "--c":
        sys.exit(host_c(sys.argv[2:]))
    task = json.loads(sys.argv[1])
    print(json.dumps(JOBS[task["job"]](task)))
