"""Rows of a real tablet server received inside of TLS and in plain, beside what decrypting alone takes.

    python bench cluster.rpc_tls [--rounds N] [--rows N]

MB/s, and CPU milliseconds of this process a GB, for scans into columnar sidecars of up to 8 MiB. The floor decrypts as
many bytes from memory into one buffer, by the same cipher: no socket, no frames. Rounds alternate; medians are shown
with the smallest and largest. Below it: how long opening a connection takes.
"""
from __future__ import annotations

import argparse
import asyncio
import ssl
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from support.rpc.authority import Authority

from bench.shared.real_kudu import MIB, NO_MAINTENANCE, oracle, programs
from bench.shared.rounds import spread
from kudu_storage.protos import message_class
from kudu_storage.rpc import ClientConnection, ConnectionOptions, EncryptionPolicy, Proxy, connect

BATCH_BYTES = 8 * MIB
COLUMNS = 2         # kudu.tserver.ScanRequestPB.new_scan_request.row_format_flags
PLAIN, INSIDE = EncryptionPolicy.OPTIONAL, EncryptionPolicy.REQUIRED


async def scan(connection: ClientConnection) -> int:
    """Bytes of all rows of the server's only tablet."""
    proxy = Proxy(connection, "kudu.tserver.TabletServerService")
    (tablet,) = (await proxy.call("ListTablets")).message.status_and_schema
    request: Any = message_class("kudu.tserver.ScanRequestPB")(call_seq_id=0, batch_size_bytes=BATCH_BYTES)
    request.new_scan_request.tablet_id = tablet.tablet_status.tablet_id.encode()
    request.new_scan_request.row_format_flags = COLUMNS
    for column in tablet.schema.columns:
        request.new_scan_request.projected_columns.add().CopyFrom(column)
        request.new_scan_request.projected_columns[-1].ClearField("id")
    size = 0
    while True:
        response = await proxy.call("Scan", request)
        size += sum(map(len, response.sidecars))
        if not response.message.has_more_results:
            return size
        request = type(request)(scanner_id=response.message.scanner_id or request.scanner_id,
                                call_seq_id=request.call_seq_id + 1, batch_size_bytes=BATCH_BYTES)


class Floor:
    """Two ends of a TLS session in memory."""

    def __init__(self, directory: Path) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = context.wrap_bio(back, there)
        self.server = Authority(directory).context().wrap_bio(there, back, server_side=True)
        for end in (self.client, self.server, self.client, self.server):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
        self.room = memoryview(bytearray(BATCH_BYTES))

    def measure(self, size: int) -> tuple[float, float]:
        left, used = size, 0.0
        while left > 0:
            at = 0
            while at < BATCH_BYTES:
                at += self.server.write(self.room[at:])
            before, at = time.process_time(), 0
            while at < BATCH_BYTES:
                at += self.client.read(BATCH_BYTES - at, self.room[at:])    # type: ignore[operator,arg-type]
            used += time.process_time() - before
            left -= BATCH_BYTES
        return size / used / 1e6, used / size * 1e12


async def measure(server: oracle.Server, floor: Floor, rounds: int) -> None:
    assert server.address is not None
    host, _, port = server.address.partition(":")
    found: dict[str, list[tuple[float, float]]] = {"plain": [], "inside of TLS": [], "decrypting alone": []}
    opened: dict[str, list[float]] = {"handshake alone": [], "inside of TLS": []}
    for _ in range(rounds):
        size = 0
        for name, policy in (("plain", PLAIN), ("inside of TLS", INSIDE)):
            connection = await connect(host, int(port), ConnectionOptions(encryption_policy=policy))
            before, used = time.perf_counter(), time.process_time()
            size = await scan(connection)
            took = time.perf_counter() - before
            found[name].append((size / took / 1e6, (time.process_time() - used) / size * 1e12))
            await connection.close()
        found["decrypting alone"].append(floor.measure(size))
        for name, policy in (("handshake alone", PLAIN), ("inside of TLS", INSIDE)):
            for _ in range(20):
                before = time.perf_counter()
                connection = await connect(host, int(port), ConnectionOptions(encryption_policy=policy))
                opened[name].append((time.perf_counter() - before) * 1e3)
                await connection.close()
    for name, measured in found.items():
        speeds, costs = zip(*measured, strict=True)
        print(f"{name:17} {spread(speeds)} MB/s; CPU {spread(costs)} ms a GB")
    for name, times in opened.items():
        print(f"opening, {name:17} {statistics.median(times):.1f} ms (tenth to ninetieth percentile "
              f"{statistics.quantiles(times, n=10)[0]:.1f} to {statistics.quantiles(times, n=10)[8]:.1f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--rows", type=int, default=200_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with oracle.MiniCluster(programs(), directory / "cluster", tserver_flags=NO_MAINTENANCE) as cluster:
            cluster.loadgen("--keep_auto_table", f"--num_rows_per_thread={options.rows}", "--num_threads=1",
                            "--string_len=1000", "--table_num_replicas=1", "--table_num_hash_partitions=1",
                            "--table_num_range_partitions=1")
            asyncio.run(measure(cluster.tservers[0], Floor(directory / "authority"), options.rounds))


if __name__ == "__main__":
    main()
