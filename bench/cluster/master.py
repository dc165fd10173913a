"""A master, ours beside a real one: creating tables, and a large catalog under many tablet servers.

    python bench cluster.master create [--tables 20] [--rounds 3]
    python bench cluster.master scale [--tablets 10000] [--servers 100] [--seconds 10] [--rounds 3]

`create`: a master and three tablet servers of one kind; our client's create_table(), until the tablets have leaders.
`scale`: the tablet servers are simulated in this process by their heartbeats, one a second each. While they are "busy"
each leader also reports new sizes of each of its tablets every five seconds, as under writes to all tablets.
"""
import argparse
import asyncio
import contextlib
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.shared.real_kudu import MIB, oracle, process_cpu_seconds, programs
from bench.shared.rounds import print_rounds
from kudu_storage import client as kudu

# isort: split
from support.servers.master_calls import MasterCaller, SimulatedServer
from support.waiting import until_result

TABLETS_A_TABLE = 100
LOOKUPS = 2000


def create(cluster: oracle.MiniCluster, count: int) -> dict[str, float]:
    builder, figures = kudu.schema_builder(), {}
    builder.add_column("key", kudu.int64, nullable=False).primary_key()
    with kudu.Client(cluster.master_address) as client:
        for tablets, cut in ((1, kudu.Partitioning().set_range_partition_columns([])),
                             (4, kudu.Partitioning().add_hash_partitions("key", 4))):
            took = []
            for number in range(count):
                began = time.perf_counter()
                client.create_table(f"t{tablets}-{number}", builder.build(), cut, 3)
                took.append(time.perf_counter() - began)
            figures[f"{tablets} x 3 replicas, s: median"] = statistics.median(took)
            figures[f"{tablets} x 3 replicas, s: longest"] = max(took)
    return figures


async def beat(server: SimulatedServer, seconds: int, offset_s: float, *, busy: bool) -> None:
    led = [one for one in server.replicas.values() if busy and one.consensus_state.leader_uuid == server.uuid.decode()]
    counts = {order.table_id: {"num_live_tablets_by_range": [{"range_start_key": b"", "tablets": 3}]}
              for order in server.orders["CreateTablet"]}
    began = time.monotonic() + offset_s
    for second in range(seconds):
        await asyncio.sleep(began + second - time.monotonic())
        for one in led[second % 5::5]:
            one.stats.live_row_count += 1
        assert (await server.beat(led[second % 5::5], num_live_tablets_by_range_per_table=counts)).leader_master


async def scale(master: oracle.Server, options: argparse.Namespace) -> dict[str, float]:
    figures: dict[str, float] = {}
    caller = MasterCaller(str(master.address))

    @contextlib.contextmanager
    def measured(name: str, factor: float = 1.0) -> Iterator[None]:
        before = process_cpu_seconds(master.pid)
        yield
        figures[name] = (process_cpu_seconds(master.pid) - before) * factor

    async def serving() -> None:
        await until_result(lambda: caller.call("ListTables"), lambda response: not response.HasField("error"))

    async with contextlib.AsyncExitStack() as stack:
        await serving()
        servers = [await stack.enter_async_context(SimulatedServer(str(master.address)))
                   for _ in range(options.servers)]
        with measured("creating all tablets, CPU s"):
            tables = []
            for number in range(options.tablets // TABLETS_A_TABLE):
                if number % 3 == 0:
                    await asyncio.gather(*(server.beat([]) for server in servers))
                tables.append(await caller.create(f"t{number}", TABLETS_A_TABLE))
            while sum(len(server.replicas) for server in servers) < 3 * TABLETS_A_TABLE * len(tables):
                await asyncio.sleep(0.1)
            for server in servers:
                await server.beat()
        assert not (await caller.done("ListInFlightTables")).tables
        held = [len(server.replicas) for server in servers]
        figures["replicas of the fullest server less the emptiest"] = max(held) - min(held)
        with measured("full reports of all servers, CPU s"):
            for server in servers:
                await server.beat()
        for busy in (False, True):
            with measured(f"{'busy' if busy else 'idle'} servers, % of a core", 100 / options.seconds):
                await asyncio.gather(*(beat(server, options.seconds, number / len(servers), busy=busy)
                                       for number, server in enumerate(servers)))
        with measured("locations of 10 tablets, CPU ms", 1000 / LOOKUPS):
            for number in range(LOOKUPS):
                await caller.done("GetTableLocations", table=tables[number % len(tables)], max_returned_locations=10,
                                  intern_ts_infos_in_response=True)
        figures["peak memory, MiB"] = master.peak_rss_bytes() / MIB
    await asyncio.to_thread(master.kill)
    await asyncio.to_thread(master.start)
    await serving()
    figures["start after a kill until it serves, CPU s"] = process_cpu_seconds(master.pid)
    await caller.channel.close()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=["create", "scale"])
    parser.add_argument("--only", choices=["ours", "kudu"])
    for name, default in (("tables", 20), ("tablets", 10_000), ("servers", 100), ("seconds", 10), ("rounds", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    count = 3 if options.what == "create" else 0
    patient = ["--tablet_creation_timeout_ms=3600000", "--tserver_unresponsive_timeout_ms=3600000",
               "--log_force_fsync_all=false"]
    rounds = {kind: [] for kind in ([options.only] if options.only else ["ours", "kudu"])}
    for kind in [*rounds] * options.rounds:
        ours = kind == "ours"
        with tempfile.TemporaryDirectory() as directory, oracle.MiniCluster(
                programs(), Path(directory), 0 if ours else count, ours=count if ours else 0, our_master=ours,
                master_flags=patient, tserver_flags=["--log_force_fsync_all=false"]) as cluster:
            figures = create(cluster, options.tables) if count else asyncio.run(scale(cluster.master, options))
        rounds[kind].append(figures)
    print_rounds(options.what, rounds)


if __name__ == "__main__":
    main()
