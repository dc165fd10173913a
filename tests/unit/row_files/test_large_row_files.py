"""Files above the first MiB: questions that later rows settle, encodings that later bytes tell, pipes, memory."""
import contextlib
import cProfile
import gzip
import os
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow
import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import RowFileError
from kudu_storage.row_files import ReadOptions, RowsFromFile, open_rows
from kudu_storage.schema.schema import Schema

FILLING = 100_000           # rows of at least 12 bytes: more than a MiB


def table(*columns: tuple[str, Any]) -> Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64).nullable(False).primary_key()
    for name, kind in columns:
        builder.add_column(name, kind)
    return builder.build()


def lines(value: str, last: str, header: str = "id;v") -> str:
    """A file in which only the last row has another value."""
    return f"{header}\n" + "".join(f"{number};{value}\n" for number in range(FILLING)) + f"{FILLING};{last}\n"


def values(opened: RowsFromFile) -> list[Any]:
    return [row[1] for block in opened.blocks() for row in block.to_tuples()]


@pytest.fixture
def saved(tmp_path: Path) -> Callable[[str | bytes], Path]:
    def save(content: str | bytes) -> Path:
        (tmp_path / "rows.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
        return tmp_path / "rows.csv"
    return save


@pytest.mark.slow
def test_the_last_row_decides_for_the_whole_column(saved: Callable[[str | bytes], Path]) -> None:
    with open_rows(saved(lines("1.234 ", "5,6")), table(("v", kudu.double))) as rows:
        assert "decimal comma, by '5,6' in line 100002" in str(rows.form.columns[1])
        assert values(rows) == [1234.0] * FILLING + [5.6]
    with open_rows(saved(lines("01/02/2026", "31/12/2026")), table(("v", kudu.date))) as rows:
        assert {str(value) for value in values(rows)} == {"2026-02-01", "2026-12-31"}


@pytest.mark.slow
def test_a_late_ambiguity_is_resolved_by_later_rows_or_reported(saved: Callable[[str | bytes], Path]) -> None:
    plain = "7" + " " * 12
    for last, more, found in ((";1,5", "", 1.5), (";1,234", "\n9;1,5", 1.234), (";1,234", "\n9;1.5", 1234.0)):
        with open_rows(saved(lines(plain, "7") + f"8{last}{more}\n"), table(("v", kudu.double))) as rows:
            assert rows.form.columns[1].spelling == "" and values(rows)[FILLING:FILLING + 2] == [7.0, found]
    with open_rows(saved(lines(plain, "7") + "8;1,234\n"), table(("v", kudu.double))) as rows, \
            pytest.raises(RowFileError, match=r"line 100003.*decimal='\.' if that is 1234"):
        values(rows)


def test_dates_that_read_the_same_in_both_orders_decide_nothing(saved: Callable[[str | bytes], Path]) -> None:
    with open_rows(saved(lines("01/01/2026", "01/02/2026") + "0;01/13/2026\n"), table(("v", kudu.date))) as rows:
        assert list(map(str, values(rows)[-3:])) == ["2026-01-01", "2026-01-02", "2026-01-13"]


@pytest.mark.slow
def test_a_late_byte_of_another_encoding_names_the_option(saved: Callable[[str | bytes], Path]) -> None:
    path = saved(lines("plain letters", "Müller").encode("cp1252"))
    with open_rows(path, table(("v", kudu.string))) as rows, \
            pytest.raises(RowFileError, match=r"rows\.csv line 100002: the text is not UTF-8.*the option encoding"):
        values(rows)
    with open_rows(path, table(("v", kudu.string)), options=ReadOptions(encoding="cp1252")) as rows:
        assert values(rows)[-1] == "Müller"


def test_an_array_whose_last_piece_has_no_row_is_truncated(tmp_path: Path) -> None:
    path = tmp_path / "rows.json"
    path.write_text('[{"id":1,"v":"x"},'.ljust(1 << 20))
    with open_rows(path, table(("v", kudu.string))) as rows, pytest.raises(RowFileError, match="it is truncated"):
        values(rows)


def test_a_name_that_comes_late_in_json_is_a_column_of_all_rows(tmp_path: Path) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(f'{{"id":{number}, "more": null}}\n' for number in range(FILLING)) + '{"id":-1,"v":"x"}\n')
    with open_rows(path, table(("v", kudu.string), ("never", kudu.string)),
                   options=ReadOptions(columns={"more": None})) as rows:
        assert rows.schema.names == ["id", "v"] and rows.form.absent == ("never",)
        assert values(rows) == [None] * FILLING + ["x"]


def test_inspection_ends_where_no_row_can_be_read(tmp_path: Path) -> None:
    """An unknown key in the last line would fail the opening."""
    path = tmp_path / "rows.jsonl"
    path.write_text(f"{{'v': '{'x' * 10_000}'}}\n" * 200 + '{"unknown": 1}\n')
    with open_rows(path, table(("v", kudu.string))) as rows, pytest.raises(RowFileError, match="line 1: invalid JSON"):
        values(rows)


@pytest.mark.parametrize(("ending", "row", "options"), [
    ("csv", "{0},2026-01-02T03:04:05Z,1.5", {}), ("csv", '"{0}",2026-01-02', {"short_rows": True}),
    ("csv", "{0},2026-01-02,1.5,", {}), ("csv", "{0},1/13/2026 {1}:{2:02} PM,", {"zone": "UTC"}),
    ("csv", "{0},2026-01-02 03:04:05.{0}+00,", {}), ("csv", "{0},{0}000,", {"epoch": "ms"}),
    ("jsonl", '{{"id": {0}, "v": "2026-01-02T03:04:05.{0}Z", "x": null}}', {}),
    ("jsonl", '{{"id":{0},"v":176722560{0:07},"x":1.5}}', {})])
def test_common_files_take_no_python_call_for_each_row(ending: str, row: str, options: dict[str, Any],
                                                       tmp_path: Path) -> None:
    def calls(count: int) -> int:
        path = tmp_path / f"rows.{ending}"
        path.write_text("id,v,x\n" * (ending == "csv")
                        + "".join(row.format(number, number % 12 + 1, number % 59) + "\n" for number in range(count)))
        schema = table(("v", kudu.unixtime_micros), ("x", kudu.double))
        with cProfile.Profile() as profile, open_rows(path, schema, options=ReadOptions(**options)) as rows:
            assert sum(map(len, rows.blocks())) == count
        return sum(entry.callcount for entry in profile.getstats())

    calls(1)        # It imports modules.
    assert calls(4000) - calls(2000) < 500


def test_packed_files_are_looked_at_and_read_from_their_start(tmp_path: Path) -> None:
    path = tmp_path / "rows.csv.gz"
    path.write_bytes(gzip.compress(lines("01.02.2026", "31.12.2026").encode(), 1))
    with open_rows(path, table(("v", kudu.date))) as rows:
        assert rows.progress == (0, path.stat().st_size, 0)
        assert len(values(rows)) == FILLING + 1 == len(values(rows))
        assert rows.progress == (path.stat().st_size, path.stat().st_size, FILLING + 1)


def through_pipe(text: str) -> Iterator[str]:
    """The path of a pipe that another thread writes to."""
    ours, theirs = os.pipe()

    def write() -> None:
        with os.fdopen(theirs, "w") as out, contextlib.suppress(BrokenPipeError):
            out.write(text)

    writer = threading.Thread(target=write)
    writer.start()
    yield f"/dev/fd/{ours}"
    os.close(ours)
    writer.join()


@pytest.mark.real_time
def test_a_pipe_is_read_once_and_an_ambiguous_start_needs_an_option() -> None:
    for path in through_pipe(lines("1.5", "2.5")):
        with open_rows(path, table(("v", kudu.double)), format="csv") as rows:
            assert rows.progress.size_bytes is None and values(rows)[-1] == 2.5
            with pytest.raises(RowFileError, match="a pipe can be read only once"):
                values(rows)
    for path in through_pipe(lines("01/02/2026", "31/12/2026")):
        with pytest.raises(RowFileError, match="dates='dmy'"):
            open_rows(path, table(("v", kudu.date)))


@pytest.mark.slow
@pytest.mark.parametrize(("start", "words"), [
    ('id;v\n1;"', "line 2: a quote opens in field 2, and none closes it in the rest of the file or in 16 MiB"),
    ("id;v\n1;", "line 2: the row has more than 16 MiB")])
def test_a_row_above_the_limit_is_refused_before_the_rest_is_read(start: str, words: str,
                                                                  saved: Callable[[str | bytes], Path]) -> None:
    path = saved(start.encode() + bytes(b"x" * (40 << 20)))
    with open_rows(path, table(("v", kudu.string))) as rows:
        with pytest.raises(RowFileError, match=words):
            values(rows)
        assert rows.progress.read_bytes < 20 << 20


def test_memory_does_not_grow_with_the_file(saved: Callable[[str | bytes], Path]) -> None:
    """Python and pyarrow hold a few copies of one piece of the file."""
    path = saved(lines("x" * 400, "y"))
    with open_rows(path, table(("v", kudu.string))) as rows:
        before = pyarrow.total_allocated_bytes()
        tracemalloc.start()
        try:
            counts, held = zip(*((len(block), pyarrow.total_allocated_bytes()) for block in rows.blocks()), strict=True)
            peak = tracemalloc.get_traced_memory()[1] + max(held) - before
        finally:
            tracemalloc.stop()
    assert sum(counts) == FILLING + 1 and path.stat().st_size > 36 << 20 and peak < 12 << 20


def test_rows_go_into_a_tablet_and_errors_come_out_as_they_are(tmp_path: Path,
                                                               saved: Callable[[str | bytes], Path]) -> None:
    with Tablet.create(tmp_path / "t", table(("v", kudu.double)), maintenance="manual") as tablet:
        with open_rows(saved(lines("1,5", "2,5")), tablet.schema) as rows:
            assert tablet.upsert_arrow(rows) == FILLING + 1 and rows.progress.rows == FILLING + 1
        assert tablet.get(FILLING) == (FILLING, 2.5)
        with open_rows(saved("id,v\n-1,1.5\n-2,x\n"), tablet.schema) as rows, pytest.raises(RowFileError) as raised:
            tablet.upsert_arrow(rows)
        assert str(raised.value).endswith("rows.csv line 3: column 'v' (DOUBLE): 'x' is not a number; 1 rows before it "
                                          "are written")
        assert tablet.get(-1) == (-1, 1.5)
