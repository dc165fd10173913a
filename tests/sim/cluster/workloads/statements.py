"""Concurrent calls of update_where() and delete_where() on a few hot rows in several tablets."""
import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from support.models.ladder import COLUMNS, Climber, Ladder

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.errors import KuduTimedOut
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads.users import connected


@workload(weight=2)
def race_statements(run: Run, rng: random.Random) -> None:
    ladder, lock, ended = Ladder(), threading.Lock(), threading.Event()

    def report(*values: object) -> None:
        with lock:
            ladder.report(*values)

    def climb(own: random.Random) -> None:
        climber = Climber(table, own, report, timeout=60)
        while not ended.wait(own.choice((0, 0, 0, run.plan.duration_s / 4))):
            with contextlib.suppress(KuduTimedOut):
                climber.step()

    with connected(run, rng) as user, user.call("racing statements").judged(), ThreadPoolExecutor(5) as pool:
        table = create_table(user.client, f"ladder{next(run.model.numbers)}", COLUMNS, replicas=3,
                             partitioning=kudu.Partitioning().add_hash_partitions("name", 2))
        climbers = [pool.submit(climb, random.Random(rng.random())) for _ in range(rng.choice((3, 5)))]
        try:
            run.wait(run.plan.duration_s)
        finally:
            ended.set()
        run.epilogues.append(lambda later: ladder.check(later.client.table(table.name)))
        for climber in climbers:
            climber.result()
