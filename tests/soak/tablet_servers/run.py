"""Tablet servers under a real master, three workloads, and one fault after the other.

    python -m soak tablet_servers --minutes 60 [--rate 8] [--rest 5] [--seed N] [--dir DIR]

A round makes a cluster, goes through the faults in a seeded order, and judges what clients saw, all logs, and the
replicas' checksums. Rounds take the --shapes in turn. The directory of a round that breaks is kept, with the servers'
logs and `faults.log`; the next round begins all the same. The seed decides the faults, not the moments that they meet.
"""
import argparse
import asyncio
import itertools
import os
import re
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from random import Random
from typing import NamedTuple

from support.real_kudu import oracle

from kudu_storage.client import aio
from soak.harness import Broken, print_counts, round_seeds, run_directory
from soak.tablet_servers import faults, history, maintenance
from soak.tablet_servers.exactly_once import ExactlyOnce
from soak.tablet_servers.linked_list import LinkedList
from soak.tablet_servers.logs import LogVerifier
from soak.tablet_servers.registers import Registers
from soak.tablet_servers.stage import NotYet, Stage, name_of
from soak.tablet_servers.workload import repeat

# Elections, flushes and the collection of logs come within seconds.
TSERVER_FLAGS = ("--raft_heartbeat_interval_ms=200", "--heartbeat_interval_ms=300", "--log_segment_size_mb=1",
                 "--flush_threshold_mb=1", "--flush_threshold_secs=1", "--tablet_history_max_age_sec=3600")


class Shape(NamedTuple):
    ours: int
    real: int
    replicas: int

    @property
    def fault_kinds(self) -> list[str]:
        return [kind for kind in faults.KINDS if kind != "move_replica" or self.ours + self.real > self.replicas]


@dataclass(frozen=True)
class Plan:
    """Of a round. rate: steps of the list a second, which the other clients follow. rest_s: between two faults."""

    shape: Shape
    faults: Sequence[str]
    seed: int
    rate: float = 25.0
    rest_s: float = 0.0
    patience_s: float = 120.0
    judge_real_reads: bool = False
    tserver_flags: Sequence[str] = ()


def run_round(kudu: oracle.KuduBinaries, directory: Path, plan: Plan, counts: Counter[str]) -> list[history.Operation]:
    """Adds to the counts, and gives the history that is still to be judged. Raises AssertionError, also in a group."""
    cluster = oracle.MiniCluster(kudu, directory, plan.shape.real, ours=plan.shape.ours,
                                 tserver_flags=[*TSERVER_FLAGS, *plan.tserver_flags])
    logs = LogVerifier(server.root for server in cluster.tservers)
    try:
        cluster.start()
        operations = asyncio.run(_play(cluster, plan, logs, counts))
        counts["tablets with equal checksums"] += len(cluster.checksums(plan.patience_s))
    finally:
        cluster.kill()
    logs.look(servers_run=False)
    for tablet_id, log in logs.tablets.items():
        log.verify(tablet_id)
        counts["committed indexes verified"] += len(log.committed)
        counts["terms with commits"] += len(set(log.committed.values()))
        counts["operations replaced"] += log.replaced_count
    for path in (path for server in cluster.ours for path in server.log_paths):
        # A replica that fails is replaced by a copy, so that clients may never notice.
        if found := re.search(r"(?ms)^(E\d{8} |Traceback).{,3000}", path.read_text(errors="replace")):
            raise Broken(f"{path} tells of an error: {found[0]}")
    return operations


async def _play(cluster: oracle.MiniCluster, plan: Plan, logs: LogVerifier,
                counts: Counter[str]) -> list[history.Operation]:
    async with aio.connect(cluster.master_address, admin_timeout=plan.patience_s) as client:
        stage = Stage(cluster, client, counts, replicas=plan.shape.replicas, patience_s=plan.patience_s,
                      exact_reads=plan.judge_real_reads or not plan.shape.real)
        registers = Registers(stage, Random(plan.seed))
        workloads = [LinkedList(stage, Random(plan.seed)), registers, ExactlyOnce(stage, Random(plan.seed))]
        await asyncio.gather(*(workload.create() for workload in workloads))
        await stage.settle()
        ended = asyncio.Event()
        async with asyncio.TaskGroup() as clients:
            for step, share in (client for workload in workloads for client in workload.clients()):
                clients.create_task(repeat(step, share * plan.rate, ended))
            await _inject(stage, faults.Faults(stage, workloads, Random(plan.seed)), plan, logs)
            ended.set()
        await stage.settle()
        for workload in workloads:
            await workload.verify()
        return registers.history


async def _inject(stage: Stage, injector: faults.Faults, plan: Plan, logs: LogVerifier) -> None:
    random, cluster = Random(plan.seed), stage.cluster
    tablets = [(name, tablet) for name in sorted(stage.tablets) for tablet in stage.tablets[name]]
    background = maintenance.ReplicaMaintenance((server.root for server in cluster.ours or cluster.tservers),
                                                stage.counts)
    await injector.progress()
    for kind in plan.faults:
        background.look(stage.groups)
        await asyncio.sleep(random.uniform(0, 2 * plan.rest_s))
        background.look(stage.groups)
        logs.look(servers_run=True)
        table, tablet = random.choice(tablets)
        group = stage.groups[tablet]
        with (cluster.folder / "faults.log").open("a") as reported:
            print(datetime.now().time(), kind, table, tablet, *map(name_of, group.members), file=reported)
        await getattr(injector, kind)(group)
        await injector.progress()
        await stage.settle()
        stage.counts[f"faults: {kind}"] += 1
        if kind in faults.COPYING:
            background.forget()

    async def kept_up() -> None:
        background.look(stage.groups)
        if missing := [kind for kind in maintenance.KINDS if not stage.counts[kind]]:
            raise NotYet(f"no {' and no '.join(missing)}")

    await stage.until("work in the background", kept_up)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--shapes", nargs="+", type=lambda text: Shape(*map(int, text.split(","))),
                        default=[Shape(4, 0, 3), Shape(5, 0, 5), Shape(2, 2, 3)], metavar="OURS,REAL,REPLICAS")
    parser.add_argument("--faults", type=int, default=24, help="in a round")
    parser.add_argument("--kinds", nargs="+", choices=faults.KINDS, help="default: all")
    parser.add_argument("--rate", type=float, default=8, help="steps of the list a second; other clients follow it")
    parser.add_argument("--rest", type=float, default=5, help="mean seconds between two faults")
    parser.add_argument("--patience", type=float, default=Plan.patience_s, help="seconds that any wait may take")
    parser.add_argument("--judge-real-reads", action="store_true", help="also during faults, which real Kudu may fail")
    parser.add_argument("--tserver-flag", action="append", default=[], help="e.g. --tserver-flag=--log_force_fsync_all")


def _plan(options: argparse.Namespace, shape: Shape, seed: int) -> Plan:
    kinds = [kind for kind in shape.fault_kinds if kind in (options.kinds or faults.KINDS)]
    chosen = Random(seed).sample(kinds * -(-options.faults // len(kinds)), options.faults)
    return Plan(shape, chosen, seed, options.rate, options.rest, options.patience, options.judge_real_reads,
                options.tserver_flag)


def main(options: argparse.Namespace) -> int:
    kudu = oracle.find_kudu()
    if kudu is None:
        sys.exit(f"needs the real Kudu: {oracle.HOW_TO_GET}")
    try:
        history.checker()
    except history.NoChecker as error:
        sys.exit(str(error))
    total: Counter[str] = Counter({"rounds broken": 0})
    began = time.monotonic()
    for seed, shape in zip(round_seeds(options.seed, options.minutes), itertools.cycle(options.shapes)):
        counts = Counter[str]()
        try:
            with run_directory(options, seed) as directory:
                operations = run_round(kudu, directory, _plan(options, shape, seed), counts)
                history.require_linearizable(operations, directory)
        except KeyboardInterrupt:
            break
        except Exception:
            traceback.print_exc(limit=-2)
            total["rounds broken"] += 1
            print(f"seed {seed}, {shape}: BROKEN", flush=True)
        else:
            total.update({**counts, "rounds passed": 1, "operations found linearizable": len(operations)})
            print(f"seed {seed}, {shape}: passed", flush=True)
    seconds = time.monotonic() - began
    print(f"{seconds / 60:.1f} minutes at {sum(os.times()[:4]) / seconds:.2f} cores; counted in rounds that passed:")
    print_counts(total)
    return 1 if total["rounds broken"] else 0
