"""Text of any kind as rows: the same whatever pieces it comes in, as Python's own readers have it, or refused; never
more.

The native readers alone: what a file's text is taken for is settled before them.
"""
from __future__ import annotations

import csv
import io
import json
import random
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries
from support.files.blocks import ALL_TYPES, SAMPLE_ROW, column, rows_of

from kudu_storage._native.row_files import CsvRows, JsonRows, TextRows
from kudu_storage._native.rows import ColumnBlock
from kudu_storage._native.rows import csv_text as csv_of
from kudu_storage._native.rows import jsonl as jsonl_of
from kudu_storage.schema.schema import Schema

TEXTS = Schema((column("a", "STRING"), column("b", "STRING"), column("c", "STRING")))
Outcome = tuple[list[tuple[Any, ...]], tuple[str, int] | None]


def csv_reader(schema: Schema, *, guarded: bool = False) -> TextRows:
    return planned(CsvRows(schema, range(len(schema)), b","), guarded=guarded)


def json_reader(schema: Schema) -> TextRows:
    rows = JsonRows(schema)
    for position, name in enumerate(schema.names):
        rows.add_key(json.dumps(name)[1:-1].encode(), position)
    return planned(rows, epoch="us")


def planned(rows: TextRows, **more: Any) -> TextRows:
    for position in range(len(rows.schema)):
        rows.plan(position, decimal_mark=".", date_order="dmy", empty="null", **more)
    return rows


def read(rows: TextRows, text: bytes, rng: random.Random | None = None) -> Outcome:
    """All rows, and the fault that ends them with its line. With an rng the text comes in small pieces."""
    found: list[tuple[Any, ...]] = []
    at = 0
    while True:
        status = rows.fill()
        if status == "more":
            size = len(text) if rng is None else rng.choice([1, 2, 7, 40, 3000])
            if at < len(text):
                rows.feed(text[at:at + size])
                at += size
            else:
                rows.finish()
            continue
        block = rows.take()
        found += block.to_tuples() if block is not None else []
        if status == "fault":
            return found, (rows.fault[0], rows.next_line)
        if status == "end":
            return found, None


def corrupted(text: bytes, rng: random.Random) -> bytes:
    """One change that a careless program or hand makes."""
    at = rng.randrange(len(text) + 1)
    kind = rng.randrange(4)
    if kind == 0:
        return text[:at] + rng.choice([b'"', b",", b"\n", b"\r", b"\\", b"{", b"}", b"\xff", b"\0", b"'",
                                       b"]"]) + text[at:]
    if kind == 1:
        return text[:at] + text[at + rng.randrange(1, 9):]
    if kind == 2:
        return text[:at]
    other = rng.randrange(len(text) + 1)
    return text[:at] + text[other:other + 30] + text[at:]


SAMPLES: dict[str, tuple[Callable[[Schema], TextRows], Callable[[ColumnBlock], bytes]]] = {
    "csv": (csv_reader, csv_of), "jsonl": (json_reader, jsonl_of)}


@pytest.mark.parametrize("form", SAMPLES)
@pytest.mark.parametrize("seed", range(4))
def test_corrupt_text_parses_the_same_in_any_chunking(form: str, seed: int) -> None:
    reader, writer = SAMPLES[form]
    rng = random.Random(seed)
    sample = writer(ColumnBlock.from_tuples(ALL_TYPES, [SAMPLE_ROW, SAMPLE_ROW[:1] + SAMPLE_ROW[1:16] * 2] * 3))
    faults = 0
    for _ in range(tries(150)):
        text = sample
        for _ in range(rng.randrange(1, 4)):
            text = corrupted(text, rng)
        whole = read(reader(ALL_TYPES), text)
        assert read(reader(ALL_TYPES), text, rng) == whole, text
        faults += whole[1] is not None
    assert faults


@settings(max_examples=tries(200))
@given(st.binary(max_size=300), st.sampled_from([csv_reader, json_reader]), st.randoms(use_true_random=False))
def test_any_bytes_are_read_or_refused(text: bytes, reader: Callable[[Schema], TextRows], rng: random.Random) -> None:
    whole = read(reader(TEXTS), text)
    assert read(reader(TEXTS), text, rng) == whole
    looked = reader(TEXTS)
    looked.feed(text)
    looked.finish()
    assert looked.weigh([0, 0, 0]) in ("end", "fault") or isinstance(looked.weigh([0, 0, 0]), tuple)


@pytest.mark.parametrize("bad_row", [b"a", b"a,b,c,d", b'a,b,"c', b"a,b,\xff"])
def test_an_error_after_empty_lines_names_the_line_of_its_row(bad_row: bytes) -> None:
    _, (_, line) = read(csv_reader(TEXTS), b"\n,,\r\n" + bad_row + b"\n")
    assert line == 3


PIECES = st.text(st.sampled_from('ab ,"\n\r\'=é'), max_size=8)


@pytest.mark.slow
@settings(max_examples=tries(400))
@given(st.lists(st.tuples(PIECES, PIECES, PIECES), max_size=8), st.booleans())
def test_what_pythons_writer_writes_is_read_as_its_reader_has_it(table: list[tuple[str, ...]],
                                                                 all_quoted: bool) -> None:
    out = io.StringIO()
    csv.writer(out, quoting=csv.QUOTE_ALL if all_quoted else csv.QUOTE_MINIMAL).writerows(table)
    expected = [tuple(row) for row in csv.reader(io.StringIO(out.getvalue(), newline=""))]
    if not all_quoted:          # rows of empty fields are none here
        expected = [row for row in expected if "".join(row)]
    found, fault = read(csv_reader(TEXTS), out.getvalue().encode())
    assert fault is None and [tuple(cell or "" for cell in row) for row in found] == expected


WORDS = st.text(st.sampled_from('ab"\\/\n\t\0é€😀{}[],:\ud83d\ude00'), max_size=9)
JSON = st.fixed_dictionaries({}, optional={"a": st.none() | WORDS, "b": WORDS, "c": WORDS})


@settings(max_examples=tries(300))
@given(st.lists(JSON, max_size=6), st.booleans(), st.sampled_from([None, 2]), st.booleans())
def test_what_pythons_json_writes_is_read_as_it_was(rows: list[dict[str, Any]], ascii: bool, indent: int | None,
                                                    is_array: bool) -> None:
    text = json.dumps(rows, ensure_ascii=ascii, indent=indent) if is_array else \
        "\n".join(json.dumps(row, ensure_ascii=ascii, indent=indent) for row in rows)
    try:
        data = text.encode()
    except UnicodeEncodeError:      # half a character
        return
    found, fault = read(json_reader(TEXTS), data)
    if fault is None:
        expected = json.loads(json.dumps(rows))             # in which two halves of a character are one
        assert found == [tuple(row.get(name) for name in "abc") for row in expected]
    else:
        assert fault[0] == "escape" and "\\ud" in text


@pytest.mark.slow
@settings(max_examples=tries(60))
@given(rows_of(ALL_TYPES))
def test_what_we_write_is_read_as_it_was(rows: list[tuple[Any, ...]]) -> None:
    block = ColumnBlock.from_tuples(ALL_TYPES, rows)
    assert read(csv_reader(ALL_TYPES, guarded=True), csv_of(block)) == (block.to_tuples(), None)
    assert read(json_reader(ALL_TYPES), jsonl_of(block)) == (block.to_tuples(), None)
