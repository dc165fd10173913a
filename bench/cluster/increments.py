"""Increments of one hot row against plain updates of it, with three replicas.

    python bench cluster.increments [--callers 64] [--seconds 2] [--rounds 3]

Each caller is an asyncio task that waits for its response. Tasks that share an open table share its RPCs; with a table
each, every operation is an RPC. CPU time is that of the client and the three tablet servers together.
"""
import argparse
import asyncio
import time

from bench.shared.real_kudu import process_cpu_seconds
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import aio


def cpu_seconds(cluster: LocalCluster) -> float:
    return time.process_time() + sum(process_cpu_seconds(server.pid) for server in cluster.tservers if server.pid)


async def call(table: aio.Table, kind: str, until: float) -> int:
    count = 0
    while time.perf_counter() < until:
        await (table.increment(0, {"hits": 1}) if kind == "increment" else table.update({"id": 0, "hits": count}))
        count += 1
    return count


async def measure(cluster: LocalCluster, kind: str, callers: int, table_count: int, seconds: float) -> Figures:
    async with aio.connect(cluster.master_addresses) as client:
        tables = [await client.table("hot") for _ in range(table_count)]
        await tables[0].upsert({"id": 0, "hits": 0})
        began, cpu_before = time.perf_counter(), cpu_seconds(cluster)
        count = sum(await asyncio.gather(*(call(tables[number % table_count], kind, began + seconds)
                                           for number in range(callers))))
        figures = {"operations/s": count / (time.perf_counter() - began),
                   "CPU time of each, us": (cpu_seconds(cluster) - cpu_before) / count * 1e6}
        assert kind != "increment" or await tables[0].increment(0, {"hits": 0}) == {"hits": count}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--callers", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with LocalCluster(3) as cluster, cluster.connect() as client:
        create_table(client, "hot", {"id": "int64 key", "hits": "int64"}, replicas=3)
        for title, table_count in (("an RPC each", options.callers), ("shared RPCs", 1)):
            rounds: dict[str, list[Figures]] = {"increment": [], "update": []}
            for number in range(options.rounds):
                for kind in sorted(rounds, reverse=number % 2 == 1):
                    rounds[kind].append(asyncio.run(measure(cluster, kind, options.callers, table_count,
                                                            options.seconds)))
            print_rounds(f"{options.callers} callers, {title}", rounds)


if __name__ == "__main__":
    main()
