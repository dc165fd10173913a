"""Rebalancing, a rolling restart and a decommission, each under a writer that must not fail.

    KUDU_BIN_DIR=$(.ci/fetch-kudu) python bench cluster.operations rebalance [--engine real] [--tablets 300]
    python bench cluster.operations restart decommission

`rebalance`: three tablet servers hold the tablets, with three replicas each, and a fourth is empty. Our command and
Kudu's take turns, each on a fresh cluster, with their default flags. The time is that of the whole process.

The writer sends a batch of ten rows every 20 ms and waits for it. Its longest batch is the gap that users would see.
"""
import argparse
import json
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from support.real_kudu.oracle import require_kudu, wait_for
from support.servers.steady_writer import SteadyWriter

from bench.shared.rounds import Figures, print_rounds
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table


def ours(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "kudu_storage", *arguments], capture_output=True, text=True,
                          check=check)


def wait_healthy(cluster: LocalCluster) -> None:
    wait_for("ksck", lambda: ours("cluster", "ksck", cluster.master_addresses, check=False).returncode == 0, 600)


@contextmanager
def three_of_four(engine: str, tablet_count: int) -> Iterator[LocalCluster]:
    """A cluster whose last tablet server is empty."""
    with LocalCluster(4, engine=engine, master_flags={"max_create_tablets_per_ts": 0,
                                                      "log_force_fsync_all": False}) as cluster:
        ours("tserver", "state", "enter_maintenance", cluster.master_addresses, cluster.tservers[-1].uuid)
        with cluster.connect(admin_timeout_ms=600_000) as client:
            create_table(client, "events", {"id": "int64 key"}, buckets=tablet_count, replicas=3)
        ours("tserver", "state", "exit_maintenance", cluster.master_addresses, cluster.tservers[-1].uuid)
        wait_healthy(cluster)
        yield cluster


def rebalance(cluster: LocalCluster, tool: str) -> Figures:
    arguments, began = ("cluster", "rebalance", cluster.master_addresses), time.monotonic()
    done = ours(*arguments) if tool == "ours" else require_kudu().run(*arguments, timeout_s=3600, check=True)
    seconds = time.monotonic() - began
    listed = json.loads(ours("table", "list", cluster.master_addresses, "--list_tablets",
                             "--list_table_output_format=json").stdout)
    counts = Counter(replica["uuid"] for tablet in listed["tables"][0]["tablet_with_partition"]
                     for replica in tablet["replica_info"])
    per_server = [counts[server.uuid] for server in cluster.tservers]
    return {"seconds": seconds, "moves": int(re.search(r"moved (\d+) replicas", done.stdout)[1]),
            "skew": max(per_server) - min(per_server)}


def restart(cluster: LocalCluster, _: str) -> Figures:
    began = time.monotonic()
    for server in cluster.tservers[:3]:
        ours("tserver", "state", "enter_maintenance", cluster.master_addresses, server.uuid)
        quiesce = ("tserver", "quiesce", "start", server.address, "--error_if_not_fully_quiesced")
        wait_for("quiescing", lambda quiesce=quiesce: ours(*quiesce, check=False).returncode == 0)
        cluster.stop(server)
        cluster.restart(server)
        wait_healthy(cluster)
        ours("tserver", "state", "exit_maintenance", cluster.master_addresses, server.uuid)
    return {"seconds": time.monotonic() - began}


def decommission(cluster: LocalCluster, _: str) -> Figures:
    began = time.monotonic()
    ours("tserver", "decommission", cluster.master_addresses, cluster.tservers[0].uuid)
    seconds = time.monotonic() - began
    cluster.stop(cluster.tservers[0])
    wait_healthy(cluster)
    return {"seconds": seconds}


OPERATIONS = {operation.__name__: operation for operation in (rebalance, restart, decommission)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("operations", nargs="+", choices=OPERATIONS)
    parser.add_argument("--engine", choices=["ours", "real"], default="ours", help="the kind of servers")
    parser.add_argument("--tablets", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for name in options.operations:
        rounds: dict[str, list[Figures]] = {"ours": [], "Kudu": []} if name == "rebalance" else {"ours": []}
        for _ in range(options.rounds):
            for tool, figures in rounds.items():
                with three_of_four(options.engine, options.tablets) as cluster, \
                        SteadyWriter(cluster, "events") as writer:
                    figures.append(OPERATIONS[name](cluster, tool))
                figures[-1]["longest write, s"] = writer.longest_write_s
        print_rounds(f"{name} on {options.engine} servers", rounds)


if __name__ == "__main__":
    main()
