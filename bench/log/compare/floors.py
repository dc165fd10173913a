"""The floor of a workload: the time of a Python program whose log would cost exactly what the C program costs.

It is C's time plus that of the same Python program with a log that does nothing (peers.Driver). If a workload needs
work that its C program leaves out, such as the syncs of an interval, C's time for that counts too. A log can pass the
floor only by sparing the kernel work, or by using a second core.
"""
import dataclasses

from bench.log.compare.cells import Cell
from bench.log.compare.measure import Bench, Result


def floor_of(bench: Bench, cell: Cell, ours: Result, limit: Result) -> float | None:
    """Measure the floor after a round, and return it over C's rate. It is None for a codec that C does not have."""
    def seconds_of(system: str, **changes: str) -> float:
        return 1 / bench.run_once(dataclasses.replace(cell, **changes), system, {})["entries_per_s"]

    limit_s = 1 / limit["entries_per_s"]
    if cell.compression not in ("none", "lz4"):
        return None
    # The cache's workloads run no Python for an entry, but their followers read what the cache lacks.
    if cell.kind == "fault_in":
        return 1.0
    if cell.kind == "replicate":
        return limit_s / (limit_s + (1 - ours["hit_rate"]) * seconds_of("c", kind="fault_in", mode="warm"))
    needed_s = seconds_of("c-interval") if cell.durability.startswith("interval") else limit_s
    return limit_s / (needed_s + seconds_of("driver", durability="os"))
