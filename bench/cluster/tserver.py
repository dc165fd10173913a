"""Three tablet servers of ours beside three real ones, each three under a real master, measured in turn.

    python bench cluster.tserver [--only load scan ...] [--rounds 5] [--rows 1000000] [--threads 2]

All tables have three replicas, and all servers their default flags, except that both sides have the same
--log_force_fsync_all. It is false unless a part's name says otherwise.

    load         `kudu perf loadgen` into four tablets
    row          single synchronous rows into one tablet, from this package's client
    scan         `kudu perf table_scan` of a table that loadgen has just filled
    java-scan    a scan of such a table by one thread of a Java client that has warmed up
    gap          the longest wait of a Java writer whose leader is killed (SIGKILL)
    catch-up     from a restarted follower's first new operation until its log has those that it missed, which are
                 three times --rows; a client writes batches of 100 rows all the while
    synced-load  load, with --log_force_fsync_all=true
    synced-row   row, with the same

A figure is the median of the rounds, with the least and the greatest; a ratio is taken within each round. "CPU" is that
of the three tablet servers together. "Loop" is the CPU time of our servers' main threads for each operation in a
replica's log. Needs the real Kudu (`.ci/fetch-kudu`), and Java for `java-scan` and `gap`.
With --earlier, the tablet servers of another build of this package take the place of Kudu's.
"""
import argparse
import contextlib
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kudu_storage.client as kudu
from bench.shared.real_kudu import load, oracle, process_cpu_seconds, programs
from bench.shared.rounds import spread
from kudu_storage.client.admin.membership import Membership
from kudu_storage.client.admin.single_server import CONSENSUS, SingleServer
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.common.protos import message_class
from kudu_storage.errors import KuduStorageError

TABLETS = 4
SINGLE_ROWS = 1000
SCANS = 3               # in a round
WARM_UP_ROWS = 200
WARM_UP_SCANS = 20
CALL_SECONDS = 30.0
POLL_SECONDS = 0.01
LOAD_BATCH_ROWS = 100

Figures = dict[str, float]
Round = Callable[[], Figures]


class EarlierTabletServer(oracle.OurTabletServer):
    def __init__(self, directory: Path, flags: tuple[str, ...], packages: Path) -> None:
        super().__init__(programs(), directory, flags)
        self.packages = packages.resolve()

    def _program(self) -> list[str]:
        return [sys.executable, "-P", *super()._program()[1:]]      # -P keeps the checkout off the path.

    def _environment(self) -> dict[str, str]:
        return {**super()._environment(), "PYTHONPATH": str(self.packages)}


class Side:
    """One of the two clusters."""

    def __init__(self, cluster: oracle.MiniCluster, client: kudu.Client, options: argparse.Namespace) -> None:
        self.cluster, self.client, self.options = cluster, client, options

    @contextlib.contextmanager
    def table(self, tablets: int) -> Iterator[kudu.Table]:
        """With the columns of loadgen's own tables. It is deleted, so that its flushes disturb no later round."""
        builder = kudu.schema_builder()
        builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
        builder.add_column("int_val", kudu.int32)
        builder.add_column("string_val", kudu.string)
        parts = kudu.Partitioning().set_range_partition_columns([])
        if tablets > 1:
            parts.add_hash_partitions("key", tablets)
        self.client.create_table("measured", builder.build(), parts, n_replicas=3)
        self.cluster.wait_healthy()
        yield self.client.table("measured")
        self.client.delete_table("measured")
        oracle.wait_for("the replicas to be deleted", lambda: not any(
            any((server.root / "wals").iterdir()) for server in self.cluster.tservers))

    def fill(self, table: kudu.Table, factor: int = 1) -> tuple[int, float]:
        """Rows, and loadgen's own measure of their seconds."""
        threads, each = self.options.threads, factor * self.options.rows // self.options.threads
        output = self.cluster.loadgen(f"--table_name={table.name}", f"--num_threads={threads}",
                                    f"--num_rows_per_thread={each}", *self.options.loadgen_flag)
        return threads * each, number_in(output, r"time total\s*: (\S+) ms") / 1000

    def leader(self, tablet_id: str) -> oracle.Server:
        found = self.client.run(Membership(self.client.cluster, tablet_id, CALL_SECONDS).leader())
        return next(server for server in self.cluster.tservers if server.uuid == found.uuid)

    def last_index(self, server: oracle.Server, tablet_id: str) -> int:
        request = message_class("kudu.consensus.GetLastOpIdRequestPB")(
            dest_uuid=server.uuid.encode(), tablet_id=tablet_id.encode(), opid_type="RECEIVED_OPID")
        asked = SingleServer(self.client.cluster.servers, parse_addresses(server.address)[0], CALL_SECONDS)
        return self.client.run(asked.call(CONSENSUS, "GetLastOpId", request)).opid.index

    def replicated(self, tablet_ids: Sequence[str]) -> int:
        """Operations in these tablets, once all replicas have them: a follower's work counts even if it lags."""
        def agreed() -> int | None:
            sums = {sum(self.last_index(server, tablet) for tablet in tablet_ids) for server in self.cluster.tservers}
            return sums.pop() if len(sums) == 1 else None
        return oracle.wait_for("the followers to catch up", agreed)

    def java(self, source: str, table: kudu.Table) -> subprocess.Popen[str]:
        class_path = os.pathsep.join(map(str, self.cluster.binaries.java_dir.glob("*.jar")))
        return subprocess.Popen(
            ["java", "-cp", class_path, Path(__file__).with_name(source), self.cluster.master_address, table.name],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def cpu_seconds(self) -> float:
        return sum(process_cpu_seconds(server.pid) for server in self.cluster.tservers)


def loop_seconds(*servers: oracle.Server) -> float:
    return sum(int(Path(f"/proc/{one.pid}/task/{one.pid}/schedstat").read_text().split()[0]) for one in servers) / 1e9


def number_in(text: str, pattern: str) -> float:
    found = re.search(pattern, text)
    if found is None:
        raise oracle.OracleError(f"no {pattern!r} in:\n{text}")
    return float(found[1])


# -- parts: each prepares a side, and gives what measures one round ----------------------------------------------------
@contextlib.contextmanager
def loading(side: Side) -> Iterator[Round]:
    def measure() -> Figures:
        with side.table(TABLETS) as table:
            tablets, ours = side.cluster.tablet_ids(table.name), side.cluster.ours
            batches, cpu, loop = side.replicated(tablets), side.cpu_seconds(), loop_seconds(*ours)
            rows, seconds = side.fill(table)
            batches = side.replicated(tablets) - batches
            figures = {"thousand rows a second": rows / seconds / 1000, "CPU, s": side.cpu_seconds() - cpu,
                       "rows a batch": rows / batches}
            if ours:
                figures["loop, us a batch"] = (loop_seconds(*ours) - loop) / len(ours) / batches * 1e6
            if (found := table.scanner().set_read_mode("snapshot").count()) != rows:
                raise AssertionError(f"{rows} rows were written, and {found} are there")
            return figures
    yield measure


@contextlib.contextmanager
def single_rows(side: Side) -> Iterator[Round]:
    with side.table(1) as table, side.client.new_session("sync", timeout_ms=30_000) as session:
        [tablet], keys = side.cluster.tablet_ids(table.name), iter(range(1 << 62))

        def write_ms() -> float:
            operation = table.new_insert((next(keys), 1, "x" * 32))
            began = time.perf_counter()
            session.apply(operation)
            return (time.perf_counter() - began) * 1000

        def measure() -> Figures:
            leader = side.leader(tablet)
            cpu, loops = side.cpu_seconds(), {server: loop_seconds(server) for server in side.cluster.ours}
            percentiles = statistics.quantiles([write_ms() for _ in range(SINGLE_ROWS)], n=100)
            figures = {"p50, ms": percentiles[49], "p99, ms": percentiles[98],
                       "CPU, ms a row": (side.cpu_seconds() - cpu) / SINGLE_ROWS * 1000}
            if spent := {one: (loop_seconds(one) - before) / SINGLE_ROWS * 1e6 for one, before in loops.items()}:
                figures["leader's loop, us a row"] = spent.pop(leader)
                figures["follower's loop, us a row"] = statistics.mean(spent.values())
            return figures

        for _ in range(WARM_UP_ROWS):
            write_ms()
        yield measure


@contextlib.contextmanager
def scanning(side: Side) -> Iterator[Round]:
    with side.table(TABLETS) as table:
        rows, _ = side.fill(table)
        side.cluster.checksums()        # all replicas have applied all rows

        def scan_seconds() -> float:
            output = side.cluster.binaries.run("perf", "table_scan", side.cluster.master_address, table.name,
                                             f"--num_threads={side.options.threads}", check=True).stdout
            if number_in(output, r"Total count (\d+)") != rows:
                raise AssertionError(f"{rows} rows were written:\n{output}")
            return number_in(output, r"Total count \d+ cost (\S+) seconds")

        def measure() -> Figures:
            cpu = side.cpu_seconds()
            seconds = statistics.mean(scan_seconds() for _ in range(SCANS))
            return {"million rows a second": rows / seconds / 1e6, "CPU, ms": (side.cpu_seconds() - cpu) / SCANS * 1000}
        yield measure


@contextlib.contextmanager
def scanning_with_java(side: Side) -> Iterator[Round]:
    with side.table(TABLETS) as table, side.java("TserverScanner.java", table) as scanner:
        rows, _ = side.fill(table)
        side.cluster.checksums()

        def scan_seconds() -> float:
            print(file=scanner.stdin, flush=True)
            if not (line := scanner.stdout.readline()).startswith(f"{rows} "):
                raise AssertionError(f"{rows} rows were written:\n{line or scanner.stderr.read()}")
            return float(line.split()[1])

        def measure() -> Figures:
            cpu, client_cpu = side.cpu_seconds(), process_cpu_seconds(scanner.pid)
            seconds = statistics.mean(scan_seconds() for _ in range(SCANS))
            return {"million rows a second": rows / seconds / 1e6, "CPU, ms": (side.cpu_seconds() - cpu) / SCANS * 1000,
                    "the client's CPU, ms": (process_cpu_seconds(scanner.pid) - client_cpu) / SCANS * 1000}

        for _ in range(WARM_UP_SCANS):
            scan_seconds()
        yield measure


@contextlib.contextmanager
def killing(side: Side) -> Iterator[Round]:
    cluster = side.cluster
    with side.table(1) as table, side.java("TserverWriter.java", table) as writer:
        [tablet] = cluster.tablet_ids(table.name)

        def waits(count: int) -> list[float]:
            lines = [writer.stdout.readline() for _ in range(count)]
            if not lines[-1]:
                raise AssertionError(f"the Java writer has ended:\n{writer.stderr.read()}")
            return [float(line) for line in lines]

        def measure() -> Figures:
            leader = side.leader(tablet)
            print(WARM_UP_ROWS + SINGLE_ROWS, file=writer.stdin, flush=True)
            waits(WARM_UP_ROWS)
            leader.kill()
            gap = max(waits(SINGLE_ROWS))
            cluster.start()
            cluster.wait_healthy()
            side.client.close()     # Its connection to the killed server is dead, and GetLastOpId is not retried.
            side.replicated([tablet])
            return {"seconds": gap}
        yield measure


@contextlib.contextmanager
def under_load(table: kudu.Table) -> Iterator[None]:
    def write() -> None:
        while not is_over.wait(POLL_SECONDS):
            table.upsert_many((-key, 1, "x" * 32) for key in range(1, LOAD_BATCH_ROWS + 1))

    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            is_over.set()
        writing.result()


def is_listening(server: oracle.Server) -> bool:
    """Ask without the client, which backs off for up to two seconds after its connections were refused."""
    with socket.socket() as probe:
        return probe.connect_ex(parse_addresses(server.address)[0]) == 0


@contextlib.contextmanager
def catching_up(side: Side) -> Iterator[Round]:
    def wait_for_index(server: oracle.Server, tablet: str, index: int) -> tuple[float, int]:
        """Return when the server was first seen with at least this index, and the index that it had then."""
        deadline = time.monotonic() + 4 * CALL_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(KuduStorageError):     # The replica is still starting.
                if (found := side.last_index(server, tablet)) >= index:
                    return time.monotonic(), found
            time.sleep(POLL_SECONDS)
        raise AssertionError(f"the follower has not received operation {index}")

    def measure() -> Figures:
        with side.table(1) as table:
            [tablet] = side.cluster.tablet_ids(table.name)
            leader, had_index = side.leader(tablet), side.replicated([tablet])
            follower = next(server for server in side.cluster.tservers if server is not leader)
            follower.kill()
            rows, _ = side.fill(table, 3)
            missed_index = side.last_index(leader, tablet)
            with under_load(table):
                follower.start(f"--tserver_master_addrs={side.cluster.master_address}", wait_ready=False)
                oracle.wait_for("the follower to listen", lambda: is_listening(follower))
                began, first_index = wait_for_index(follower, tablet, had_index + 1)
                cpu = process_cpu_seconds(leader.pid)
                seconds = wait_for_index(follower, tablet, missed_index)[0] - began
                cpu = process_cpu_seconds(leader.pid) - cpu
            side.cluster.checksums()
            timed_share = (missed_index - first_index) / (missed_index - had_index)
            assert timed_share > 0.5, "the follower had received most operations before it was first seen"
            return {"million rows a second": rows * timed_share / seconds / 1e6,
                    "the leader's CPU, s": cpu / timed_share}
    yield measure


SYNCED, UNSYNCED = ("--log_force_fsync_all=true",), ("--log_force_fsync_all=false",)
PARTS = {"load": (loading, UNSYNCED), "row": (single_rows, UNSYNCED), "scan": (scanning, UNSYNCED),
         "java-scan": (scanning_with_java, UNSYNCED), "gap": (killing, UNSYNCED), "catch-up": (catching_up, UNSYNCED),
         "synced-load": (loading, SYNCED), "synced-row": (single_rows, SYNCED)}


def compare(name: str, options: argparse.Namespace) -> None:
    """One part, on two new clusters. The side that goes first changes from round to round."""
    part, flags = PARTS[name]
    real: list[Figures] = []
    ours: list[Figures] = []
    with contextlib.ExitStack() as stack:
        sides = []
        for rounds, our_count in ((real, 0), (ours, 3)):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir)))
            cluster = oracle.MiniCluster(programs(), directory, 3 - our_count, ours=our_count, tserver_flags=flags)
            if options.earlier and rounds is real:
                cluster.tservers = [EarlierTabletServer(one.folder, flags, options.earlier) for one in cluster.tservers]
            stack.enter_context(cluster)
            client = stack.enter_context(kudu.connect(cluster.master_address))
            sides.append((rounds, stack.enter_context(part(Side(cluster, client, options)))))
        for _ in range(options.rounds):
            for rounds, measure in sides:
                rounds.append(measure())
            sides.reverse()
    peer = "earlier" if options.earlier else "Kudu"
    print(f"{f'{name} ({load()})':<28}{'ours':<32}{peer:<32}ours / {peer}")
    for figure in ours[0]:
        columns = [[one[figure] for one in ours]]
        if figure in real[0]:
            columns.append([one[figure] for one in real])
            columns.append([mine / theirs for mine, theirs in zip(*columns, strict=True)])
        print(f"  {figure:<26}" + "".join(f"{spread(values):<32}" for values in columns).rstrip(), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--threads", type=int, default=2, help="of loadgen and table_scan")
    parser.add_argument("--loadgen-flag", action="append", default=[], help="e.g. --loadgen-flag=--flush_per_n_rows=50")
    parser.add_argument("--dir", type=Path, help="where the servers' directories are made")
    parser.add_argument("--earlier", type=Path, help="a directory with the built packages of another commit")
    options = parser.parse_args()
    if options.earlier and not (options.earlier / "kudu_storage").is_dir():
        parser.error(f"{options.earlier} has no package kudu_storage")
    for name in options.only:
        compare(name, options)


if __name__ == "__main__":
    main()
