"""The log cache at its limit, with its hit rate and peak memory. cache_work.py has the workloads."""
import statistics

import pytest

from bench.log.beside_c import in_table, measure
from bench.log.compare.cells import Cell
from bench.log.compare.measure import Result

ENTRY_BYTES = 1024
BATCH = 64
BATCH_MEMORY_BYTES_MAX = 2 * BATCH * ENTRY_BYTES      # The cache evicts whole batches, and counts their overhead.


def measure_at_limit(request: pytest.FixtureRequest, kind: str, workload: str) -> list[Result]:
    """Measure a workload, and fail unless each round filled the cache to its limit, and no further."""
    runs = measure(request, Cell(workload, kind, ("kudu", "c"), entry_bytes=ENTRY_BYTES, batch=BATCH, mode=workload))
    for run in runs:
        assert run["entries"] * ENTRY_BYTES >= 2 * run["cache_limit_bytes"], "the workload is too small to evict"
        assert 0 <= run["cache_limit_bytes"] - run["cache_peak_bytes"] < BATCH_MEMORY_BYTES_MAX
        assert run["hit_rate"] <= run["best_hit_rate"]
    request.getfixturevalue("benchmark").extra_info.update(
        hit_rate=statistics.median(run["hit_rate"] for run in runs),
        **{name: max(run[name] for run in runs)
           for name in ("cache_limit_bytes", "cache_peak_bytes", "memory_rise_bytes", "best_hit_rate")})
    return runs


@in_table("Log cache: appending 1KiB x 64 while followers read; C only appends")
@pytest.mark.parametrize(("workload", "has_misses"), [
    pytest.param("eviction", False, id="eviction at the limit"),
    pytest.param("slow-follower", True, id="slow follower"),
    pytest.param("above-limit", True, id="lag just above the limit"),
    pytest.param("many-logs", True, id="16 logs, one limit")])
def test_appending_with_followers(request: pytest.FixtureRequest, workload: str, has_misses: bool) -> None:
    for run in measure_at_limit(request, "replicate", workload):
        assert run["hit_rate"] > 0.7 * run["best_hit_rate"]
        assert (run["hit_rate"] < 1) == has_misses


@in_table("Log cache: fault-in for a follower that reads the whole log; C reads and verifies checksums")
@pytest.mark.parametrize("workload", [pytest.param("warm", id="from the page cache"),
                                      pytest.param("cold", id="from disk")])
def test_fault_in(request: pytest.FixtureRequest, workload: str) -> None:
    for run in measure_at_limit(request, "fault_in", workload):
        assert run["hit_rate"] <= run["cache_limit_bytes"] / (run["entries"] * ENTRY_BYTES)
