"""What a service does with a table: transactions, rows that expire, and pages of rows that were inserted in order."""
import contextlib
import datetime
import random
import time
from collections import Counter

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.client.staging import HOLD_S
from kudu_storage.errors import OutcomeUnknown, TransactionAborted, WaitTimeout
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.users import User, connected

_ACCOUNTS = range(3)
_ROUNDS = 12
_LONG_AGO, _FAR_AHEAD = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (1980, 2300))


def _table(user: User, name: str, columns: dict[str, str], tablet_count: int = 1) -> kudu.Table:
    partitioning = kudu.Partitioning().add_hash_partitions("id", tablet_count) if tablet_count > 1 \
        else kudu.Partitioning().set_range_partition_columns([])
    return create_table(user.client, f"{name}{next(user.run.model.numbers)}", {"id": "int64 key", **columns},
                        replicas=3, partitioning=partitioning)


def _rounds(run: Run, rng: random.Random):
    for number in range(_ROUNDS):
        yield number
        if not run.wait(rng.choice((0, 0, 3)) * run.plan.duration_s / _ROUNDS):
            return


class _Ledger:
    """Each transfer changes two balances, and adds a row that says so."""

    def __init__(self) -> None:
        self.committed: set[int] = set()
        self.aborted: set[int] = set()

    def transfer(self, user: User, table: kudu.Table, rng: random.Random) -> None:
        for _ in _rounds(user.run, rng):
            number, (source, target) = len(_ACCOUNTS) + next(user.run.model.numbers), rng.sample(_ACCOUNTS, 2)
            with user.call("a transaction").judged(), contextlib.suppress(OutcomeUnknown):
                try:
                    with table.transaction(timeout=60) as t:
                        balances = [row["balance"] for row in t.get_range(upper=len(_ACCOUNTS))]
                        if sum(balances):
                            raise Violation(f"a transaction has seen a part of another\n{table.name}: {balances}")
                        t.update({"id": source, "balance": balances[source] - 1})
                        t.increment(target, {"balance": 1})
                        t.insert({"id": number, "source": source, "target": target})
                        if rng.random() < 0.25:     # Its process stands still.
                            t._staging._has_ended.set()
                            time.sleep(2 * HOLD_S)
                    self.committed.add(number)
                    user.run.acknowledged.set()
                except (TransactionAborted, WaitTimeout):
                    self.aborted.add(number)
                    user.run.counts["aborted transactions"] += 1

    def check(self, table: kudu.Table) -> None:
        rows = table.get_range()
        accounts, transfers = rows[:len(_ACCOUNTS)], rows[len(_ACCOUNTS):]
        numbers = {row["id"] for row in transfers}
        if wrong := (self.committed - numbers) | (self.aborted & numbers):
            raise Violation(f"a transaction's outcome is not the one that it has reported\n{table.name}: {wrong}")
        balances = Counter(row["target"] for row in transfers)
        balances.subtract(row["source"] for row in transfers)
        if any(row["balance"] != balances[row["id"]] for row in accounts):
            raise Violation(f"a transaction has lost an update\n{table.name}: {rows}")


@workload(weight=2)
def transfer_in_transactions(run: Run, rng: random.Random) -> None:
    ledger = _Ledger()
    with connected(run, rng) as user, user.call("creating accounts").judged():
        table = _table(user, "accounts", {"balance": "int64", "source": "int64", "target": "int64"})
        for account in _ACCOUNTS:
            table.increment(account, {"balance": 0}, create=True)
        run.epilogues.append(lambda later: ledger.check(later.client.table(table.name)))
        others = [run.start_thread(user.host, ledger.transfer, user, table, random.Random(rng.random())) for _ in "12"]
        for other in others:
            other.join()


@workload()
def expire_rows(run: Run, rng: random.Random) -> None:
    def check(table: kudu.Table) -> None:
        if has_ttl:
            check_rows(table)
        table.new_table_alterer().set_ttl(None).alter()     # That must end its tasks on the servers.

    def check_rows(table: kudu.Table) -> None:
        table.expire_rows(timeout=60)
        rows = table.get_range()
        if not refreshed <= {row["id"] for row in rows} or any(row["seen"] == _LONG_AGO for row in rows):
            raise Violation(f"the wrong rows have expired\n{table.name}: {rows} after refreshing {refreshed}")
        if table.stats()["ttl"]["column"] != "seen":
            raise Violation(f"a table has lost its ttl\n{table.name}")

    refreshed: set[int] = set()
    has_ttl = False
    with connected(run, rng) as user, user.call("expiring rows").judged():
        table = _table(user, "visitors", {"seen": "timestamp"}, rng.choice((1, 2)))
        run.epilogues.append(lambda later: check(later.client.table(table.name)))
        table.new_table_alterer().set_ttl(("seen", 10)).alter(timeout=60)
        has_ttl = True
        for number in _rounds(run, rng):
            table.upsert_many([(key, _LONG_AGO) for key in range(10 * number, 10 * number + 10)])
            time.sleep(rng.choice((0, 0.5, 1)))
            table.upsert((10 * number, _FAR_AHEAD))
            refreshed.add(10 * number)


@workload()
def page_through_ordered_inserts(run: Run, rng: random.Random) -> None:
    def insert(own: random.Random) -> None:
        with user.call("inserting in order").judged():
            for _ in _rounds(run, own):
                for _ in range(8):
                    table.insert((len(acknowledged),))
                    acknowledged.append(len(acknowledged))

    def read(least: int, rows: list) -> list[int]:
        if (ids := sorted(row["id"] for row in rows if row)) != list(range(max(least, len(ids)))):
            raise Violation(f"a read of several tablets has skipped a row\n{table.name}: {ids} after {least} rows")
        return ids

    acknowledged: list[int] = []
    with connected(run, rng) as user, connected(run, rng) as reader, user.call("paging").judged():
        (table := _table(user, "events", {}, 3)).set_history_seconds("1h", timeout=60)
        writer = run.start_thread(user.host, insert, random.Random(rng.random()))
        try:
            theirs = reader.client.table(table.name)
            for _ in _rounds(run, rng):
                since = theirs.now()
                read(len(acknowledged), theirs.get_range(descending=rng.random() < 0.5))
                read(len(acknowledged), theirs.get_many(range(8 * _ROUNDS)))
                least, until = len(acknowledged), theirs.now()
                read(least, theirs.get_range(at=since) + theirs.scanner().set_diff(since, until).to_rows())
        finally:
            writer.join()
