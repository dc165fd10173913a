"""One table that outlives all rounds and is overwritten again and again.

The simulation's tables are small and are dropped after each round. This one keeps flushes, compactions, history GC
and log GC busy on the same tablets for hours, and gives tablet copies something to copy.
"""
import itertools
import random

import pyarrow
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.excuses import Call
from sim.cluster.workloads.users import table_schema

import kudu_storage.client as kudu

NAME = "ballast"
_SLICE_COUNT, _SLICE_ROWS, _BLOB_BYTES = 20, 1000, 100


class Ballast:
    """A write sets the column "value" of all rows of one slice to a new number."""

    def __init__(self, client: kudu.Client) -> None:
        client.create_table(NAME, table_schema(), kudu.Partitioning().add_hash_partitions("key", 4), n_replicas=3)
        self._table, self._numbers = client.table(NAME), itertools.count()
        self._acknowledged: dict[int, int] = {}
        self._unknown: set[int] = set()     # these writes have failed, and may yet arrive

    def overwrite(self, run: Run, rng: random.Random) -> None:
        """One slice a second, until the round ends."""
        while run.wait(1):
            number = next(self._numbers)
            frame = pyarrow.table({"key": range(number % _SLICE_COUNT, _SLICE_COUNT * _SLICE_ROWS, _SLICE_COUNT),
                                   "value": [number] * _SLICE_ROWS,
                                   "blob": [rng.randbytes(_BLOB_BYTES) for _ in range(_SLICE_ROWS)]})
            self._unknown.add(number)
            with Call(run, "overwriting the ballast", is_strict=False).judged():
                if errors := self._table.upsert_arrow(frame, on_error="collect").errors:
                    raise Violation(f"an upsert is rejected\n{errors[0]}")
                self._unknown.remove(number)
                self._acknowledged[number % _SLICE_COUNT] = number

    def check_ballast(self, run: Run) -> None:
        scanner = self._table.scanner().set_read_mode("snapshot").set_projected_column_names(["key", "value"])
        found = dict(scanner.read_all_tuples())
        for first, number in self._acknowledged.items():
            for key in range(first, _SLICE_COUNT * _SLICE_ROWS, _SLICE_COUNT):
                if (value := found.get(key)) != number and value not in self._unknown:
                    raise Violation(f"an acknowledged write is lost\n{NAME}: key {key} has {value}, not {number}")
        run.counts["ballast rows checked"] += len(self._acknowledged) * _SLICE_ROWS
