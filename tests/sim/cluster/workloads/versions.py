"""Upserts that arrive out of order in a table with a version column. A row must keep the greatest version."""
import random
from collections import defaultdict

import kudu_storage.client as kudu
from kudu_storage import schema_of
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.users import User, connected

_KEYS = range(3)
_ROUNDS = 25


class _Versions:
    """By key, the rows that were sent, and the greatest version that was acknowledged."""

    def __init__(self) -> None:
        self._sent: dict[int, set[tuple]] = defaultdict(set)
        self._acknowledged: dict[int, int] = {}

    def write(self, user: User, table: kudu.Table, rng: random.Random) -> None:
        for _ in range(_ROUNDS):
            key = rng.choice(_KEYS)
            step = rng.choice((-300, -1, 0, 1, 2, 300))
            row = key, self._acknowledged.get(key, 0) + step, next(user.run.model.numbers)
            if step > 0 or key not in self._acknowledged:
                self._sent[key].add(row)
            else:
                user.run.counts["stale upserts"] += 1
            with user.call("an upsert with a version").judged():
                table.upsert(row)
                self._acknowledged[key] = max(row[1], self._acknowledged.get(key, row[1]))
                user.run.acknowledged.set()
                self.check(table)
            if not user.run.wait(rng.choice((0, 0, 3)) * user.run.plan.duration_s / _ROUNDS):
                return

    def check(self, table: kudu.Table) -> None:
        least = dict(self._acknowledged)
        for key, row in zip(least, table.get_many(list(least)), strict=True):
            if row is None or row[1] < least[key] or tuple(row) not in self._sent[key]:
                raise Violation(f"a row lacks its greatest version\n{table.name}: {row} after version {least[key]}")


@workload(weight=1.5)
def upsert_versions(run: Run, rng: random.Random) -> None:
    name, versions = f"versions{next(run.model.numbers)}", _Versions()
    with connected(run, rng) as user, user.call("creating a table with a version column").judged():
        is_altered = rng.random() < 0.3
        user.client.create_table(name, schema_of({"id": "int64 key", "version": "int64", "value": "int64"}),
                                 kudu.Partitioning().set_range_partition_columns("id"), n_replicas=3,
                                 version_column=None if is_altered else "version",
                                 extra_configs={"kudu.table.history_max_age_sec": "900"})
        table = user.client.table(name)
        if is_altered:
            table = user.client.new_table_alterer(table).set_version_column("version").alter()
        other = run.start_thread(user.host, versions.write, user, table, random.Random(rng.random()))
        versions.write(user, table, rng)
        other.join()
        run.epilogues.append(lambda later: versions.check(later.client.table(name)))
