"""Any text is read as Python's own readers read it, or refused, in whatever pieces it comes."""
import csv
import io
import json
import random
import re
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries
from support.files.blocks import ALL_TYPES, SAMPLE_ROW, column, rows_of

from kudu_storage._native.rows import ColumnBlock
from kudu_storage._native.rows import csv_text as csv_of
from kudu_storage._native.rows import jsonl as jsonl_of
from kudu_storage.errors import RowFileError
from kudu_storage.row_files import ReadOptions, open_rows
from kudu_storage.table.row_files.cells import Fields, parsed, value_cells
from kudu_storage.table.row_files.names import LEFT_OUT
from kudu_storage.table.row_files.notation import Misfit, usual_text
from kudu_storage.table.row_files.splitters import CsvSplitter, Dialect, JsonSplitter

Outcome = tuple[list[tuple[Any, ...]], tuple[str, int | None] | None]


def split(form: str, names: Any, data: bytes, rng: random.Random | None = None, *,
          dialect: Dialect | None = None, short_rows: bool = False) -> Outcome:
    """The fields of all rows, and the error that ends them with its line. With an rng the text comes in pieces."""
    if form == "csv":
        splitter: Any = CsvSplitter("utf-8", dialect or Dialect(",", None), range(len(names)), {},
                                    short_rows=short_rows, is_blank_a_row=True)
    else:
        splitter = JsonSplitter("utf-8", lambda key, _: names.index(key) if key in names else LEFT_OUT)
    text, pieces = data.decode(errors="surrogateescape"), []
    while rng and len(text) > (size := rng.choice([1, 2, 7, 40, 300])):
        size += text[size - 1:size + 1] == "\r\n"
        pieces.append((text[:size], False))
        text = text[size:]
    found: list[tuple[Any, ...]] = []
    for batch in splitter.batches([*pieces, (text, True)], 0, 0):
        for row in range(batch.row_count):
            if error := batch.errors.get(row):
                return found, (re.split("[:'\"]", error.detail)[0], error.line)
            fields = [batch.fields.get(position) for position in range(len(names))]
            found.append(tuple(each and (each.text(row) or each.texts[row].as_py()) for each in fields))
    return found, None


def read(path: Path, data: bytes, **options: Any) -> list[tuple[Any, ...]]:
    path.write_bytes(data)
    with open_rows(path, ALL_TYPES, options=ReadOptions(**options)) as rows:
        return [row for block in rows.blocks() for row in block.to_tuples()]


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


BLOCK = ColumnBlock.from_tuples(ALL_TYPES, [SAMPLE_ROW, SAMPLE_ROW[:1] + SAMPLE_ROW[1:16] * 2] * 2)
SAMPLES = {"csv": csv_of(BLOCK, header=True), "jsonl": jsonl_of(BLOCK)}


def samples(form: str, rng: random.Random, count: int) -> list[bytes]:
    texts = [SAMPLES[form]] * tries(count)
    for share in (1, 0.6, 0.3):
        texts = [corrupted(text, rng) if rng.random() < share else text for text in texts]
    return texts


@pytest.mark.parametrize("form", SAMPLES)
@pytest.mark.parametrize("seed", range(2))
def test_corrupt_text_is_split_the_same_in_any_pieces(form: str, seed: int) -> None:
    rng, faults = random.Random(seed), 0
    for text in samples(form, rng, 80):
        whole = split(form, ALL_TYPES.names, text)
        assert split(form, ALL_TYPES.names, text, rng) == whole, text
        faults += whole[1] is not None
    assert faults


@pytest.mark.parametrize("form", SAMPLES)
def test_a_corrupt_file_is_read_or_refused(form: str, tmp_path: Path) -> None:
    refused = 0
    for text in samples(form, random.Random(7), 80):
        try:
            assert len(read(tmp_path / f"rows.{form}", text, errors_max=1)) <= len(BLOCK) + 1
        except RowFileError:
            refused += 1
    assert 0 < refused < tries(80)


MARKS = st.lists(st.sampled_from([*(bytes([byte]) for byte in b'a1 ,"\\\r\n{}[]:\xff\0'), b'"a":', b"a,b,c\n"]))


@settings(max_examples=tries(200))
@given(st.binary(max_size=300) | MARKS.map(b"".join), st.sampled_from(list(SAMPLES)), st.integers(0, 99))
def test_any_bytes_are_split_or_refused(text: bytes, form: str, seed: int) -> None:
    assert split(form, ["a", "b", "c"], text, random.Random(seed)) == split(form, ["a", "b", "c"], text)


@pytest.mark.parametrize("escape", [None, "\\"])
def test_pyarrow_reads_regular_text_as_the_grammar_does(escape: str | None) -> None:
    rng, by_rows = random.Random(3), Dialect(",", escape)
    by_rows.regular = None
    fields = ["", "a", " ", '""', '"a,\n"', '"a""b"', '5"', '"a" ', ' "a"', "\\", '"\\""', "\ufeff", "\0", '"a"b']
    for _ in range(tries(600)):
        text = "".join(",".join(rng.choices(fields, k=rng.choice([1, 2, 2, 2, 2]))) + rng.choice(["", "", ",", ",,"])
                       + rng.choice(["\n", "\r", "\r\n"]) for _ in range(rng.randint(1, 3))).encode()
        short_rows = rng.random() < 0.5
        assert split("csv", "ab", text, dialect=Dialect(",", escape), short_rows=short_rows) \
            == split("csv", "ab", text, dialect=by_rows, short_rows=short_rows), text


def test_json_is_split_by_columns_as_it_is_by_rows() -> None:
    def rows_of_pieces(pieces: list[str]) -> list[Any]:
        positions = {"a": 0, "A": 0, "é": 1, ":5,": 2}
        splitter = JsonSplitter("utf-8", lambda key, _: positions.get(key, LEFT_OUT))
        return [(batch.line_of(row), re.split("[:'\"]", batch.errors[row].detail)[0] if row in batch.errors else
                 {(position, is_literal): array[row].as_py() for position, fields in batch.fields.items()
                  for is_literal, array in enumerate((fields.texts, fields.literals)) if array and array[row].is_valid})
                for batch in splitter.batches([*((piece, False) for piece in pieces), ("", True)], 0, 0)
                for row in range(batch.row_count)]

    rng = random.Random(4)
    keys = ['"a"', '"é"', '"x"'] * 6 + ['"A"', '":5,"', r'"a\":5"', r'"\u00e9"', '"a" ']
    values = ["1", "-0.50e+3", "null", "true", "NaN", '""', '"é, "', r'"\"\u00e9\\"', '"}\n{"'] * 9 + [
        "01", "1,2", "[1", "[1]", "{}", '{"a":1}', '": "', r'"\": 1"', r'"\ud83d"', r'"\q"', '"\udcff"', " 1", "nul"]
    for _ in range(tries(400)):
        names = rng.sample(keys, rng.randint(1, 3))
        colon, comma, between = rng.choice([":", ": "]), rng.choice([",", ", ", ",\n"]), rng.choice(["\n", ",\r\n"])
        rows = ["{" + comma.join(name + colon + rng.choice(values) for name in names) + "}" + between
                for _ in range(rng.randint(2, 5))]
        pieces = ["[", *rows, "]"] if "," in between else rows
        assert rows_of_pieces(["".join(pieces)]) == rows_of_pieces(pieces), pieces


@pytest.mark.parametrize("kind", [
    column("v", "INT8"), column("v", "INT64"), column("v", "FLOAT"), column("v", "DOUBLE"), column("v", "DATE"),
    column("v", "DECIMAL32", precision=5, scale=2), column("v", "DECIMAL128", precision=38, scale=30),
    column("v", "UNIXTIME_MICROS")], ids=lambda kind: kind.type.name)
def test_arrows_casts_agree_with_the_rules(kind: Any) -> None:
    rng = random.Random(kind.type.name)
    shapes = ["0", "-000", "0.00", "0,000", "00.000,0", "0.0e-00", "0" * 19, "0" * 9 + ".0", "0." + "0" * 40, "0x00"] \
        if kind.type.name not in ("DATE", "UNIXTIME_MICROS") else [
        day + time for day in ("2000-00-00", "00.00.2000", "00/00/2000", "0/0/2000", "2000.0.00", "00-0-2000")
        for time in ("", "", " 00", " 00:00", "T00:00:00.000Z", "T00:00:00-00:00", " 0:00", ", 0:00:00 PM", " 00:00am",
                     " 00:00:00+00", " 0:00 -0000", " 00:00:00.0 UTC")]
    for _ in range(tries(200)):
        options = ReadOptions(decimal=rng.choice([".", ",", None]), dates=rng.choice(["dmy", "mdy", "ymd", None]))
        text = re.sub("0", lambda _: rng.choice("0000111239"), rng.choice(shapes))
        values, faults, is_local = parsed(pyarrow.array([text], "string"), kind, options)
        try:
            usual = pyarrow.array([usual_text(text, kind, options)], "string")
        except Misfit as misfit:
            assert faults == {0: str(misfit)}, text
            continue
        target = "timestamp[us]" if is_local and is_local.true_count else values.type
        assert not faults and values.cast(target) == usual.cast(target), text


@pytest.mark.parametrize("kind", [column("v", "DATE"), column("v", "UNIXTIME_MICROS")], ids=lambda kind: kind.type.name)
@pytest.mark.parametrize("epoch", [None, "s", "ms", "us", "ns"])
def test_counts_since_1970_are_converted_as_the_rules_say(kind: Any, epoch: Any) -> None:
    texts = [sign + digit * size for sign in ("", "-") for digit in "19" for size in range(1, 21)]
    options = ReadOptions(epoch=epoch)
    values, faults = value_cells(Fields(pyarrow.nulls(len(texts), "string"), pyarrow.array(texts)), kind, options)
    for row, text in enumerate(texts):
        try:
            assert usual_text(text, kind, options, True) == values[row].as_py().isoformat() and row not in faults
        except Misfit as misfit:
            assert faults[row] == str(misfit)


@pytest.mark.parametrize("bad_row", [b"a", b"a,b,c,d", b'a,b,"c', b"a,b,\xff"])
def test_an_error_after_empty_lines_names_the_line_of_its_row(bad_row: bytes) -> None:
    _, (_, line) = split("csv", "abc", b"\n,,\r\n" + bad_row + b"\n")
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
    found, fault = split("csv", "abc", out.getvalue().encode())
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
    found, fault = split("jsonl", ["a", "b", "c"], data)
    if fault is None:
        expected = json.loads(json.dumps(rows))             # in which two halves of a character are one
        assert found == [tuple(row.get(name) for name in "abc") for row in expected]
    else:
        assert fault[0] == "a string has an escape sequence for half of a character" and "\\ud" in text


@pytest.mark.slow
@settings(max_examples=tries(60))
@given(rows=rows_of(ALL_TYPES))
def test_what_we_write_is_read_as_it_was(tmp_path_factory: pytest.TempPathFactory, rows: list[tuple[Any, ...]]) -> None:
    block, directory = ColumnBlock.from_tuples(ALL_TYPES, rows), tmp_path_factory.getbasetemp()
    assert read(directory / "rows.csv", csv_of(block, header=True), decimal=".") == block.to_tuples()
    assert read(directory / "rows.jsonl", jsonl_of(block), epoch="us") == block.to_tuples()
