"""Plays rounds until the time is up, samples the servers meanwhile, and reports."""
import csv
import itertools
import os
import threading
import time
import traceback
from collections import Counter
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from sim.cluster.world import note
from support.real_kudu import oracle

from soak.harness import print_counts, round_seeds
from soak.namespaces import usage
from soak.namespaces.ballast import Ballast
from soak.namespaces.network import Network
from soak.namespaces.rounds import Round, draw_round, load_actions
from soak.namespaces.servers import Cluster, NodeGroup, Server
from soak.namespaces.usage import Usage

# Servers remember responses for ten minutes, so that their memory grows for at least so long.
JUDGED_FROM_MINUTES = 30
SAMPLE_COUNT = 1000


def soak(directory: Path, minutes: float, round_s: float, seed: int, kudu: oracle.KuduBinaries | None,
         names: Collection[str]) -> bool:
    """Soaks the named clusters side by side. Returns whether all went well.

    The servers are left to the end of the namespaces.
    """
    load_actions()
    network, clusters = Network(directory), []
    if Cluster.name in names:
        clusters.append(Cluster(network, directory, kudu))
    if NodeGroup.name in names:
        clusters.append(NodeGroup(network, directory))
    sampler = _Sampler([server for cluster in clusters for server in cluster.servers], directory / "usage.csv",
                       max(1, 60 * minutes / SAMPLE_COUNT))
    executor = ThreadPoolExecutor()
    futures = {executor.submit(_play_rounds, network, cluster, minutes, round_s, seed): cluster for cluster in clusters}
    try:
        results = {futures[future].name: future.result() for future in as_completed(futures)}
    except Exception:
        traceback.print_exc()
        os._exit(1)     # An ordinary exit would wait for the other cluster's rounds.
    for name, (counts, _) in results.items():
        print(f"counts of the {name}")
        print_counts(counts)
    violation_count, growing = sum(count for _, count in results.values()), _report(sampler.stop())
    if minutes < JUDGED_FROM_MINUTES:
        print(f"{violation_count} violations; growth is judged only in runs of at least {JUDGED_FROM_MINUTES} minutes")
        return not violation_count
    print(f"{violation_count} violations; still growing in the second half: {', '.join(growing) or 'nothing'}")
    return not violation_count and not growing


def _play_rounds(network: Network, cluster: Cluster, minutes: float, round_s: float,
                 seed: int) -> tuple[Counter[str], int]:
    """Returns the rounds' counts, and the number of their violations."""
    rounds = (Round(draw_round(one, round_s, cluster), network, cluster) for one in round_seeds(seed, minutes))
    first = next(rounds)
    first.start_cluster()
    ballast, counts, violation_count, began = Ballast(first.connect()), Counter(), 0, time.monotonic()
    for one in itertools.chain([first], rounds):
        title = f"round {one.plan.seed} of the {cluster.name}"
        note(title)
        one.play(ballast)
        counts.update(one.counts)
        violation_count += len(one.violations)
        elapsed_minutes = (time.monotonic() - began) / 60
        print("\n".join([f"{elapsed_minutes:6.1f} min: {title}, {len(one.violations)} violations", *one.violations]),
              flush=True)
    return counts, violation_count


def _report(samples: dict[Server, list[Usage]]) -> list[str]:
    """Returns what grows in our servers. Kudu's figures are printed for comparison."""
    print(f"{'median of each quarter':24}", *(f"{name:>23}" for name in Usage._fields))
    growing = []
    for server, own in samples.items():
        if len(own) >= 4:
            figures = zip(*usage.quarters(own), strict=True)
            columns = (" ".join(f"{value:5.0f}" for value in values) for values in figures)
            print(f"{str(server) + ' (no restarts)' * server.is_spared:24}", *columns)
            # What the process of a restarted server uses depends on when it last started. Only its disk accumulates.
            growing += [f"{name} of {server}" for name in usage.growing(own)
                        if not server.kudu and (server.is_spared or name == "disk_mib")]
        if len(own) < SAMPLE_COUNT / 4:
            growing.append(f"perhaps {server}, which has only {len(own)} samples")
    return growing


def _measure(server: Server) -> Usage | None:
    try:
        return usage.measure(server.process.pid, server.root, server.pooled_bytes())
    except OSError:
        return None


class _Sampler:
    """It also writes each sample to usage.csv."""

    def __init__(self, servers: list[Server], path: Path, interval_s: float) -> None:
        self._samples: dict[Server, list[Usage]] = {server: [] for server in servers}
        self._stopping = threading.Event()
        self._has_finished = False
        self._thread = threading.Thread(target=self._run, args=(path, interval_s), daemon=True)
        self._thread.start()

    def _run(self, path: Path, interval_s: float) -> None:
        with path.open("w", buffering=1, newline="") as file:
            writer = csv.writer(file)
            writer.writerow(["time", "server", *Usage._fields])
            while not self._stopping.wait(interval_s):
                for server, own in self._samples.items():
                    if server.should_run and (sample := _measure(server)):
                        own.append(sample)
                        writer.writerow([time.strftime("%H:%M:%S"), server, *(round(value, 1) for value in sample)])
        self._has_finished = True

    def stop(self) -> dict[Server, list[Usage]]:
        self._stopping.set()
        self._thread.join()
        assert self._has_finished, "the sampler has failed; its error is in the timeline"
        return self._samples
