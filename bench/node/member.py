"""The program of one member: it starts its servers, and calls the method of `Member` that each line of stdin names.

Each line is a JSON list of the method's name and arguments, and the result is one line of JSON on stdout.
"""
import asyncio
import base64
import json
import os
import random
import signal
import sys
import time
from typing import Any

from kudu_servers import Master, Node, TabletServer
from kudu_servers.node.local_reads import MISS
from kudu_servers.node.settings import master_address
from kudu_storage import schema_of
from kudu_storage.client import Partitioning, aio

SCHEMA = schema_of({"key": "string key", "value": "string"})
KEY_BYTES, VALUE_BYTES = 32, 1024       # the defaults of dqlite-benchmark
FILL_ROWS = 1024


def key_of(number: int) -> str:
    return f"{number:0{KEY_BYTES}}"


def random_text(size_bytes: int) -> str:
    return base64.b64encode(random.randbytes(size_bytes * 3 // 4 + 1))[:size_bytes].decode()


def random_row(value_bytes: int = VALUE_BYTES) -> tuple[str, str]:
    """As in dqlite-benchmark, half of the value is one repeated letter."""
    text = random_text(KEY_BYTES + value_bytes // 2)
    return text[:KEY_BYTES], text[-1] * (value_bytes // 2) + text[KEY_BYTES:]


class Member:
    table: Any

    async def write(self, in_flight: int, value_bytes: int, seconds: float) -> tuple[int, float]:
        """Return the number of writes, and the seconds that they took."""
        async def one_by_one() -> int:
            count = 0
            while time.perf_counter() < began + seconds or not count:
                await self.table.upsert(random_row(value_bytes))
                count += 1
            return count

        began = time.perf_counter()
        return sum(await asyncio.gather(*(one_by_one() for _ in range(in_flight)))), time.perf_counter() - began


class Composed(Member):
    """A master and a tablet server on the program's own event loop, with the plain asyncio client."""

    async def start(self, directory: str, me: str, peers: dict[str, str]) -> None:
        masters = ",".join(map(master_address, peers.values()))
        flags: dict[str, Any] = {"webserver_enabled": False}
        self.master = Master(fs_wal_dir=f"{directory}/master", rpc_bind_addresses=master_address(peers[me]),
                             master_addresses=masters, **flags)
        self.tserver = TabletServer(fs_wal_dir=f"{directory}/tserver", rpc_bind_addresses=peers[me],
                                    tserver_master_addrs=masters, **flags)
        await asyncio.gather(self.master.start(), self.tserver.start())
        await self.tserver.ready()
        client = await aio.connect(masters)
        if me == min(peers):
            while len(await client.list_tablet_servers()) < len(peers):
                await asyncio.sleep(0.05)
            await client.create_table("t", SCHEMA, Partitioning().set_range_partition_columns([]),
                                      n_replicas=len(peers))
        while not await client.table_exists("t"):
            await asyncio.sleep(0.05)
        self.table = await client.table("t")

    async def leads(self) -> bool:
        return any(tablet.member.is_leader for tablet in self.tserver.manager.tablets())


class OfNode(Member):
    """A `Node` with its defaults."""

    async def start(self, directory: str, me: str, peers: dict[str, str]) -> None:
        self.node = Node.open(directory, me=me, peers=peers)
        self.table = await self.node.async_table("t", create=SCHEMA)
        await self.node.async_ready()

    async def leads(self) -> bool:
        return any(tablet.member.is_leader for tablet in self.node._home.replicas.readable.values())

    async def read(self, consistency: str, seconds: float) -> list[float]:
        """Read an earlier row or write a new one, with equal chances. Return the seconds of each read."""
        rows: list[tuple[str, str]] = []
        latencies, until = [], time.perf_counter() + seconds
        while time.perf_counter() < until or not latencies:
            if rows and random.getrandbits(1):
                key, value = random.choice(rows)
                began = time.perf_counter()
                found = await self.table.get(key, consistency=consistency)
                latencies.append(time.perf_counter() - began)
                assert found["value"] == value
            else:
                rows.append(random_row())
                await self.table.upsert(rows[-1])
        return latencies

    async def fail_over(self, leader_pid: int, after_s: float) -> float:
        """Kill the leader among writes. Return the seconds until a write that began after that has succeeded."""
        writing = asyncio.create_task(self.write(1, VALUE_BYTES, after_s))
        await asyncio.sleep(after_s)
        os.kill(leader_pid, signal.SIGKILL)
        killed = time.perf_counter()
        await writing
        await self.table.upsert(random_row())
        return time.perf_counter() - killed

    async def fill(self, row_count: int) -> None:
        for first in range(0, row_count, FILL_ROWS):
            await self.table.upsert_many([(key_of(number), random_text(VALUE_BYTES))
                                          for number in range(first, first + FILL_ROWS)])

    async def has_filled(self, row_count: int) -> bool:
        """Return whether this node's own replica has the last row of each batch. A public get() could ask others."""
        reader = self.node.table("t")._local
        return all(reader.get(key_of(number)) not in (None, MISS)
                   for number in range(FILL_ROWS - 1, row_count, FILL_ROWS))


async def serve(member: Member) -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        print(json.dumps(await getattr(member, name)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(serve({"Node": OfNode, "composed": Composed}[sys.argv[1]]()))
