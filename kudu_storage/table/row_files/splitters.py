"""Splits the text of CSV and JSON files into columns of fields, with pyarrow and `json`. Opens nothing.

A row that cannot be split keeps its place in its batch, so that errors are reported in the order of the file.
"""
import contextlib
import io
import json
import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain, compress, islice, pairwise
from typing import Any, Final, NamedTuple

lazy import pyarrow
lazy from pyarrow import compute, csv

from kudu_storage.errors import RowFileError
from kudu_storage.table.row_files.causes import ROW_BYTES_MAX, row_error, undecoded_error
from kudu_storage.table.row_files.cells import Fields, is_among, without
from kudu_storage.table.row_files.names import LEFT_OUT
from kudu_storage.table.row_files.text_source import UNDECODED, line_ends

_LINE_END: Final = re.compile(r"\r\n?|\n")


@dataclass(frozen=True, slots=True)
class Batch:
    """A run of a file's rows.

    Attributes:
        fields: The fields by the position of their column in the table. A column that no row has may be absent.
        errors: The errors of the rows that could not be split.
        line_of: Returns the line on which a row begins.
    """

    row_count: int
    fields: Mapping[int, Fields]
    errors: Mapping[int, RowFileError]
    line_of: Callable[[int], int]


class Splitter:
    """One pass over the text of a file."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._is_skipping = False       # The rest of a bad row's line is in the next piece.

    def batches(self, pieces: Iterable[tuple[str, bool]], start: int, size_min: int) -> Iterator[Batch]:
        """Split pieces, each with whether it is the last, once they have `size_min` characters. `start` is skipped."""
        text, line = "", 1
        for piece, is_last in pieces:
            text += piece
            if len(text) < size_min and not is_last:
                continue
            if self._is_skipping:
                start = self._next_line(text, 0)
            text, line, start = text[start:], line + line_ends(text, 0, start), 0
            batch, end = self._split(text, line, is_last)
            text, line = text[end:], line + line_ends(text, 0, end)
            yield batch

    def _split(self, text: str, line: int, is_last: bool) -> tuple[Batch, int]:
        """Return the complete rows of a text that begins on this line, and where they end."""
        raise NotImplementedError

    def _next_line(self, text: str, at: int) -> int:
        found = _LINE_END.search(text, at)
        self._is_skipping = found is None
        return found.end() if found else len(text)


def _lines_at(text: str, line: int, starts: Iterable[int]) -> Callable[[int], int]:
    """Return a `Batch.line_of` that counts lines only as far as it is asked. Most batches are never asked."""
    lines: list[int] = []
    rest = accumulate((line_ends(text, *span) for span in pairwise(chain([0], starts))), initial=line)

    def line_of(row: int) -> int:
        lines.extend(islice(rest, max(row + 2 - len(lines), 0)))
        return lines[row + 1]

    return line_of


# -- CSV ---------------------------------------------------------------------------------------------------------------
class CsvRow(NamedTuple):
    """A row's fields with their quotes, and its line end. With a `fault`, the last field is the one that has it."""

    fields: list[str]
    end: int
    line_end: str
    fault: str


class Dialect:
    """The grammar of a CSV file. A quote inside a field without quotes is text, and LF, CR and both end a row."""

    def __init__(self, separator: str, escape: str | None, *, skip_blanks: bool = False) -> None:
        self.separator, self._escape = separator, escape
        mark, blanks = f"\\x{ord(separator):02x}", "" if separator == " " else " *+"
        quoted = r'"(?:[^"\\]++|\\.)*+"' if escape else r'"[^"]*+(?:""[^"]*+)*+"'
        field = rf'{blanks * skip_blanks}({quoted}|(?!")[^{mark}\r\n]*+){blanks}'
        self._fields = re.compile(field + mark, re.DOTALL)
        self._row = re.compile(rf"((?:{field.replace('(', '(?:', 1)}{mark})*+)(?:{field}(\r\n?|\n|\Z)?)?", re.DOTALL)
        # A row that pyarrow reads as this grammar does, and that is not empty. These patterns are for RE2.
        quoted, rest = r'"[^"\\]*"' if escape else r'"(?:[^"]|"")*"', rf"[^{mark}\r\n]*"
        self.regular = None if skip_blanks else (rf'([ \t]*{mark})*({quoted}|[ \t]*[^" \t{mark}\r\n]{rest})'
                                                 rf'({mark}({quoted}|[^"{mark}\r\n]{rest})?)*(\r\n?|\n)')
        self._quoted = f"(^|{mark}){quoted}"

    def row(self, text: str, at: int) -> CsvRow:
        found = self._row.match(text, at)
        assert found is not None
        fault = "open quote" if found[2] is None else "behind quote" if found[3] is None else ""
        fields = [*self._fields.findall(text, at, found.end(1)), found[2] or ""]
        return CsvRow(fields, found.end(), found[3] or "", fault)

    def starts(self, text: str, end: int) -> Iterator[int]:
        """Yield where the rows of a regular text begin."""
        return (found.start() for found in self._row.finditer(text, 0, end))

    def separator_counts(self, rows: Any) -> Any:
        """Count the separators outside quotes in an array of regular rows."""
        if b'"' in rows.buffers()[2].to_pybytes():
            rows = compute.replace_substring_regex(rows, self._quoted, r"\1")
        return compute.count_substring(rows, self.separator)

    def text(self, field: str) -> str:
        """Remove a field's quotes."""
        if not field.startswith('"'):
            return field
        return re.sub(r'\\(["\\])', r"\1", field[1:-1]) if self._escape else field[1:-1].replace('""', '"')

    def joined(self, fields: list[str]) -> str:
        """Write a row as pyarrow reads it."""
        if self._escape:
            fields = ['"' + self.text(field).replace('"', '""') + '"' if field[:1] == '"' else field
                      for field in fields]
        return self.separator.join(fields) + "\n"


class CsvSplitter(Splitter):
    """pyarrow gets regular text as it is. It would misread the rest, or name no line, so that is rewritten first.

    Args:
        positions: For each field, the position of its column in the table, or LEFT_OUT.
        words: By the position of a text column, the words that may stand for NULL there unless they are quoted.
        is_blank_a_row: Whether a row of blanks may have a key, and so is not empty.
    """

    def __init__(self, encoding: str, dialect: Dialect, positions: Sequence[int],
                 words: Mapping[int, Collection[str]], *, short_rows: bool, is_blank_a_row: bool) -> None:
        super().__init__(encoding)
        self._dialect, self._positions = dialect, positions
        self._words, self._short_rows, self._is_blank_a_row = words, short_rows, is_blank_a_row

    def _split(self, text: str, line: int, is_last: bool) -> tuple[Batch, int]:
        limit = text.rfind('"') if text.count('"') % 2 else len(text)       # The last line end may be inside quotes.
        end = len(text) if is_last else max(text.rfind("\n", 0, limit), text.rfind("\r", 0, limit)) + 1
        if end and len(text) - end < ROW_BYTES_MAX and (columns := self._regular(text[:end])) is not None:
            return Batch(*columns, {}, _lines_at(text, line, self._dialect.starts(text, end))), end
        return self._rewritten(text, line, is_last)

    def _regular(self, text: str) -> tuple[int, dict[int, Fields]] | None:
        if pattern := self._dialect.regular:
            # A row may have bad bytes, or another number of fields.
            with contextlib.suppress(UnicodeEncodeError, pyarrow.ArrowInvalid):
                columns = self._columns(data := _data(text))
                return columns if compute.match_substring_regex(data, rf"^\n({pattern})*$").as_py() else None
        return None

    def _rewritten(self, text: str, line: int, is_last: bool) -> tuple[Batch, int]:
        """Only the rows that `_padded()` leaves are split in Python. Each of them begins and ends with a line."""
        lines = io.StringIO(text, newline="").readlines()
        starts = [0, *accumulate(map(len, lines))]
        rows = self._padded(lines)      # by the line on which they begin
        errors, end = {}, 0
        for number in [number for number, padded in enumerate(rows) if padded is None]:
            if (at := starts[number]) < end:
                continue
            row = self._dialect.row(text, at)
            if not is_last and (row.fault == "open quote" or not (row.fault or row.line_end)):
                if len(text) - at <= ROW_BYTES_MAX:
                    del rows[number:]
                    break
                row = row._replace(fault=row.fault or "long row")
            end = self._next_line(text, row.end) if row.fault else row.end
            after = bisect_left(starts, end, number)
            rows[number:after] = [None] * (after - number)      # A line inside quotes may look like a row.
            if row.fault or not self._is_empty(text[at:end - len(row.line_end)], row):
                if (error := self._error(row, text[at:end], line + number)) is not None:
                    errors[number] = error
                fields = [] if error else row.fields[:len(self._positions)]
                rows[number] = self._dialect.joined(fields + [""] * (len(self._positions) - len(fields)))
        numbers = list(compress(range(len(rows)), rows))
        columns = self._columns(_data("".join(filter(None, rows)))) if numbers else (0, {})
        return Batch(*columns, {bisect_left(numbers, number): error for number, error in errors.items()},
                     lambda row: line + numbers[row]), starts[len(rows)]

    def _padded(self, lines: list[str]) -> list[str | None]:
        """Give each line that is a regular row the expected number of fields, if only empty ones at its end differ."""
        if not self._dialect.regular:
            return [None] * len(lines)
        try:
            whole = pyarrow.array(lines, "string")
        except UnicodeEncodeError:
            return [None] * len(lines)
        separator, width = self._dialect.separator, len(self._positions)
        rows = compute.ascii_rtrim(whole, f"{separator}\r\n")
        lacking = compute.subtract(pyarrow.scalar(width - 1, "int32"), self._dialect.separator_counts(rows))
        is_regular = compute.match_substring_regex(whole, f"^{self._dialect.regular}$")
        is_unfit = compute.or_(compute.invert(is_regular), compute.less(lacking, pyarrow.scalar(0, "int32")))
        if not self._short_rows:
            trimmed = compute.subtract(*map(compute.binary_length, (compute.ascii_rtrim(whole, "\r\n"), rows)))
            is_unfit = compute.or_(is_unfit, compute.greater(lacking, trimmed))
        ends = pyarrow.array([separator * count + "\n" for count in range(width)], "string")
        return list(compute.binary_join_element_wise(rows, ends.take(without(is_unfit, lacking)),
                                                     pyarrow.scalar("", "string")).to_pylist())

    def _is_empty(self, text: str, row: CsvRow) -> bool:
        blanks = "" if self._is_blank_a_row and len(row.fields) >= len(self._positions) else " \t"
        return not text.strip(self._dialect.separator + blanks)

    def _error(self, row: CsvRow, text: str, line: int) -> RowFileError | None:
        count, expected = len(row.fields), len(self._positions)
        if row.fault:
            return row_error(row.fault, line, self._dialect.text(row.fields[-1]), count - 1)
        for place in range(expected, count):
            if (surplus := self._dialect.text(row.fields[place])).strip(" \t"):
                return row_error("more fields", line, surplus, place, expected)
        if count < expected and not (self._short_rows and row.line_end):
            return row_error("fewer fields" if row.line_end else "cut", line, "", count, expected)
        found = UNDECODED.search(text)
        return undecoded_error(found[0], self._encoding, line) if found else None

    def _columns(self, data: Any) -> tuple[int, dict[int, Fields]]:
        table, columns = self._table(data, [""]), {}
        for place, position in enumerate(self._positions):
            if position == LEFT_OUT:
                continue
            texts = table.column(place).combine_chunks()
            columns[position] = Fields(texts)
            if (words := self._words.get(position)) and (is_word := is_among(texts, words)).true_count:
                if b'"' in data.as_py():
                    is_word = self._table(data, words, str(place)).column(0).combine_chunks().is_null()
                columns[position] = Fields(without(is_word, texts), without(compute.invert(is_word), texts))
        return table.num_rows, columns

    def _table(self, data: Any, nulls: Collection[str], *only: str) -> Any:
        buffer = data.as_buffer()
        names = list(map(str, range(len(self._positions))))
        reading = csv.ReadOptions(column_names=names, skip_rows=1, use_threads=False, block_size=buffer.size)
        parsing = csv.ParseOptions(delimiter=self._dialect.separator, newlines_in_values=True,
                                   ignore_empty_lines=False)
        converting = csv.ConvertOptions(
            column_types=dict.fromkeys(names, pyarrow.string()), include_columns=only, check_utf8=False,
            null_values=list(nulls), strings_can_be_null=True, quoted_strings_can_be_null=False)
        # read_csv() would replace the program's signal handlers while it runs.
        return csv.open_csv(buffer, reading, parsing, converting).read_all()


def _data(text: str) -> Any:
    """Copy rows into Arrow's memory, which its threads can release without the GIL.

    The empty first line keeps pyarrow from taking a field's U+FEFF for a byte-order mark.
    """
    return pyarrow.scalar(f"\n{text}", "binary")


# -- JSON --------------------------------------------------------------------------------------------------------------
# A number stays as it is written, in bytes to tell it from a string. An object is a tuple of pairs, so that a repeated
# key shows.
_DECODER: Final = json.JSONDecoder(parse_int=str.encode, parse_float=str.encode, parse_constant=str.encode,
                                   object_pairs_hook=tuple, strict=False)
_LITERALS: Final[Mapping[type, Callable[[Any], bytes]]] = {
    bytes: bytes, bool: (b"false", b"true").__getitem__, tuple: lambda _: b"{...}", list: lambda _: b"[...]"}
_KEY_END: Final = re.compile('": *')
_SCALAR: Final = r'^("([^"\\]|\\.)*"|-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d+)?|true|false|null|NaN)$'        # for RE2
_NO_SPACE: Final = re.compile(r"[^ \t\r\n]")
_NO_COMMA: Final = re.compile(r"[^ \t\r\n,]")
_UNFINISHED: Final = re.compile(r"[\w.+\\-]*\s*\Z")
_TRAILING_COMMA: Final = re.compile(r'("(?:[^"\\]++|\\.)*+"?)|,(?=\s*[]}])', re.DOTALL)
_SURROGATE: Final = re.compile("[\ud800-\udfff]")

type _Fault = tuple[str, str]       # its name, and the text to show
type _Row = tuple[int, Any, _Fault | None]


class _Run(NamedTuple):
    """The rows at the start of a text that differ only in their values. `columns` are in the order of their keys."""

    columns: list[Fields]
    starts: Iterable[int]
    end: int


class JsonSplitter(Splitter):
    """Objects, one after another or in one array, on any number of lines.

    Args:
        position_of: Returns the position in the table for a key that is first seen on a line, or LEFT_OUT.
    """

    def __init__(self, encoding: str, position_of: Callable[[str, int], int]) -> None:
        super().__init__(encoding)
        self._position_of = position_of
        self._positions: dict[str, int] = {}
        self._place = "start"       # and then "objects", or "array" and "end"
        self._at = 0                # of the unread text
        self._is_after_fault = False        # The text that was skipped last may have closed the array.

    def _split(self, text: str, line: int, is_last: bool) -> tuple[Batch, int]:
        rows = self._objects(text, is_last)
        first = list(islice(rows, 1))
        batch = self._batch(text, line, first)
        if first and not batch.errors and (run := _run(text, first[0][0], self._next_row(text))):
            self._at = run.end
            fields = {self._positions[key]: column for (key, _), column in zip(first[0][1], run.columns, strict=True)
                      if self._positions[key] != LEFT_OUT}
            batch = Batch(len(run.columns[0].texts), fields, {}, _lines_at(text, line, run.starts))
        return _concatenated(batch, self._batch(text, line, rows)), self._at

    def _batch(self, text: str, line: int, rows: Iterable[_Row]) -> Batch:
        starts: list[int] = []
        faults: dict[int, _Fault] = {}
        by_position: dict[int, list[Any]] = {}
        by_key: dict[str, list[Any]] = {}
        for row, (start, pairs, fault) in enumerate(rows):
            starts.append(start)
            if fault:
                faults[row] = fault
            for key, value in pairs:
                if (column := by_key.get(key)) is None:
                    if key not in self._positions:
                        self._positions[key] = self._position_of(key, line + line_ends(text, 0, start))
                    position = self._positions[key]
                    column = by_key[key] = [] if position == LEFT_OUT else by_position.setdefault(position, [])
                if len(column) == row:
                    column.append(value)
                elif self._positions[key] == LEFT_OUT:
                    continue
                elif len(column) < row:
                    column += [*[None] * (row - len(column)), value]
                else:
                    faults[row] = "same key", key
        fields = {position: _fields(column + [None] * (len(starts) - len(column)), faults)
                  for position, column in by_position.items()}
        line_of = _lines_at(text, line, starts)
        errors = {row: undecoded_error(shown, self._encoding, line_of(row)) if fault == "undecoded"
                  else row_error(fault, line_of(row), shown) for row, (fault, shown) in faults.items()}
        return Batch(len(starts), fields, errors, line_of)

    def _objects(self, text: str, is_last: bool) -> Iterator[_Row]:
        """Yield the start of each complete row, and its pairs or its fault."""
        has_undecoded = not text.isascii() and UNDECODED.search(text)
        self._at = 0
        while (at := self._next_row(text)) < len(text):
            self._is_after_fault = True
            if text[at] != "{" or self._place == "end":
                self._at = self._next_line(text, at)
                yield at, (), ("no object", _shown(text, at))
                continue
            try:
                pairs, self._at = _DECODER.raw_decode(text, at)
            except RecursionError:
                self._at = self._next_line(text, at)
                yield at, (), ("syntax", _shown(text, at))
            except json.JSONDecodeError as error:
                if "trailing comma" in error.msg:       # People type these. A blank keeps each position.
                    text = text[:at] + _TRAILING_COMMA.sub(lambda found: found[1] or " ", text[at:])
                    continue
                is_cut = error.msg.startswith("Unterminated") or _UNFINISHED.match(text, error.pos)
                if is_cut and not is_last and len(text) - at <= ROW_BYTES_MAX:
                    return
                # A row that lacks its end fails only in the next one, which is not skipped with it.
                start = text.rfind("\n", at, error.pos) + 1
                self._at = start if start and text.startswith("{", start) else self._next_line(text, error.pos)
                yield at, (), ("syntax" if not is_cut else "cut" if is_last else "long row", _shown(text, error.pos))
            else:
                self._is_after_fault = False
                found = has_undecoded and UNDECODED.search(text, at, self._at)
                yield (at, (), ("undecoded", found[0])) if found else (at, pairs, None)
        if is_last and self._place == "array" and not self._is_after_fault:
            yield len(text), (), ("open array", "")

    def _next_row(self, text: str) -> int:
        """Skip whitespace, and the brackets and commas of an array of rows."""
        while found := (_NO_COMMA if self._place == "array" else _NO_SPACE).search(text, self._at):
            if (self._place, found[0]) not in (("start", "["), ("array", "]")):
                self._place, self._at = "objects" if self._place == "start" else self._place, found.start()
                return self._at
            self._place, self._at = "array" if found[0] == "[" else "end", found.end()
        self._at = len(text)
        return self._at


def _run(text: str, start: int, end: int) -> _Run | None:
    """Split a text by columns if all its rows are like the valid one at `start`, which is several times faster.

    `end` is where the second row begins. The last row is left out, because it may be incomplete.
    """
    if not (found := _KEY_END.search(text, start, end)):
        return None
    key_end = found[0].encode()
    with contextlib.suppress(ValueError):       # There are bad bytes or escapes, or a row is not like the first.
        data = text[start:].encode()
        head = text[start:found.start()].encode()
        firsts = (text[start:end].encode() + head).split(key_end)[1:]
        # Each piece is a value, and a tail that ends with the next key.
        pieces = compute.split_pattern(pyarrow.array([data], "binary"), key_end).values[1:]
        width = len(firsts)
        if (count := (len(pieces) - 1) // width * width) and _tail(head) == head:
            columns = [_scalars(pieces.take(pyarrow.arange(place, count, width)), _tail(piece))
                       for place, piece in enumerate(firsts)]
            first_key_ends = islice(re.compile(found[0]).finditer(text, start), 0, None, width)
            last = key_end.join([head, *pieces[count:].to_pylist()]).decode()
            return _Run(columns, (each.start() - found.start() + start for each in first_key_ends),
                        len(text) - len(last))
    return None


def _tail(piece: bytes) -> bytes:
    """Return the key at the end of a piece, with the punctuation before it."""
    if piece.endswith(b"\\"):
        raise ValueError("the quote after this piece may be escaped")
    return piece[len(piece[:piece.rindex(b'"')].rstrip(b" \t\r\n,{}")):]


def _scalars(pieces: Any, tail: bytes) -> Fields:
    """Return the values before a tail, as `_fields()` would. Raises ValueError if a piece has anything else."""
    values = compute.binary_slice(pieces, 0, -len(tail))
    if compute.ends_with(pieces, tail).false_count or compute.match_substring_regex(values, _SCALAR).false_count:
        raise ValueError("a piece is not one value with this tail")
    is_string = compute.starts_with(values, '"')
    strings = without(compute.invert(is_string), values)
    texts = compute.binary_slice(strings, 1, -1).view("string")
    if b"\\" in values.buffers()[2].to_pybytes():
        is_escaped = compute.match_substring(values, "\\")
        decoded = _DECODER.decode(f"[{b','.join(values.filter(is_escaped).to_pylist()).decode()}]")
        texts = compute.replace_with_mask(texts, is_escaped, pyarrow.array(decoded, "string"))
    if not is_string.false_count:
        return Fields(texts)
    return Fields(texts, without(compute.or_(is_string, is_among(values, ["null"])), values).view("string"))


def _concatenated(first: Batch, second: Batch) -> Batch:
    def joined(*arrays: Any) -> Any:
        return pyarrow.concat_arrays([pyarrow.nulls(batch.row_count, "string") if array is None else array
                                      for batch, array in zip((first, second), arrays, strict=True)])

    fields, count = {}, first.row_count
    for position in {**first.fields, **second.fields}:
        one, other = (batch.fields.get(position, Fields(None)) for batch in (first, second))
        has_literals = one.literals is not None or other.literals is not None
        fields[position] = Fields(joined(one.texts, other.texts),
                                  joined(one.literals, other.literals) if has_literals else None)
    return Batch(count + second.row_count, fields,
                 {**first.errors, **{count + row: error for row, error in second.errors.items()}},
                 lambda row: first.line_of(row) if row < count else second.line_of(row - count))


def _shown(text: str, at: int) -> str:
    return _LINE_END.split(text[at:at + 40])[0]


def _fields(values: list[Any], faults: dict[int, _Fault]) -> Fields:
    """Sort a column's values into strings and literals. Most columns have only one of the two."""
    kinds = set(map(type, values)) - {type(None)}
    texts = values if kinds <= {str} else None if str not in kinds else [
        value if type(value) is str else None for value in values]
    literals = None if kinds <= {str} else values if kinds == {bytes} else [
        None if value is None or type(value) is str else _LITERALS[type(value)](value) for value in values]
    try:
        return Fields(pyarrow.nulls(len(values), "string") if texts is None else pyarrow.array(texts, "string"),
                      literals and pyarrow.array(literals, "binary").view("string"))
    except UnicodeEncodeError:      # An escape stands for half of a character.
        halves = {row: ("escape", value) for row, value in enumerate(values)
                  if type(value) is str and _SURROGATE.search(value)}
        faults |= halves
        return _fields([None if row in halves else value for row, value in enumerate(values)], faults)
