"""A master's first page: how soon it shows a lost tablet server, and how long it takes with a large catalog.

    python bench cluster.first_page failures [--rounds 3]
    python bench cluster.first_page scale [--tablets 10000] [--servers 100] [--rounds 3]

`failures`: three tablet servers at their default flags; the page is polled ten times a second. An open page refreshes
itself every 2 s, which adds to these times. `scale`: the tablet servers are simulated, as in master.py. The first
request also loads the web libraries.
"""
import argparse
import asyncio
import contextlib
import json
import time
import urllib.request

from bench.shared.real_kudu import process_cpu_seconds
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster, LocalServer
from kudu_servers.local.tables import create_table

# isort: split
from support.servers.master_calls import SimulatedServer

TABLETS_A_TABLE = 100


def get(master: LocalServer, path: str) -> bytes:
    with urllib.request.urlopen(master.url + path, timeout=60) as response:
        return response.read()


def seconds_until(master: LocalServer, state: str) -> float:
    began = time.monotonic()
    while json.loads(get(master, "?format=json"))["health"]["state"] != state:
        assert time.monotonic() - began < 120, f"the page does not say {state}"
        time.sleep(0.1)
    return time.monotonic() - began


def failures(_: argparse.Namespace) -> Figures:
    figures = {}
    with LocalCluster(3, web=True) as cluster, cluster.connect() as client:
        create_table(client, "orders", {"id": "int64 key"}, buckets=6)
        for name, fail in (("killed", cluster.kill), ("frozen", cluster.pause)):
            seconds_until(cluster.masters[0], "HEALTHY")
            fail(cluster.tservers[0])
            figures[f"a {name} server is shown after, s"] = seconds_until(cluster.masters[0], "DEGRADED")
            cluster.restore()
    return figures


async def load_pages(master: LocalServer, options: argparse.Namespace) -> Figures:
    figures = {}

    async def load(name: str, state: str) -> None:
        await asyncio.gather(*(server.beat([]) for server in servers))
        began, cpu_s = time.monotonic(), process_cpu_seconds(master.pid)
        page = await asyncio.to_thread(get, master, "")
        figures[f"{name}, s"] = time.monotonic() - began
        figures[f"{name}, CPU s"] = process_cpu_seconds(master.pid) - cpu_s
        assert f"The cluster is {state}".encode() in page

    async with contextlib.AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(SimulatedServer(master.address)) for _ in range(options.servers)]
        table_count = options.tablets // TABLETS_A_TABLE
        for number in range(table_count):
            if number % 3 == 0:
                await asyncio.gather(*(server.beat([]) for server in servers))
            await servers[0].master.create(f"t{number}", TABLETS_A_TABLE)
        while sum(len(server.replicas) for server in servers) < 3 * TABLETS_A_TABLE * table_count:
            await asyncio.sleep(0.1)
        for server in servers:
            await server.beat()
        await load("the first request", "healthy")
        await load("healthy", "healthy")
        await servers.pop().master.channel.close()
        await load("one server lost", "degraded")
        while len(servers) > 1:
            await servers.pop().master.channel.close()
        await load("all servers but one lost", "unavailable")
    return figures


def scale(options: argparse.Namespace) -> Figures:
    with LocalCluster(0, web=True, master_flags={"tablet_creation_timeout_ms": 3_600_000,
                                                 "tserver_unresponsive_timeout_ms": 3_600_000}) as cluster:
        return asyncio.run(load_pages(cluster.masters[0], options))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=["failures", "scale"])
    for name, default in (("tablets", 10_000), ("servers", 100), ("rounds", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    measure = failures if options.what == "failures" else scale
    print_rounds(options.what, {"ours": [measure(options) for _ in range(options.rounds)]})


if __name__ == "__main__":
    main()
