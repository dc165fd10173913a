"""What pages cost a tablet server.

    python bench cluster.pages [--tablets 1000]

Gaps are in CPU time, so that other work on the machine does not count.
"""
import argparse
import asyncio
import contextlib
import gc
import resource
import statistics
import tempfile
import time
from pathlib import Path

from support.servers.tablet_calls import Caller

from kudu_servers.tserver.server import TabletServer

PATHS = ("", "tablets", "tablets?format=json", "log-anchors", "metrics", "metrics?metrics=rows_inserted",
         *["metrics_prometheus"] * 3, *["metrics_prometheus?names=own"] * 30,
         "metrics_prometheus?names=own&stages=tablet")


def resident_mib() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


async def get(port: int, path: str) -> int:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(f"GET /{path} HTTP/1.0\r\n\r\n".encode())
        assert b" 200 " in await reader.readline()
        size = 0
        while piece := await reader.read(1 << 16):
            size += len(piece)
        return size


async def measure(port: int, path: str) -> None:
    """A gap: what the process computes while the server's loop wants to wake from 1 ms of sleep."""
    gaps, began, memory, wall = [], time.process_time(), resident_mib(), time.monotonic()
    full_collections = gc.get_stats()[2]["collections"]
    getting = asyncio.create_task(get(port, path))
    while not getting.done():
        before = time.process_time()
        await asyncio.sleep(0.001)
        gaps.append((time.process_time() - before) * 1000)
    print(f"/{path:43}{getting.result() / 1024:7.0f} KiB {time.monotonic() - wall:6.2f} s, CPU "
          f"{time.process_time() - began:5.2f} s, gaps {statistics.median(gaps):4.1f} ms, longest {max(gaps):5.1f} ms, "
          f"{resident_mib() - memory:+5.1f} MiB, {gc.get_stats()[2]['collections'] - full_collections} full GC")


async def main(directory: str, tablets: int) -> None:
    async with TabletServer(fs_wal_dir=directory, tserver_master_addrs="", rpc_bind_addresses="127.0.0.1:0") as server:
        caller = Caller(server.address, server.uuid)
        port = (await caller.call("GetStatus")).status.bound_http_addresses[0].port
        print("The first request:")
        await measure(port, "")
        for first in range(1, tablets + 1, 50):     # all at once would time out on a busy machine
            numbers = range(first, min(first + 50, tablets + 1))
            await asyncio.gather(*map(caller.create, numbers))
            await asyncio.gather(*(caller.write(number, range(10)) for number in numbers))
        print(f"With {tablets} tablets:")
        for path in PATHS:
            await measure(port, path)
        await caller.channel.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tablets", type=int, default=1000)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    gc.freeze()     # as `tserver run` does
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(temporary, parser.parse_args().tablets))
