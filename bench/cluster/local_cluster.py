"""How long a local cluster takes to start and how much memory it holds, with our servers and with real ones.

    KUDU_BIN_DIR=$(.ci/fetch-kudu) python bench cluster.local_cluster [--runs 5] [--masters 1]

`up` counts from the command's start to its line "ready". The fixture counts from its first import in a new process to a
cluster that takes tables. Memory is the proportional set size of the servers and their keeper, with one table.
Real tablet servers call a master that was not yet up again after a second; here they do after 50 ms.
"""
import argparse
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from bench import command_of
from bench.shared.rounds import print_rounds

FLAGS = {"ours": [], "real": ["heartbeat_interval_ms=50"]}


def measure_up(engine: str, masters: int) -> dict[str, float]:
    command = [sys.executable, "-m", "kudu_storage", "up", "3", "--rpc-base-port=0", f"--masters={masters}",
               f"--engine={engine}", *(f"--tserver-flag={flag}" for flag in FLAGS[engine])]
    began, before = time.monotonic(), os.times()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
        if not any(line.startswith("ready ") for line in up.stdout):
            sys.exit("the cluster did not start")
        seconds = time.monotonic() - began
        up.terminate()
    return {"up 3, s": seconds, "up 3 and down, CPU s": sum(os.times()[2:4]) - sum(before[2:4])}


def measure_fixture(engine: str, masters: int) -> dict[str, float]:
    began = time.monotonic()
    from kudu_servers.local import LocalCluster

    with LocalCluster(3, masters=masters, engine=engine, tserver_flags=FLAGS[engine], partitions=True) as cluster:
        figures = {"fixture, s": time.monotonic() - began}
        from kudu_servers.local.tables import create_table

        with cluster.connect() as client:
            began = time.monotonic()
            create_table(client, "t", {"id": "int64 key"}, replicas=3)
            figures["table of 3 replicas, s"] = time.monotonic() - began
        pids = [server.pid for server in cluster.servers]
        pids.append(from_proc(pids[0], "status", "PPid"))
        figures["memory, MiB"] = sum(from_proc(pid, "smaps_rollup", "Pss") for pid in pids) / 1024
    return figures


def from_proc(pid: int, file: str, name: str) -> int:
    return int(re.search(rf"^{name}:\s*(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE)[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--masters", type=int, default=1)
    parser.add_argument("--fixture-of", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.fixture_of:
        print(json.dumps(measure_fixture(options.fixture_of, options.masters)))
        return
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)     # an installed package has its bytecode
    runs = {engine: [] for engine in (FLAGS if "KUDU_BIN_DIR" in os.environ else ["ours"])}
    for _ in range(options.runs + 1):       # the first run warms the caches
        for engine, figures in runs.items():
            output = subprocess.check_output([*command_of("cluster.local_cluster"), *sys.argv[1:],
                                              f"--fixture-of={engine}"])
            figures.append(measure_up(engine, options.masters) | json.loads(output))
    print_rounds("a local cluster", {engine: figures[1:] for engine, figures in runs.items()})


if __name__ == "__main__":
    main()
