"""Reads of flushed rows by key against scans of the same tablet: each type and encoding, few and many rowsets,
snapshots, caches of all sizes, threads beside flushes and compactions, corrupt blocks."""
import os
import random
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.models.wide_model import ENCODINGS, KINDS, random_value
from support.racing import together

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import CorruptionError, InvalidArgument, TabletClosed
from kudu_storage.schema.schema import Schema

KEY_TYPES = ["int8", "int16", "int32", "int64", "date", "unixtime_micros", "decimal", "string", "binary", "varchar"]
CACHES = ["0", "24KiB", "64MiB"]        # nothing fits; little does; all does


def numbers() -> Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("twice", kudu.int64, nullable=False)
    builder.add_column("text", kudu.string)
    return builder.build()


def row(key: int, word: str = "row") -> tuple[int, int, str | None]:
    return key, 2 * key, None if key % 7 == 0 else f"{word} {key}"


def write(tablet: Tablet, verb: str, records: list[Any]) -> None:
    session = tablet.new_session()
    for record in records:
        session.apply(getattr(session, f"new_{verb}")(record))
    session.flush()


def check(tablet: Tablet, keys: list[Any], at: int | None = None) -> None:
    """Each key twice, since a block that is met again is read in another way."""
    scanner = tablet.scanner() if at is None else tablet.scanner().set_snapshot(at)
    width = tablet.schema.key_column_count
    rows = {found[:width]: found for found in scanner.read_all_tuples()}
    expected = [rows.get(key) for key in keys]
    for _ in range(2):
        assert [tablet.get(key, at=at) for key in keys] == expected
    assert tablet.get_many(keys, at=at) == expected
    assert [tablet.contains(key, at=at) for key in keys] == [found is not None for found in expected]


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    with Tablet.create(tmp_path / "t", numbers(), durability="os", maintenance="manual") as made:
        yield made


# -- types and encodings -----------------------------------------------------------------------------------------------
def column(builder: Any, name: str, kind: str, **options: Any) -> None:
    spec = builder.add_column(name, kind, block_size=1024, **options)
    if kind == "decimal":
        spec.precision(30).scale(2)
    if kind == "varchar":
        spec.length(8)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("cache", CACHES)
def test_get_reads_values_of_each_type_and_encoding(tmp_path: Path, kind: str, cache: str) -> None:
    rng = random.Random(kind)
    builder = kudu.schema_builder()
    column(builder, "id", "int32", nullable=False)
    for encoding in ENCODINGS[KINDS[kind]]:
        column(builder, f"{encoding}", kind, nullable=False, encoding=encoding)
        column(builder, f"{encoding}_or_null", kind, nullable=True, encoding=encoding, compression="lz4")
    schema = builder.set_primary_keys(["id"]).build()
    with Tablet.create(tmp_path / "t", schema, durability="os", maintenance="manual", block_cache_size=cache) as tablet:
        write(tablet, "insert", [(key, *(None if c.nullable and rng.random() < 0.3 else random_value(c, rng)
                                         for c in schema.columns[1:])) for key in range(0, 1200, 2)])
        tablet.flush()
        check(tablet, [(key,) for key in rng.sample(range(-1, 1201), 300)])


@pytest.mark.parametrize("kind", KEY_TYPES)
@pytest.mark.parametrize("cache", CACHES)
def test_get_finds_keys_of_each_type_and_encoding(tmp_path: Path, kind: str, cache: str) -> None:
    rng = random.Random(kind)
    for number, encoding in enumerate(ENCODINGS[KINDS[kind]]):
        builder = kudu.schema_builder()
        column(builder, "id", kind, nullable=False, encoding=encoding)
        column(builder, "n", "int32", nullable=False)
        schema = builder.set_primary_keys(["id"]).build()
        values = list({random_value(schema.columns[0], rng): None for _ in range(300)})
        if kind in ("string", "varchar", "binary"):
            values += [text.encode() if kind == "binary" else text for text in (f"{i:05d}" for i in range(700))]
        with Tablet.create(tmp_path / str(number), schema, durability="os", maintenance="manual",
                           block_cache_size=cache) as tablet:
            write(tablet, "insert", [(value, at) for at, value in enumerate(values) if at % 3])
            tablet.flush()
            check(tablet, [(value,) for value in values])


# -- histories ---------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_get_sees_changes_in_files_and_in_memory_at_each_snapshot(tablet: Tablet) -> None:
    """Rowsets that overlap; updates, deletes and rows that came back; UNDO and REDO files and both kinds of memory."""
    rng = random.Random(3)
    moments = []
    for step in range(14):
        keys = rng.sample(range(400), 120)
        write(tablet, "upsert", [row(key, f"step {step}") for key in keys[:80]])
        write(tablet, "delete_ignore", [(key,) for key in keys[60:]])
        write(tablet, "update_ignore", [{"id": key, "text": f"updated {step}"} for key in rng.sample(range(400), 40)])
        moments.append(tablet.now())
        if step % 3 == 1:
            tablet.flush()
        if step == 7:
            tablet.compact()
    for at in [None, *moments[::3]]:
        check(tablet, [(key,) for key in range(-1, 401)], at)


@pytest.mark.slow
def test_get_finds_rows_among_many_disjoint_and_overlapping_rowsets(tablet: Tablet) -> None:
    for first in range(0, 900, 30):
        write(tablet, "insert", [row(key) for key in range(first, first + 30, 2)])
        tablet.flush()
    write(tablet, "insert", [row(1), row(451), row(899)])
    tablet.flush()
    assert len(tablet.stats()["layout"]) == 31
    check(tablet, [(key,) for key in range(-1, 901)])


def test_get_handles_added_dropped_and_renamed_columns(tablet: Tablet) -> None:
    write(tablet, "insert", [row(key) for key in range(100)])
    tablet.flush()
    assert tablet.get(8) == (8, 16, "row 8")
    alterer = tablet.new_table_alterer()
    alterer.add_column("more", kudu.string, nullable=False, default="none")
    alterer.add_column("maybe", kudu.int32)
    alterer.drop_column("twice")
    alterer.rename_column("text", "words")
    alterer.alter()
    write(tablet, "update", [{"id": 3, "more": "some"}])
    assert tablet.get(8) == (8, "row 8", "none", None)
    assert tablet.get(3) == (3, "row 3", "some", None)
    assert tablet.get(3)["words"] == "row 3"
    check(tablet, [(key,) for key in range(101)])


# -- what is asked for -------------------------------------------------------------------------------------------------
def test_get_many_keeps_the_order_of_its_keys(tablet: Tablet) -> None:
    write(tablet, "insert", [row(key) for key in range(0, 2000, 2)])
    tablet.flush()
    keys = [random.Random(1).randrange(2000) for _ in range(3000)]
    assert tablet.get_many(key for key in keys) == [None if key % 2 else row(key) for key in keys]
    assert tablet.get_many([4, (4,), {"id": 4}, 5]) == [row(4), row(4), row(4), None]
    assert tablet.get_many([]) == []


@pytest.mark.parametrize("key", [None, "1", 1.5, 2**63, (1, 2), {"twice": 1}, [], True])
def test_an_invalid_key_is_refused(tablet: Tablet, key: Any) -> None:
    write(tablet, "insert", [row(1)])
    tablet.flush()
    for ask in (tablet.get, tablet.contains, lambda key: tablet.get_many([1, key])):
        with pytest.raises(InvalidArgument):
            ask(key)


def test_a_closed_tablet_is_not_read(tablet: Tablet) -> None:
    tablet.close()
    for ask in (tablet.get, tablet.contains, tablet.get_many):
        with pytest.raises(TabletClosed):
            ask(1)


@pytest.mark.real_kernel
def test_a_forked_child_does_not_read_its_parents_tablet(tablet: Tablet) -> None:
    write(tablet, "insert", [row(1)])
    child = os.fork()
    if child == 0:
        try:
            tablet.get(1)
        except TabletClosed:
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert tablet.get(1) == row(1)


# -- memory ------------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_decoded_blocks_count_against_the_block_cache(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", numbers(), durability="os", maintenance="manual",
                       block_cache_size="1MiB") as tablet:
        write(tablet, "insert", [row(key) for key in range(40_000)])
        tablet.flush()
        scanned = tablet.stats()["block_cache"]["blocks"]
        for key in range(0, 40_000, 97):
            assert tablet.get(key) == row(key)
        stats = tablet.stats()["block_cache"]
        assert scanned < stats["blocks"] and stats["bytes"] <= stats["capacity_bytes"] == 1 << 20


def test_a_merge_evicts_nothing_from_the_block_cache(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", numbers(), durability="os", maintenance="manual",
                       block_cache_size="24KiB") as tablet:
        for first in range(4):
            write(tablet, "insert", [row(key) for key in range(first, 4000, 4)])
            tablet.flush()
        before = tablet.stats()["block_cache"]
        assert [done.kind for done in tablet.compact()] == ["merge"]
        after = tablet.stats()["block_cache"]
        assert (after["blocks"], after["evicted"]) == (before["blocks"], before["evicted"])
        assert tablet.get(1) == row(1) and tablet.stats()["block_cache"]["misses"] > after["misses"]


# -- threads -----------------------------------------------------------------------------------------------------------
@pytest.mark.real_time
def test_get_is_correct_during_writes_flushes_and_compactions(tablet: Tablet) -> None:
    """Both cells of a row are of one write, and each row there is."""
    count, done = 600, threading.Event()

    def records(step: int) -> list[Any]:
        return [(key, key * 1000 + step, f"{key * 1000 + step}") for key in range(step % 3, count, 3)]

    def change() -> None:
        try:
            for step in range(3, 33):
                write(tablet, "upsert", records(step))
                tablet.flush()
                if step % 5 == 0:
                    tablet.compact()
        finally:
            done.set()

    def reader(seed: int) -> Callable[[], None]:
        def read() -> None:
            rng, seen = random.Random(seed), dict.fromkeys(range(count), 0)
            while not done.is_set():
                keys = [rng.randrange(count) for _ in range(20)]
                for key, found in zip(keys, [*map(tablet.get, keys[:10]), *tablet.get_many(keys[10:])], strict=True):
                    assert found is not None and found[0] == key and found[2] == str(found[1])
                    assert found[1] >= seen[key]            # never back in time
                    seen[key] = found[1]
        return read

    for step in range(3):
        write(tablet, "insert", records(step))
    tablet.flush()
    # Behind each system call the writer waits for the readers' turns to end: minutes in all, with turns of 5 ms.
    interval = sys.getswitchinterval()
    sys.setswitchinterval(2e-4)
    try:
        together(change, reader(1), reader(2), reader(3))
    finally:
        sys.setswitchinterval(interval)


# -- corruption --------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_corrupt_blocks_raise_or_do_not_affect_the_result(tmp_path: Path) -> None:
    """Never another row, never a crash, also for keys whose blocks are whole."""
    with Tablet.create(tmp_path / "t", numbers(), durability="os", maintenance="manual") as tablet:
        write(tablet, "insert", [row(key) for key in range(3000)])
        tablet.flush()
        write(tablet, "update", [{"id": key, "text": "changed"} for key in range(0, 3000, 5)])
        tablet.flush()
        expected = {found[0]: found for found in tablet.scanner().read_all_tuples()}
    files = [path for path in (tmp_path / "t" / "data").glob("*.data") if path.stat().st_size]
    rng, refused = random.Random(5), 0
    for _ in range(60):
        path = rng.choice(files)
        sound = path.read_bytes()
        at = rng.choice([i for i in rng.sample(range(len(sound)), 200) if sound[i]] or [0])
        path.write_bytes(sound[:at] + bytes([sound[at] ^ 1 << rng.randrange(8)]) + sound[at + 1:])
        try:
            with Tablet.open(tmp_path / "t", durability="os", maintenance="manual") as tablet:
                for key in rng.sample(range(3000), 12) * 2:
                    try:
                        assert tablet.get(key) == expected[key]
                    except CorruptionError as error:
                        refused += 1
                        assert path.name in str(error)
        except CorruptionError as error:
            refused += 1
            assert path.name in str(error)
        path.write_bytes(sound)
    assert refused
