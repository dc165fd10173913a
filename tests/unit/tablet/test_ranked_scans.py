"""A ranked scan returns the first rows of its sort order, whatever stores, deltas and batches they are in."""
import math
import random
from itertools import product
from operator import itemgetter
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from support.effort import tries
from support.tablet.scanned_table import every_type, fill

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage._native.tablet import skipped_rows
from kudu_storage.table.rankings import Ranking, SortColumn
from kudu_storage.tablet.scans import ranked_scan, tablet_scan


def first_rows(rows: list[tuple[Any, ...]], ranking: Ranking) -> list[tuple[Any, ...]]:
    """The rows begin with the columns of the order, and only those are returned."""
    for place, (_, descending) in reversed(list(enumerate(ranking.order))):
        present = sorted((row for row in rows if row[place] is not None), key=itemgetter(place), reverse=descending)
        rows = present + [row for row in rows if row[place] is None]
    return [row[:len(ranking.order)] for row in rows[:ranking.limit]]


@pytest.mark.slow
def test_it_has_the_first_rows_of_the_whole_scan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranked_scan, "_REPLAN_ROWS", 20)
    monkeypatch.setattr(tablet_scan, "_batch_rows", lambda *_: 16)
    luck = random.Random(1)
    with Tablet.create(tmp_path / "t", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        for _ in range(tries(300)):
            names = list(dict.fromkeys(luck.choices([*tablet.schema.names, *["k1", "k2", "n_bool"] * 4], k=4)))
            ranking = Ranking(tuple(SortColumn(name, luck.random() < 0.5) for name in names[:luck.randint(1, 3)]),
                              luck.choice([1, 2, 30, 700]))
            scanner = tablet.scanner().set_projected_column_names(names).set_snapshot(luck.choice(moments[1:]))
            scanner.add_predicate(luck.choice([[], tablet["n_int8"] > 0, tablet["k2"] > -500, tablet["k2"] == -8]))
            found = [row for block in scanner._opened().ranked([ranking]) for row in block.to_tuples()]
            whole = scanner.read_all_tuples()
            assert first_rows(found, ranking) == first_rows(whole, ranking), ranking
            assert set(found) <= set(whole) and len(found) <= len(whole)


def test_stores_return_only_rows_that_can_still_be_among_the_first(tmp_path: Path,
                                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    counts, blocks = [], tablet_scan.TabletScan._blocks

    def counted(scan: Any) -> Any:
        for block in blocks(scan):
            counts.append(len(block))
            yield block

    monkeypatch.setattr(tablet_scan.TabletScan, "_blocks", counted)
    with Tablet.create(tmp_path / "t", schema_of({"id": "int64 key", "load": "int64", "time": "int64"})) as tablet:
        loads = [{9000: 500, 9001: -1}.get(number, number % 100) for number in range(20_000)]
        tablet.insert_arrow(pyarrow.table({"id": range(20_000), "load": loads, "time": range(20_000)}))
        tablet.flush()
        for column, descending, expected in (("load", True, 500), ("load", False, -1), ("time", True, 19_999)):
            scanner = tablet.scanner().set_projected_column_names([column])
            found = scanner._opened().ranked([Ranking((SortColumn(column, descending),), 1)])
            assert [row for block in found for row in block.to_tuples()][-1] == (expected,)
            assert sum(counts) <= 2049
            counts.clear()


def greatest(tablet: Tablet, column: str, at: int | None = None) -> float:
    scanner = tablet.scanner().set_projected_column_names([column])
    opened = (scanner if at is None else scanner.set_snapshot(at))._opened()
    blocks = opened.ranked([Ranking((SortColumn(column, True),), 1)])
    return [value for block in blocks for value, in block.to_tuples()][-1]


@pytest.mark.parametrize("kind", ["int64", "float", "double"])
def test_zones_that_cannot_be_among_the_first_are_not_read(tmp_path: Path, kind: str) -> None:
    with Tablet.create(tmp_path / "t", schema_of({"id": "int64 key", "load": kind})) as tablet:
        loads = [500 if number == 9000 else number % 100 for number in range(20_000)]
        tablet.insert_arrow(pyarrow.table({"id": range(20_000), "load": loads}))
        tablet.flush()
        before = skipped_rows()
        assert greatest(tablet, "load") == 500
        assert skipped_rows() - before == 8192      # and the scan ends in the next zone
        before = skipped_rows()
        found = tablet.scanner()._opened().ranked([Ranking((SortColumn("load", True),), 2)])
        assert sorted(load for block in found for _, load in block.to_tuples())[-2:] == [99, 500]
        assert skipped_rows() - before > 17_000


@pytest.mark.parametrize("kind", ["int8", "int64", "float", "double", "string"])
def test_an_extreme_is_found_once_whatever_happened_to_the_row_that_a_zone_map_names(tmp_path: Path, kind: str) -> None:
    values: list[Any] = [None, *{"string": ["", "a", "a" * 70, "m", "z" * 64, "z" * 64 + "a", "z" * 70],
                                 "double": [-math.inf, -2.5, -0.0, 0.0, 1.5, math.inf]}.get(kind, range(-5, 5))]
    luck, moments = random.Random(kind), []
    schema = schema_of({"id": "int64 key", "load": kind})
    with Tablet.create(tmp_path / "t", schema, durability="os", maintenance="manual") as tablet:
        session = tablet.new_session()
        for step in range(tries(100)):
            for key in (2 * step, 2 * step + 1, luck.randint(0, 2 * step)):
                session.apply(tablet.new_upsert({"id": key, "load": luck.choice(values)}))
            session.apply(tablet.new_delete_ignore({"id": luck.randint(0, 2 * step)}))
            session.flush()
            luck.choice([tablet.flush, tablet.flush, tablet.compact, tablet.now])()
            moments.append(tablet.now())
            for descending, limit, at in product((False, True), (1, 3), (moments[-1], luck.choice(moments))):
                ranking = Ranking((SortColumn("load", descending), SortColumn("id"))[:luck.choice([1, 1, 2])], limit)
                scanner = tablet.scanner().set_projected_column_names(["load", "id"]).set_snapshot(at)
                scanner.add_predicate(luck.choice([[], tablet["id"] > luck.randint(0, 2 * step)]))
                found = [row for block in scanner._opened().ranked([ranking]) for row in block.to_tuples()]
                assert first_rows(found, ranking) == first_rows(scanner.read_all_tuples(), ranking)
                assert len(set(found)) == len(found)


def test_an_extreme_takes_one_scan_however_many_rowsets_there_are(tmp_path: Path,
                                                                  monkeypatch: pytest.MonkeyPatch) -> None:
    scans, blocks = [], tablet_scan.TabletScan._blocks
    monkeypatch.setattr(tablet_scan.TabletScan, "_blocks", lambda scan: scans.append(scan) or blocks(scan))
    schema = schema_of({"id": "int64 key", "load": "int64"})
    with Tablet.create(tmp_path / "t", schema, durability="os", maintenance="manual") as tablet:
        for number, load in enumerate([3, 9, -1, 9, 5]):
            tablet.insert_arrow(pyarrow.table({"id": [number, number + 10], "load": [load, -2]}))
            tablet.flush()
        assert (greatest(tablet, "load"), len(scans)) == (9, 1)


def test_nan_comes_first_in_a_descending_order_wherever_it_is_stored(tmp_path: Path) -> None:
    def set_load(load: float) -> None:
        tablet.upsert_arrow(pyarrow.table({"id": [1500], "load": [load]}))

    schema = schema_of({"id": "int64 key", "load": "double"})
    with Tablet.create(tmp_path / "t", schema, durability="os", maintenance="manual") as tablet:
        for ids in (range(3000), range(3000, 6000)):
            tablet.insert_arrow(pyarrow.table({"id": ids, "load": list(map(float, ids))}))
            tablet.flush()
        set_load(math.nan)
        with_nan = tablet.now()
        for step in (tablet.flush, tablet.compact, lambda: set_load(1.0)):
            assert math.isnan(greatest(tablet, "load"))
            step()
        for step in (tablet.flush, tablet.compact, tablet.flush):
            step()
            assert greatest(tablet, "load") == 5999 and math.isnan(greatest(tablet, "load", with_nan))
        tablet.insert_arrow(pyarrow.table({"id": [-2, -1], "load": [0.0, math.nan]}))
        assert math.isnan(greatest(tablet, "load"))
