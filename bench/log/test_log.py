"""Micro-benchmarks of reading and opening a log (pytest-benchmark). compare/run.py has ratios."""
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bench.log.compare import peers

READ_ENTRIES = 20_000

ABSENT = peers.missing("kudu")
needs_log = pytest.mark.skipif(ABSENT is not None, reason=f"kudu_storage.Log cannot be measured: {ABSENT}")


def entries_of(size_bytes: int, count: int) -> list[bytes]:
    pool = [random.Random(i).randbytes(size_bytes) for i in range(64)]
    return next(peers.make_batches(pool, 1, count))


def open_log(directory: Path) -> Any:
    from kudu_storage import Log  # type: ignore[attr-defined, unused-ignore]

    return Log.open(str(directory), create=True, durability="os", compression="none")


def open_peer(directory: Path) -> peers.KuduLog:
    return peers.KuduLog(directory, durable=False, compression="none")


@pytest.fixture
def filled(tmp_path: Path) -> Iterator[Any]:
    """A log of entries of 256 bytes, in batches of 100."""
    with open_log(tmp_path / "log") as log:
        entries = entries_of(256, 100)
        for _ in range(READ_ENTRIES // 100):
            log.append_many(entries).wait()
        yield log


def rate(benchmark: Any, entries: int) -> None:
    if benchmark.stats:     # absent under --benchmark-disable
        benchmark.extra_info["entries/s"] = round(entries / benchmark.stats["median"])


@needs_log
def test_sequential_read(benchmark: Any, filled: Any) -> None:
    read = benchmark(lambda: sum(1 for entry in filled.read(from_index=1) if bytes(entry.payload)))
    assert read == READ_ENTRIES
    rate(benchmark, READ_ENTRIES)


@needs_log
def test_read_of_1_mib_behind_the_cache(benchmark: Any, filled: Any) -> None:
    read = benchmark(lambda: sum(1 for _ in filled.read(from_index=1, max_bytes=1 << 20)))
    assert 0 < read < READ_ENTRIES


@needs_log
def test_random_read(benchmark: Any, filled: Any) -> None:
    picks = random.Random(1).choices(range(1, READ_ENTRIES + 1), k=500)
    found = benchmark(lambda: [next(iter(filled.read(from_index=i, max_bytes=1))).op_id.index for i in picks])
    assert found == picks
    rate(benchmark, len(picks))


@needs_log
def test_opening_after_a_clean_close(benchmark: Any, tmp_path: Path) -> None:
    with closing(open_peer(tmp_path / "log")) as peer:
        peer.grouped([entries_of(16384, 64)] * 64, 64)
        last = peer.log.last.index

    def reopen() -> int:
        with open_log(tmp_path / "log") as log:
            return int(log.last.index)

    assert benchmark.pedantic(reopen, rounds=10, warmup_rounds=1) == last
