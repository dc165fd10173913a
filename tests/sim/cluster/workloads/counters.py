"""Conditional writes, increments and atomic batches on one hot row, whose history must be linearizable."""
import random

from support.servers.counters import COLUMNS, Counter, errors_of

from kudu_servers.local.tables import create_table
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads.users import connected


@workload(weight=3)
def count_conditionally(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user, user.call("using a counter").judged():
        table, counter = create_table(user.client, f"counter{next(run.model.numbers)}", COLUMNS, replicas=3), Counter()
        if not errors_of(table, table.new_insert({"id": 0, "n": 0})):
            with counter.running([table] * rng.choice((3, 6)), pause_s=run.plan.duration_s / 8):
                run.wait(run.plan.duration_s)
            run.epilogues.append(lambda later: counter.check(later.client.table(table.name)))
