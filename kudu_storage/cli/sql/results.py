"""Writes a query's result as a table for people, or in one of the formats of exports."""
import codecs
import io
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, BinaryIO, cast

from kudu_storage._native.rows import jsonl
from kudu_storage.cli.row_files import RowFile
from kudu_storage.cli.row_output import write_batches, write_rows
from kudu_storage.cli.sql.result_blocks import batches_of, blocks_of, is_number
from kudu_storage.cli.sql.terminal_text import escaped, table_pages, vertical_pages


@dataclass(frozen=True, slots=True)
class Output:
    """Where results go. `format` is that of `file`, or "table", "vertical" or "json"."""

    file: RowFile
    format: str

    @property
    def holds_one_result(self) -> bool:
        """Whether a second result after the first would make the output invalid."""
        return self.format in ("json", "arrow", "parquet")

    @property
    def is_for_people(self) -> bool:
        return self.format in ("table", "vertical")

    def in_format(self, form: str) -> Output:
        """Return the same destination with another format of text."""
        return Output(replace(self.file, format="csv" if form == "csv" else "jsonl"), form)

    def write(self, relation: Any, *, is_text: bool = False, table_rows_max: int | None = None) -> int:
        """Run the query and write its result. Returns the number of rows.

        A table ends after `table_rows_max` rows. The number is then one higher if the result has more.
        `is_text` says that the last column has lines for people to read, such as a plan.
        """
        with self.file.opened() as opened:
            out = cast(BinaryIO, _Terminal(opened)) if opened.isatty() else opened
            if self.is_for_people:
                return _write_text(relation, out) if is_text else _write_table(relation, out, table_rows_max,
                                                                               self.format == "vertical")
            if self.format in ("arrow", "parquet"):
                reader = batches_of(relation, [None] * len(relation.columns))
                return write_batches(iter(reader), reader.schema, self.format, out)
            if self.format == "json":
                return _write_json(relation, out)
            schema, blocks = blocks_of(relation, narrow_integers=self.format == "jsonl")
            return write_rows(blocks, schema, self.file.format, out, raw_text=self.file.raw_text,
                              byte_order_mark=self.file.byte_order_mark)


class _Terminal(io.RawIOBase):
    """Escapes the control characters that CSV and JSON would pass to a terminal."""

    def __init__(self, out: BinaryIO) -> None:
        self._out = out
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def write(self, data: Any) -> int:
        self._out.write(escaped(self._decoder.decode(bytes(data))).encode())
        return len(data)


def _write_text(relation: Any, out: BinaryIO) -> int:
    rows = relation.fetchall()
    out.write("".join(escaped(str(row[-1])) + "\n" for row in rows).encode())
    return len(rows)


def _write_table(relation: Any, out: BinaryIO, rows_max: int | None, is_vertical: bool) -> int:
    names, count = relation.columns, 0

    def pages() -> Iterator[list[list[str | None]]]:
        nonlocal count
        for batch in batches_of(relation if rows_max is None else relation.limit(rows_max + 1),
                                ["VARCHAR"] * len(names)):
            shown = batch if rows_max is None else batch.slice(0, max(0, rows_max - count))
            count += batch.num_rows
            yield [column.to_pylist() for column in shown.columns]
        if not count:
            yield [[] for _ in names]

    numbers = list(map(is_number, relation.types))
    for lines in vertical_pages(names, pages()) if is_vertical else table_pages(names, numbers, pages()):
        out.write(lines.encode())
    return count


def _write_json(relation: Any, out: BinaryIO) -> int:
    """Write JSON lines as one array. If the query fails, the array is not closed."""
    count = 0
    for block in blocks_of(relation, narrow_integers=True)[1]:
        out.write((b",\n" if count else b"[\n") + jsonl(block)[:-1].replace(b"\n", b",\n"))
        count += len(block)
    out.write(b"\n]\n" if count else b"[]\n")
    return count
