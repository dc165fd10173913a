"""Hostile blocks in the files of a tablet, with checksums that fit: rows read and changed by key, merged, replayed.

Each responds, or raises an error of the tree; anything else, and any access outside of its memory, is a bug
(.ci/sanitize runs this on instrumented code).
"""
import random
import shutil
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.effort import tries
from support.files import cfiles

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.schema import Schema

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}
MAGIC = b"kuducfl2"
TRIES = tries(8)
KEYS = 400


def schema_of(key_encodings: tuple[str, ...]) -> Schema:
    """One integer, one string, or both as the key; columns in each encoding, uncompressed, in small blocks."""
    builder = kudu.schema_builder()
    options: dict[str, Any] = {"compression": "none", "block_size": 1024}
    names = []
    for number, encoding in enumerate(key_encodings):
        names.append(f"k{number}")
        builder.add_column(names[-1], "int32" if encoding in ("rle", "bitshuffle") else "string", nullable=False,
                           encoding=encoding, **options)
    for kind, encodings in (("int64", ("plain", "rle", "bitshuffle")), ("string", ("plain", "prefix", "dict"))):
        for encoding in encodings:
            builder.add_column(f"{kind} {encoding}", kind, encoding=encoding, **options)
            builder.add_column(f"{kind} {encoding} set", kind, nullable=False, encoding=encoding, **options)
    return builder.set_primary_keys(names).build()


def key_of(schema: Schema, number: int) -> tuple[Any, ...]:
    return tuple(f"key {number:04d}" if column.type.is_binary else number for column in schema.key_columns)


def row_of(schema: Schema, number: int, word: str) -> tuple[Any, ...]:
    return (*key_of(schema, number),
            *(None if column.nullable and number % 3 == 0 else
              f"{word} {number % 50}" if column.type.is_binary else number * 1000 for column in schema.columns
              if not column.is_key))


def column_files(data: bytes) -> Iterator[tuple[int, int]]:
    """(start, end) of each column file in a container: they begin and end with the magic."""
    at = data.find(MAGIC)
    while at >= 0:
        end = data.index(MAGIC, at + 1) + len(MAGIC) + 4
        yield at, end
        at = data.find(MAGIC, end)


def with_changed_block(data: bytes, rng: random.Random) -> bytes:
    start, end = rng.choice(list(column_files(data)))
    offset, size = rng.choice(cfiles.all_blocks(data[start:end]))
    corrupted = bytearray(data)
    cfiles.change_bytes(rng, corrupted, start + offset, start + offset + size - 4)
    checked = bytes(corrupted[start + offset:start + offset + size - 4])
    struct.pack_into("<I", corrupted, start + offset + size - 4, cfiles.crc32c(checked))
    return bytes(corrupted)


def exercise(directory: Path, rng: random.Random) -> None:
    """What finds the corruption first says so; the others go on with what is whole."""
    with Tablet.open(directory, **OPTIONS) as tablet:
        schema = tablet.schema
        for _ in range(3):                  # what is met again is read in another way
            for number in rng.sample(range(-1, KEYS + 1), 40):
                with suppress(KuduStorageError):
                    tablet.get(key_of(schema, number))
        with suppress(KuduStorageError):
            tablet.get_many([key_of(schema, number) for number in range(KEYS)])
        with suppress(KuduStorageError):
            tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
        with suppress(KuduStorageError):
            session = tablet.new_session()
            for number in rng.sample(range(KEYS), 100):
                session.apply(session.new_upsert(row_of(schema, number, "last")))
            session.flush()
    Tablet.open(directory, **OPTIONS).close()   # replays what was written last: its rows are found by key


@pytest.mark.parametrize("encodings", [("bitshuffle",), ("rle",), ("plain",), ("prefix",), ("dict",), ("dict", "rle")],
                         ids="-".join)
def test_mutated_blocks_with_valid_checksums_are_read_or_refused(tmp_path: Path, encodings: tuple[str, ...]) -> None:
    schema, rng = schema_of(encodings), random.Random(repr(encodings))
    with Tablet.create(tmp_path / "sound", schema, **OPTIONS) as tablet:
        for word, numbers in (("new", range(KEYS)), ("changed", range(0, KEYS, 3)), ("again", range(0, KEYS, 5))):
            session = tablet.new_session()
            for number in numbers:
                session.apply(session.new_upsert(row_of(schema, number, word)))
            session.flush()
            tablet.flush()
    names = [path.name for path in (tmp_path / "sound" / "data").glob("*.data") if MAGIC in path.read_bytes()]
    for _ in range(TRIES):
        shutil.copytree(tmp_path / "sound", tmp_path / "damaged")
        path = tmp_path / "damaged" / "data" / rng.choice(names)
        path.write_bytes(with_changed_block(path.read_bytes(), rng))
        with suppress(KuduStorageError):
            exercise(tmp_path / "damaged", rng)
        shutil.rmtree(tmp_path / "damaged")
