"""YCSB's workloads A to F through its Kudu binding, with a leader killed half-way: our servers beside real ones.

    KUDU_BIN_DIR=$(.ci/fetch-kudu) python bench cluster.ycsb YCSB [--records 100000] [--seconds 30] [--rounds 3]
    python bench cluster.ycsb YCSB --kills 100 --records 1000 --engines ours

YCSB is a checkout of github.com/brianfrankcooper/YCSB at the tag 0.17.0: Maven Central does not have the binding.
Three tablet servers with default flags hold four tablets of three replicas. The gap is the longest operation that ended
after the kill. The binding reports failed writes as done, so they are counted from its log. Needs a JDK and mvn.

Both clusters run throughout and take turns. The rate of a whole run depends on how much of it is the gap. "Steady" is
the second quarter of the run: before the kill, and after the same time for the JVM to warm up on both sides.

With --kills, workload A runs at a fixed rate while one leader after another is killed, and the distribution of the gaps
is printed. After each kill this package's client writes to all tablets, which gives its own gap. Then the server is
restarted, and the next kill follows as soon as all its replicas have a leader.
"""
import argparse
import asyncio
import bisect
import contextlib
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

import pyarrow as pa
from support.real_kudu.maven import class_path
from support.real_kudu.oracle import VERSION, wait_for

from bench import ROOT
from bench.shared.real_kudu import process_cpu_seconds
from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster, LocalServer
from kudu_servers.local.probes import Probe

JARS = (f"org.apache.kudu:kudu-client:{VERSION}", "site.ycsb:core:0.17.0", "org.slf4j:slf4j-simple:1.7.36")
BINDING = "kudu/src/main/java/site/ycsb/db/KuduYCSBClient.java"
CLASSES = ROOT / "build/ycsb"
WORKLOADS = {       # in the order that YCSB advises: those that insert come last
    "a": {"readproportion": 0.5, "updateproportion": 0.5},
    "b": {"readproportion": 0.95, "updateproportion": 0.05},
    "c": {"readproportion": 1},
    "f": {"readproportion": 0.5, "readmodifywriteproportion": 0.5},
    "d": {"readproportion": 0.95, "insertproportion": 0.05, "requestdistribution": "latest"},
    "e": {"scanproportion": 0.95, "insertproportion": 0.05, "maxscanlength": 100},
}
COMMON = {"db": "site.ycsb.db.KuduYCSBClient", "workload": "site.ycsb.workloads.CoreWorkload",
          "readproportion": 0, "updateproportion": 0, "requestdistribution": "zipfian",
          "operationcount": 0, "kudu_pre_split_num_tablets": 4, "kudu_table_num_replicas": 3}
TABLE = "usertable"
OPERATIONS_PER_S_MAX = 100_000      # YCSB wants a count of operations, and sizes its space of keys by it
KILLS_OPERATIONS_PER_S = 200
WARM_UP_S = 3
GAP_BOUNDS_S = (0.05, 0.1, 0.2, 0.5, 1, 2, float("inf"))


def command(cluster: LocalCluster, phase: str, **properties: object) -> list[str]:
    properties = {**COMMON, "kudu_master_addresses": cluster.master_addresses, **properties}
    return ["java", "-cp", f"{CLASSES}:{class_path(JARS)}", "site.ycsb.Client", phase,
            *(part for name, value in properties.items() for part in ("-p", f"{name}={value}"))]


def row_count(cluster: LocalCluster) -> int:
    with cluster.connect() as client:
        return client.table(TABLE).scanner().set_read_mode("snapshot").count()


def cpu_seconds(cluster: LocalCluster) -> float:
    return sum(process_cpu_seconds(server.pid) for server in cluster.tservers)


def load_rows(cluster: LocalCluster, count: int) -> None:
    loaded = subprocess.run(command(cluster, "-load", recordcount=count, kudu_sync_ops="false"),
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if loaded.returncode or row_count(cluster) != count:
        sys.exit(f"the rows were not loaded:\n{loaded.stdout[-3000:]}")


def operations(said: str) -> list[tuple[str, int, int]]:
    """The kind of each operation in YCSB's output, when it ended in ms, and its latency in us."""
    return [(kind, int(ms), int(us))
            for kind, ms, us in re.findall(r"^(?!CLEANUP)([A-Z-]+),(\d+),(\d+)$", said, re.MULTILINE)]


def failed_count(said: str) -> int:
    return said.count("Write operation failed") + sum(map(int, re.findall(r"Return=(?!OK)\w+, (\d+)", said)))


def run_workload(cluster: LocalCluster, name: str, seconds: int, threads: int) -> Figures:
    path = cluster.folder / f"ycsb-{name}.txt"
    running = command(cluster, "-t", **WORKLOADS[name], recordcount=row_count(cluster), threadcount=threads,
                      operationcount=seconds * OPERATIONS_PER_S_MAX, maxexecutiontime=seconds, measurementtype="raw")
    with path.open("wb") as out, subprocess.Popen(running, stdout=out, stderr=out) as ycsb:
        try:
            wait_for("YCSB to begin", lambda: "Maximum execution time specified" in path.read_text())
            time.sleep(seconds / 4)
            first_ms, cpu_before = time.time() * 1000, cpu_seconds(cluster)
            time.sleep(seconds / 4)
            end_ms, cpu = time.time() * 1000, cpu_seconds(cluster) - cpu_before
            cluster.kill_leader(TABLE)
            killed_ms = time.time() * 1000
            ycsb.wait(seconds + 120)
        finally:
            ycsb.kill()
    cluster.restore()
    said = path.read_text()
    ended = operations(said)
    # A read-modify-write is listed three times: as itself, as its read and as its update.
    steady = sum(-1 if kind == "READ-MODIFY-WRITE" else 1 for kind, ms, _ in ended if first_ms <= ms < end_ms)
    later_us = [us for _, ms, us in ended if ms >= killed_ms]
    if not later_us:
        sys.exit(f"no operation ended after the kill:\n{said[-3000:]}")
    rate = float(re.search(r"Throughput\(ops/sec\), ([\d.]+)", said)[1])
    return {"operations a second": rate, "steady: operations a second": steady * 1000 / (end_ms - first_ms),
            "steady: servers' CPU an operation, us": cpu * 1e6 / max(steady, 1), "gap, s": max(later_us) / 1e6,
            "failed": failed_count(said)}


async def has_rejoined(server: LocalServer) -> bool:
    probe = Probe([], {}, 10)
    try:
        state = await probe.server(server).consensus(server.uuid, [])
    finally:
        await probe.cluster.close()
    return all(tablet.cstate.leader_uuid for tablet in state.tablets)


def run_kills(cluster: LocalCluster, count: int, seconds: int, threads: int) -> tuple[list[float], list[float], int]:
    """Kill up to `count` leaders in one run. Returns YCSB's gaps, our client's, and the count of failed operations."""
    path, killed_ms, own_gaps_s = cluster.folder / "ycsb-kills.txt", [], []
    running = command(cluster, "-t", **WORKLOADS["a"], recordcount=row_count(cluster), threadcount=threads,
                      operationcount=seconds * OPERATIONS_PER_S_MAX, target=KILLS_OPERATIONS_PER_S,
                      maxexecutiontime=seconds, measurementtype="raw")
    with cluster.connect() as client, path.open("wb") as out, \
            subprocess.Popen(running, stdout=out, stderr=out) as ycsb:
        try:
            table = client.table(TABLE)
            rows = pa.table(table.scanner().to_arrow())
            rows = rows.take(list(range(0, len(rows), len(rows) // 20)))        # some of each tablet
            table.upsert_arrow(rows)
            wait_for("YCSB to begin", lambda: "Maximum execution time specified" in path.read_text())
            last_s = time.monotonic() + seconds - 2
            time.sleep(WARM_UP_S)
            while len(killed_ms) < count and time.monotonic() < last_s:
                leader = cluster.leader(TABLE, len(killed_ms) % COMMON["kudu_pre_split_num_tablets"])
                killed_ms.append(time.time() * 1000)
                cluster.kill(leader)
                table.upsert_arrow(rows)
                own_gaps_s.append(time.time() - killed_ms[-1] / 1000)
                cluster.restart(leader)
                wait_for("the server to rejoin", lambda server=leader: asyncio.run(has_rejoined(server)))
            ycsb.wait(seconds + 120)
        finally:
            ycsb.kill()
    said, gaps_s = path.read_text(), [0.0] * len(killed_ms)
    for _, ms, us in operations(said):
        if kills := bisect.bisect(killed_ms, ms):
            gaps_s[kills - 1] = max(gaps_s[kills - 1], us / 1e6)
    if not gaps_s or not gaps_s[-1]:
        sys.exit(f"no operation ended after the last kill:\n{said[-3000:]}")
    return gaps_s, own_gaps_s, failed_count(said)


def print_kills(engine: str, cluster: LocalCluster, count: int, seconds: int, threads: int) -> None:
    gaps_s: dict[str, list[float]] = {"YCSB": [], "our client": []}
    failed = 0
    while left := count - len(gaps_s["YCSB"]):
        of_ycsb, of_client, newly_failed = run_kills(cluster, left, min(seconds, WARM_UP_S + 3 + left), threads)
        gaps_s["YCSB"] += of_ycsb
        gaps_s["our client"] += of_client
        failed += newly_failed
    print(f"{engine}: gaps after {count} kills, {failed} operations failed".ljust(50),
          *(f"{head:>8}" for head in ("median", "longest", *(f"<= {bound:g}" for bound in GAP_BOUNDS_S))))
    for name, gaps in gaps_s.items():
        places = [bisect.bisect_left(GAP_BOUNDS_S, gap) for gap in gaps]
        print(f"  {name + ', s':48} {statistics.median(gaps):8.3f} {max(gaps):8.3f}",
              *(f"{places.count(place):8}" for place in range(len(GAP_BOUNDS_S))), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ycsb", type=Path)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=30, help="of each workload")
    parser.add_argument("--threads", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    parser.add_argument("--engines", nargs="+", choices=("ours", "real"), default=("ours", "real"))
    parser.add_argument("--kills", type=int, default=0, help="measure only the gaps after this many kills")
    options = parser.parse_args()
    subprocess.run(["javac", "-nowarn", "-cp", class_path(JARS), "-d", CLASSES, options.ycsb / BINDING], check=True)
    with contextlib.ExitStack() as running:
        clusters = {engine: running.enter_context(LocalCluster(3, engine=engine)) for engine in options.engines}
        for cluster in clusters.values():
            load_rows(cluster, options.records)
        if options.kills:
            for engine, cluster in clusters.items():
                print_kills(engine, cluster, options.kills, options.seconds, options.threads)
            return
        for name in options.workloads:
            rounds: dict[str, list[Figures]] = {engine: [] for engine in clusters}
            for number in range(options.rounds):
                for engine in reversed(clusters) if number % 2 else clusters:
                    rounds[engine].append(run_workload(clusters[engine], name, options.seconds, options.threads))
            print_rounds(f"workload {name.upper()}", rounds)


if __name__ == "__main__":
    main()
