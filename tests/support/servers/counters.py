"""A counter in one row, which several clients raise in every conditional way, and the check of their history."""
import itertools
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from sim.history import History
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.errors import KuduBadStatus, KuduTimedOut

COLUMNS = {"id": "int64 key", "n": "int64", "note": "string"}
_UNKNOWN = (3, 14)      # NOT_SUPPORTED, if Kudu has come to lead, and TIMED_OUT


def errors_of(table: kudu.Table, *operations: kudu.WriteOperation, atomic: bool = False) -> list[kudu.KuduError]:
    """Flush the operations together."""
    session = table.client.new_session(timeout_ms=60_000, atomic=atomic)
    for operation in operations:
        session.apply(operation)
    try:
        session.flush()
    except KuduBadStatus:
        return session.get_pending_errors()[0]
    return []


def create_counter(client: kudu.Client, name: str = "counter", **options: int) -> kudu.Table:
    table = create_table(client, name, COLUMNS, **options)
    assert not errors_of(table, table.new_insert({"id": 0, "n": 0}))
    return table


class Counter:
    """Row 0 has the count. A failed comparison is a read of it. An atomic batch also inserts a row as its receipt."""

    def __init__(self) -> None:
        self.history = History()
        self._lock, self._clock = threading.Lock(), itertools.count(1)
        self._seen = 0
        self._receipts: dict[int, bool] = {}        # whether each must exist

    def step(self, table: kudu.Table, rng: random.Random) -> None:
        kind = rng.choice(("increment", "increment", "swap", "atomic", "plain"))
        if kind == "plain":
            errors = errors_of(table, table.new_update({"id": 0, "note": "plain"}))
            assert all(one.code in _UNKNOWN for one in errors), errors
            return
        with self._lock:
            number, expected = self.history.invoke(True, next(self._clock)), self._seen
        if kind == "increment":
            try:
                count = table.increment(0, {"n": 1}, timeout=60)["n"]
            except (KuduTimedOut, kudu.KuduNotSupported):
                return
        else:
            receipt = [table.new_insert({"id": number + 1})] if kind == "atomic" else []
            errors = errors_of(table, *receipt, table.new_update({"id": 0, "n": expected + 1}, expect={"n": expected}),
                               atomic=bool(receipt))
            if errors and errors[0].code in _UNKNOWN:
                return
            assert not errors or errors[0].current not in (None, {"n": expected}), errors
            count = errors[0].current["n"] if errors else expected + 1
            self.history.calls[number].is_add = not errors
            self._receipts[number + 1] = bool(receipt) and not errors
        with self._lock:
            self.history.applied(number, count, next(self._clock))
            self._seen = max(self._seen, count)

    def read(self, table: kudu.Table, *, as_range: bool = False) -> None:
        """Add a default lookup of the count to the history."""
        with self._lock:
            number = self.history.invoke(False, next(self._clock))
        row = table.get_range(0, 1, timeout=60)[0] if as_range else table.get(0, timeout=60)
        with self._lock:
            self.history.applied(number, row["n"], next(self._clock))

    @contextmanager
    def running(self, tables: list[kudu.Table], pause_s: float) -> Iterator[None]:
        """Within the block, one thread for each of the handles takes steps."""
        ended = threading.Event()

        def work(seed: int) -> None:
            rng = random.Random(seed)
            while not ended.wait(rng.choice((0, 0, 0, pause_s))):
                self.step(tables[seed], rng)

        with ThreadPoolExecutor(len(tables)) as pool:
            workers = [pool.submit(work, seed) for seed in range(len(tables))]
            try:
                yield
            finally:
                ended.set()
                for worker in workers:
                    worker.result()

    def progress(self) -> Callable[[], bool]:
        """Return a condition that holds once the count has risen from its present value."""
        before = self._seen
        return lambda: self._seen > before + 10

    def wait_for_progress(self) -> None:
        wait_until(self.progress(), "a higher count")

    def check(self, table: kudu.Table) -> None:
        number = self.history.invoke(False, next(self._clock))
        self.history.applied(number, table.increment(0, {"n": 0})["n"], next(self._clock))
        self.history.check()
        assert [row is not None for row in table.get_many(self._receipts)] == list(self._receipts.values())
