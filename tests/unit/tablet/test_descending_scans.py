"""A descending scan returns the rows of the ascending one in reverse, and reads little more than it returns."""
import random
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from support.effort import tries
from support.tablet.scanned_table import ROWS, every_type, fill, key_of, record, write

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.rankings import Ranking, SortColumn
from kudu_storage.tablet.scans import descending_scan
from kudu_storage.tablet.scans.descending_scan import DescendingScan
from kudu_storage.tablet.scans.ranked_scan import RankedScan
from kudu_storage.tablet.scans.scan_plan import ScanPlan
from kudu_storage.tablet.scans.scanner import Scanner

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Tablet, list[int]]]:
    with Tablet.create(tmp_path_factory.mktemp("filled") / "t", every_type(), **OPTIONS) as tablet:
        yield tablet, fill(tablet)


@pytest.fixture
def rows_read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The row count of each block of each window."""
    counts, scan = [], descending_scan.ScanPlan.scan

    def counted(plan: Any, **options: Any) -> Iterator[Any]:
        for block in scan(plan, **options):
            counts.append(len(block))
            yield block

    monkeypatch.setattr(descending_scan.ScanPlan, "scan", counted)
    return counts


def random_scanner(tablet: Tablet, moments: list[int], seed: int) -> Scanner:
    luck = random.Random(seed)
    scanner = tablet.scanner().set_projected_column_names(luck.sample(tablet.schema.names, luck.choice([0, 1, 4])))
    low, high = sorted(luck.sample(range(ROWS), 2))
    for step in (lambda: scanner.add_lower_bound(key_of(low)), lambda: scanner.add_exclusive_upper_bound(key_of(high)),
                 lambda: scanner.add_predicate(tablet["k1"] <= key_of(high)["k1"]),
                 lambda: scanner.add_predicate(tablet["k2"] <= -low),
                 lambda: scanner.add_predicate(tablet["n_int8"] > record(low)["c_int8"]),
                 lambda: scanner.set_snapshot(luck.choice(moments)), lambda: scanner.set_batch_rows(7)):
        if luck.random() < 0.3:
            step()
    return scanner


@pytest.mark.slow
@pytest.mark.parametrize("window_bytes", [300, 1 << 23])
def test_it_reverses_the_ascending_scan_and_resumes_anywhere(filled: tuple[Tablet, list[int]], window_bytes: int,
                                                             monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(descending_scan, "_WINDOW_BYTES_MAX", window_bytes)
    for seed in range(tries(40)):
        expected = random_scanner(*filled, seed).ordered().read_all_tuples()[::-1]
        whole = random_scanner(*filled, seed).ordered(descending=True)
        assert (whole.read_all_tuples(), whole.count()) == (expected, len(expected)), seed
        limit = 1 + seed * seed % 300
        first = random_scanner(*filled, seed).ordered(descending=True).set_limit(limit)
        assert first.read_all_tuples() == expected[:limit], seed
        assert random_scanner(*filled, seed).resume(str(first.position)).read_all_tuples() == expected[limit:], seed


@pytest.mark.parametrize(("kind", "keys"), [
    ("int8", range(-128, 128)), ("int64", [-2**63, *range(-3000, 3000), 2**63 - 1]),
    ("binary", [b"", b"\0", b"\0\0", *(b"a long prefix %05d" % number for number in range(5000)), b"\xff" * 9])])
def test_the_last_rows_are_found_without_reading_the_others(tmp_path: Path, kind: str, keys: Any,
                                                            rows_read: list[int]) -> None:
    with Tablet.create(tmp_path / "t", schema_of({"k": f"{kind} key"}), **OPTIONS) as tablet:
        assert tablet.scanner().ordered(descending=True).read_all_tuples() == []
        for part in (keys[0::3], keys[1::3], keys[2::3]):
            tablet.flush()
            tablet.insert_arrow(pyarrow.table({"k": list(part)}))
        expected = [(key,) for key in reversed(keys)]
        for end in (0, 100, len(keys) - 2):
            scanner = tablet.scanner().ordered(descending=True).set_limit(5)
            rows_read.clear()
            if end:
                scanner.add_predicate(tablet["k"] <= expected[end][0])
            assert scanner.read_all_tuples() == expected[end:end + 5]
            assert sum(rows_read) <= 15
        assert tablet.scanner().ordered(descending=True).read_all_tuples() == expected
        write(tablet, "delete", [{"k": key} for key in keys[3:]])
        assert tablet.scanner().ordered(descending=True).set_limit(2).read_all_tuples() == expected[-3:-1]


def test_windows_that_are_too_large_are_seldom_read_twice(tmp_path: Path, rows_read: list[int],
                                                          monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(descending_scan, "_WINDOW_BYTES_MAX", 40_000)
    with Tablet.create(tmp_path / "t", schema_of({"host": "int32 key", "time": "int64 key"}), **OPTIONS) as tablet:
        for first in range(0, 1200, 300):
            tablet.insert_arrow(pyarrow.table({"host": [host for host in range(25) for _ in range(300)],
                                               "time": [*range(first, first + 300)] * 25}))
            tablet.flush()
        assert sum(map(len, tablet.scanner().ordered(descending=True).blocks())) == 30_000
        assert sum(rows_read) < 45_000


def test_a_diff_scan_and_a_change_of_direction_are_refused(filled: tuple[Tablet, list[int]]) -> None:
    tablet, moments = filled
    with pytest.raises(InvalidArgument, match="diff scan cannot be descending"):
        tablet.scanner().set_diff(moments[0]).ordered(descending=True).open()
    for descending in (False, True):
        position = tablet.scanner().ordered(descending=descending).position
        with pytest.raises(InvalidArgument, match="keep the direction"):
            tablet.scanner().resume(position).ordered(descending=not descending).open()


@pytest.mark.parametrize("is_ranked", [False, True])
def test_an_abandoned_scan_frees_its_stores_without_the_garbage_collector(filled, is_ranked) -> None:
    rows = filled[0]._backend.rows
    snapshot, view = rows.read_point(rows.latest)
    plan = ScanPlan(view.rowsets, view.memrowsets, view.schema, snapshot, pulses=True, holdings={})
    scan = RankedScan(plan, [Ranking((SortColumn("c_int8"),), 3)]) if is_ranked else DescendingScan(plan)
    assert any(plan.holdings for _ in scan.blocks())
    reference = weakref.ref(scan)
    del scan
    assert reference() is None
