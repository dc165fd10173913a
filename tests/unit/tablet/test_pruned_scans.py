"""Scans that skip rows unread: they return what scans without skipping return, and they do skip."""
import itertools
import math
import random
import struct
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.effort import some
from support.files.blocks import column
from support.tablet.memrows import OPS, MemRows
from support.tablet.mini_tablet import MiniTablet, key_of
from support.tablet.scanned_table import bloom_of, write

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import RowScan, bytes_read
from kudu_storage._native.tablet import skipped_rows
from kudu_storage.common.limits import DELTA_BLOCKS_HELD_MAX
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.predicates import Predicate
from kudu_storage.tablet.scans import tablet_scan
from kudu_storage.tablet.scans.tablet_scan import TabletScan
from kudu_storage.tablet.stores import pruning, skip_scan
from kudu_storage.tablet.stores.delta_files import DeltaFile
from kudu_storage.tablet.stores.disk_rowset import DiskRowSet
from kudu_storage.tablet.stores.skip_scan import KeyConditions

KEYS = 160
KINDS = ("INT8", "INT16", "INT64", "DECIMAL128", "BOOL", "FLOAT", "DOUBLE", "STRING", "BINARY")
SCHEMA = Schema((column("host", "BINARY", is_key=True, nullable=False, id=0),
                 column("time", "INT32", is_key=True, nullable=False, id=1),
                 *(column(kind.lower(), kind, nullable=i % 3 > 0, id=2 + i) for i, kind in enumerate(KINDS))))
# As after an alteration: no rowset has the last two columns.
ALTERED = Schema((*SCHEMA.columns[:3], *SCHEMA.columns[4:], column("added", "INT16", nullable=True, id=20),
                  replace(column("default", "INT8", nullable=False, id=21), read_default=b"\3")))


# -- random tablets and scans ------------------------------------------------------------------------------------------
def value_near(described: ColumnSchema, key: int, rng: random.Random) -> bytes:
    """Most values grow with the key, so that zones differ."""
    number = rng.randrange(-12, 12) if rng.random() < 0.1 else key // 8 - 10
    name, width = described.type.name, described.type.width_bytes
    if name == "STRING":    # on both sides of the length of a bound
        return b"s" * (62 + key // 60) + b"%02d" % (number + 12) + b"z" * rng.randrange(2)
    if described.type.is_binary:
        return rng.choice((b"", b"\xff" * 70)) if rng.random() < 0.05 else bytes([number + 12]) * (1 + number % 2)
    if name == "BOOL":
        return bytes([number > 0])
    if name in ("FLOAT", "DOUBLE"):
        odd = rng.choice((math.nan, -math.nan, math.inf, -math.inf))
        real = odd if rng.random() < (0.8 if number == 5 else 0.03) else number / 4 or rng.choice((0.0, -0.0))
        return struct.pack("<f" if width == 4 else "<d", real)
    return (number << rng.choice((0, 0, 0, 8 * width - 5))).to_bytes(width, "little", signed=True)


def key_cells(key: int) -> dict[int, bytes | None]:
    return {0: (b"", b"\0", b"\0\xff", b"h", b"\xff")[key * 5 // KEYS], 1: struct.pack("<i", key % (KEYS // 5) - 9)}


def some_write(tablet: MiniTablet, rng: random.Random) -> None:
    key = rng.randrange(KEYS)
    state = tablet.state(key_of(SCHEMA, key_cells(key)))
    is_live = state is not None and state.live
    near = rng.randrange(KEYS) if is_live else key
    cells = {i: None if c.nullable and rng.random() < (0.9 if near // 16 == 3 else 0.05) else value_near(c, near, rng)
             for i, c in enumerate(SCHEMA) if not c.is_key}
    if not is_live:
        tablet.write("INSERT" if state is None else "REINSERT", key_cells(key) | cells)
    elif rng.random() < 0.3:
        tablet.write("DELETE", key_cells(key))
    else:
        tablet.write("UPDATE", key_cells(key) | {i: cells[i] for i in sorted(rng.sample(list(cells), 2))})


def some_maintenance(tablet: MiniTablet, rng: random.Random) -> None:
    step, changed = rng.randrange(5), [i for i in tablet.rowset_ids if len(tablet.stores[i])]
    if step == 0 or not changed:
        tablet.flush(lambda: some_write(tablet, rng))
    elif step == 1:
        tablet.merge(tablet.rowset_ids, lambda: some_write(tablet, rng))
    elif step < 4:
        tablet.flush_deltas(rowset_id := rng.choice(changed))
        if step == 3:
            tablet.major(rowset_id, sorted(rng.sample(range(2, len(SCHEMA)), 5)))


def some_predicate(schema: Schema, rng: random.Random) -> Predicate:
    position = rng.randrange(2) if rng.random() < 0.3 else rng.randrange(len(schema))
    described = schema.columns[position]
    kind: Any = rng.choice(("eq", "eq", "lt", "le", "gt", "ge", "in", "in", "null", "not_null", "bloom"))
    keys = rng.choices(range(KEYS), k=0 if "null" in kind else rng.randrange(5) if kind in ("in", "bloom") else 1)
    cells = [key_cells(key)[position] or b"" if described.is_key else value_near(described, key, rng) for key in keys]
    if kind == "bloom":
        cells = [bytes(4) + bloom_of(cells)["bloom_data"]]
    return Predicate(described.name, kind, tuple(cells))


def rows_of(scan: TabletScan) -> list[Any]:
    return [block.cells(row) for block in scan for row in range(len(block))]


def rowsets_of(tablet: MiniTablet) -> list[DiskRowSet]:
    return [DiskRowSet(message, tablet.blocks, tablet.schema, None, memory=tablet.stores[message.id])
            for message in tablet.metadata.message.rowsets]


@pytest.mark.slow
@pytest.mark.parametrize("seed", some(range(60), 12))
def test_a_scan_returns_the_same_rows_with_and_without_skipping(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
                                                                seed: int) -> None:
    rng, tablet, skipped, matched = random.Random(seed), MiniTablet(tmp_path, SCHEMA), skipped_rows(), 0
    monkeypatch.setattr(tablet_scan, "PIECE_ROWS", 29)
    monkeypatch.setattr(skip_scan, "ROWS_PER_VALUE", 0)
    for write_count in (200, *rng.choices((5, 40), k=7)):
        # Files keep the size of zones that they were written with.
        monkeypatch.setattr(pruning, "ZONE_ROWS", rng.choice((1, 4, 4, 7, 16)))
        monkeypatch.setattr(pruning, "WINDOW_ROWS", rng.choice((10, 1000)))
        some_maintenance(tablet, rng)
        for _ in range(write_count):
            some_write(tablet, rng)
        rowsets = rowsets_of(tablet)
        for _ in range(40):
            since, at = sorted(rng.choices(range(tablet.now + 2), k=2))
            schema, at = rng.choice((SCHEMA, ALTERED)), rng.choice((at, tablet.now + 1))
            options: dict[str, Any] = {
                "predicates": [some_predicate(schema, rng) for _ in range(rng.choice((1, 1, 2, 3)))],
                "columns": rng.sample(schema.names, 3), "ordered": rng.random() < 0.3, "pulses": rng.random() < 0.3,
                "batch_rows": rng.choice((None, 5, 50)), "threads": rng.choice((1, 1, 1, 2)),
                **rng.choice(({}, {}, {"since": Snapshot(since)}, {"since": Snapshot(since), "deleted_column": "x"}))}
            found, wanted = (rows_of(TabletScan(rowsets, [tablet.mem.rows], schema, Snapshot(at), prunes=prunes,
                                                **options)) for prunes in (True, False))
            if options["threads"] > 1 and not options["ordered"]:
                found, wanted = sorted(found, key=repr), sorted(wanted, key=repr)
            assert found == wanted, f"{options} at {at}"
            matched += len(found)
    assert matched and skipped_rows() > skipped
    tablet.close()


# -- what is skipped ---------------------------------------------------------------------------------------------------
HOSTS, TICKS, ZONE = 4, 256, 16
ROWS = HOSTS * TICKS


@pytest.fixture
def metrics(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tablet]:
    """One rowset, in which `load` is 1 but for one outlier."""
    monkeypatch.setattr(pruning, "ZONE_ROWS", ZONE)
    builder = kudu.schema_builder()
    for name, kind in (("host", kudu.int32), ("time", kudu.int64), ("load", kudu.double), ("note", kudu.string)):
        builder.add_column(name, kind, nullable=name in ("load", "note"))
    with Tablet.open(tmp_path / "t", create=builder.set_primary_keys(["host", "time"]).build(), durability="os",
                     maintenance="manual") as tablet:
        write(tablet, "insert", [{"host": host, "time": time, "load": 99.0 if (host, time) == (2, 77) else 1.0,
                                  "note": f"at {time:03}"} for host in range(HOSTS) for time in range(TICKS)])
        tablet.flush()
        yield tablet


def read(tablet: Tablet, predicates: Any, at: int | None = None) -> tuple[Sequence[Any], int]:
    """The keys that a scan returns, and the number of rows that it does not skip."""
    scanner = tablet.scanner().set_projected_column_names(["host", "time"]).add_predicates(predicates)
    if at is not None:
        scanner.set_read_mode("snapshot").set_snapshot(at)
    skipped = skipped_rows()
    return scanner.read_all_tuples(), ROWS - (skipped_rows() - skipped)


def test_each_kind_of_predicate_reads_only_the_zones_that_may_match(metrics: Tablet) -> None:
    host, time, load, note = (metrics[name] for name in ("host", "time", "load", "note"))
    for predicates, matches, zones in [
            (time >= TICKS - 2, 2 * HOSTS, HOSTS), (time == 40, HOSTS, HOSTS), (load > 1.0, 1, 1), (load < 1.0, 0, 0),
            (note.between("at 017", "at 018"), 2 * HOSTS, HOSTS), (time.in_list([0, 1, 200]), 3 * HOSTS, 2 * HOSTS),
            (host.in_list([0, 3]), 2 * TICKS, 2 * TICKS // ZONE), (host.in_list([0, 3]) & (time < ZONE), 2 * ZONE, 2),
            (load.is_null(), 0, 0), (load == math.nan, 0, 0), (load.is_not_null(), ROWS, ROWS // ZONE)]:
        rows, rows_read = read(metrics, predicates)
        assert (len(rows), rows_read) == (matches, zones * ZONE), predicates


def test_only_an_update_to_a_matching_value_brings_a_zone_back(metrics: Tablet) -> None:
    outliers, before = metrics["load"] > 1.0, metrics.now()
    write(metrics, "update", [{"host": 0, "time": time, "load": 0.5, "note": "low"} for time in range(TICKS)])
    write(metrics, "update", [{"host": 3, "time": 5, "load": 50.0}, {"host": 2, "time": 77, "load": None}])
    for _ in ("in memory", "in a REDO file"):
        assert read(metrics, outliers) == ([(3, 5)], 2 * ZONE)
        assert read(metrics, outliers, before) == ([(2, 77)], ZONE)
        assert read(metrics, metrics["load"].is_null()) == ([(2, 77)], ZONE)
        metrics.flush()
    metrics.compact()       # the changes are base data now, and the former values are UNDO deltas
    assert read(metrics, outliers) == ([(3, 5)], ZONE)
    assert read(metrics, outliers, before) == ([(2, 77)], 2 * ZONE)


def test_a_redo_file_brings_a_zone_back_although_a_later_one_changes_another_column(metrics: Tablet) -> None:
    for change in {"load": 50.0}, {"note": "checked"}:
        write(metrics, "update", [{"host": 3, "time": 5, **change}])
        metrics.flush()
    found = metrics.scan([metrics["load"] > 1.0, metrics["note"] == "checked"], ["host", "time"])
    assert found.read_all_tuples() == [(3, 5)]


def test_deltas_are_decoded_once_however_many_zones_they_bring_back(metrics: Tablet,
                                                                    monkeypatch: pytest.MonkeyPatch) -> None:
    write(metrics, "update", [{"host": host, "time": time, "load": 2.0, "note": "long" * 5000}
                              for host in range(HOSTS) for time in range(0, TICKS, ZONE // 2)])
    metrics.flush()
    decode, leaves = DeltaFile.decode, []

    def counted(file: DeltaFile, cursor: Any, leaf: int) -> Any:
        leaves.append(leaf)
        return decode(file, cursor, leaf)

    monkeypatch.setattr(DeltaFile, "decode", counted)
    rows, rows_read = read(metrics, metrics["load"] == 2.0)
    assert (len(rows), rows_read) == (2 * ROWS // ZONE, ROWS)
    assert len(leaves) == len(set(leaves)) > DELTA_BLOCKS_HELD_MAX


def test_an_added_column_excludes_a_rowset_by_its_default_until_it_is_updated(metrics: Tablet) -> None:
    alterer = metrics.new_table_alterer()
    alterer.add_column("added", kudu.int32, default=7)
    alterer.alter()
    assert read(metrics, metrics["added"] == 8) == ([], 0)
    write(metrics, "update", [{"host": 1, "time": 9, "added": 8}])
    assert read(metrics, metrics["added"] == 8) == ([(1, 9)], ZONE)


def test_a_rowset_that_cannot_match_costs_no_block(metrics: Tablet) -> None:
    assert read(metrics, metrics["load"] > 100.0) == ([], 0)        # this reads the column's footer
    before = bytes_read()
    assert read(metrics, metrics["load"] < 0.0) == ([], 0)
    assert bytes_read() == before


# -- skip scans --------------------------------------------------------------------------------------------------------
def numbers(width: int, values: Sequence[int]) -> list[bytes]:
    return [value.to_bytes(width, "little", signed=True) for value in values]


ODD_STRINGS = [b"", b"\0", b"\0\0", b"\0\1", b"\1", b"a", b"a\0", b"a\xff", b"\xff", b"\xff\xff"]
LONG_STRINGS = [bytes([first]) * 90 for first in range(250, 256)]       # so that the key index has many blocks
# The type and the values of each key column. A MemRowSet's tree holds all of a short key, and the beginning of others.
KEY_SHAPES = {
    "single": [("INT32", numbers(4, range(-1200, 1200, 2)))],
    "short": [("INT8", numbers(1, (-128, -1, 0, 126, 127))), ("INT32", numbers(4, [*range(-300, 300), 2**31 - 1]))],
    "strings": [("BINARY", ODD_STRINGS), ("BINARY", ODD_STRINGS), ("BINARY", ODD_STRINGS + LONG_STRINGS)],
    "mixed": [("INT16", numbers(2, (-1, 255, 2**15 - 1))), ("BINARY", ODD_STRINGS[:4]),
              ("INT8", numbers(1, range(103, 128))), ("BINARY", LONG_STRINGS)]}


def key_schema(kinds: Sequence[str]) -> Schema:
    return Schema(tuple(column(f"k{i}", kind, is_key=True, nullable=False, id=i, cfile_block_size=512)
                        for i, kind in enumerate(kinds)))


def flush_without_maps(tablet: MiniTablet) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pruning, "ZONE_ROWS", 0)
        tablet.flush()


@pytest.mark.parametrize("shape", KEY_SHAPES)
@pytest.mark.parametrize("seed", some(range(10), 2))
def test_a_skip_scan_returns_the_rows_of_a_scan_without_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shape: str,
                                                           seed: int) -> None:
    monkeypatch.setattr(skip_scan, "ROWS_PER_VALUE", 0)
    monkeypatch.setattr(pruning, "ZONE_ROWS", 3)
    monkeypatch.setattr(tablet_scan, "PIECE_ROWS", 700)
    monkeypatch.setattr(tablet_scan, "POINTS_MAX", 1)
    kinds, values = zip(*KEY_SHAPES[shape], strict=True)
    rng, tablet, skipped = random.Random(seed), MiniTablet(tmp_path, key_schema(kinds)), skipped_rows()
    keys = [dict(enumerate(key)) for key in itertools.product(*values) if rng.random() < 0.9]
    rng.shuffle(keys)
    for key in keys:
        tablet.write("INSERT", key)
    for key in keys[::9]:
        tablet.write("DELETE", key)
    for _ in ("in memory", "flushed"):
        rowsets = rowsets_of(tablet)
        for _ in range(60):
            predicates = []
            for position in rng.choices(range(len(kinds)), k=rng.randint(1, 3)):
                kind: Any = rng.choice(("eq", "in", "in", "lt", "le", "gt", "ge"))
                cells = rng.choices(values[position], k=rng.randrange(5) if kind == "in" else 1)
                predicates.append(Predicate(f"k{position}", kind, tuple(cells)))
            since, at = sorted(rng.choices(range(tablet.now + 2), k=2))
            at = rng.choice((at, tablet.now + 1))
            options: dict[str, Any] = {
                "predicates": predicates, "batch_rows": rng.choice((None, 50)), "threads": rng.choice((1, 1, 1, 2)),
                **rng.choice(({}, {}, {"since": Snapshot(since), "deleted_column": "x"}))}
            found, wanted = (rows_of(TabletScan(rowsets, [tablet.mem.rows], tablet.schema, Snapshot(at), prunes=prunes,
                                                **options)) for prunes in (True, False))
            assert sorted(found) == sorted(wanted), f"{options} at {at}"
        flush_without_maps(tablet)
    assert skipped_rows() > skipped
    tablet.close()


def hosts_and_times(host_count: int, time_count: int) -> list[dict[int, bytes | None]]:
    return [{0: host, 1: time} for time in numbers(8, range(time_count)) for host in numbers(4, range(host_count))]


@pytest.mark.parametrize(("host_count", "predicate", "matches", "rows_read_max"), [
    (4, Predicate("k1", "ge", tuple(numbers(8, [998]))), 8, 4 * 2 * 64),
    (40, Predicate("k0", "in", tuple(numbers(4, [3, 30]))), 200, 200 + 3 * 64),
    (2000, Predicate("k1", "eq", tuple(numbers(8, [1]))), 2000, 4000)])
def test_a_skip_scan_of_a_memrowset_reads_only_the_leaves_around_its_rows(host_count: int, predicate: Predicate,
                                                                          matches: int, rows_read_max: int) -> None:
    schema = key_schema(["INT32", "INT64"])
    memory, conditions = MemRows(schema), KeyConditions.of(schema, [predicate])
    memory.write(1, *((OPS["INSERT"], key) for key in hosts_and_times(host_count, 4000 // host_count)))
    assert conditions is not None
    scan = RowScan([memory.rows], RowLayout(schema), [None], 4096, intervals=conditions.intervals(4000))
    assert matches <= sum(map(len, scan)) <= rows_read_max
    assert len(rows_of(TabletScan([], [memory.rows], schema, Snapshot(2), predicates=[predicate]))) == matches


@pytest.mark.parametrize(("host_count", "skipped_min", "skipped_max"), [(2, 900, 1200), (20, 0, 0)])
def test_a_rowset_without_maps_is_skip_scanned_unless_it_has_many_prefixes(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host_count: int, skipped_min: int, skipped_max: int) -> None:
    monkeypatch.setattr(pruning, "ZONE_ROWS", ZONE)
    tablet = MiniTablet(tmp_path, key_schema(["INT32", "INT64", "BINARY"]))
    keys = [key | {2: LONG_STRINGS[0]} for key in hosts_and_times(host_count, 1200 // host_count)]
    tablet.mem.write(1, *((OPS["INSERT"], key) for key in keys))
    flush_without_maps(tablet)
    skipped, at_50 = skipped_rows(), Predicate("k1", "eq", tuple(numbers(8, [50])))
    scan = TabletScan(rowsets_of(tablet), [], tablet.schema, Snapshot(2), predicates=[at_50])
    assert len(rows_of(scan)) == host_count
    assert skipped_min <= skipped_rows() - skipped <= skipped_max
    tablet.close()
