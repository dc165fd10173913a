"""Reads a CSV or JSON file as blocks of rows: it inspects the file first, and then reads it from the start.

Inspection continues beyond the first MiB only while a column's format is ambiguous (spellings.py) or, in JSON, while a
column of the table has not appeared. If a column turns out to be ambiguous later, the file is inspected again.
"""
import json
from collections.abc import Callable, Iterator
from typing import Final

from kudu_storage._native.row_files import CsvRows, JsonRows, TextRows
from kudu_storage._native.rows import ColumnBlock
from kudu_storage.errors import RowFileError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.causes import row_error, value_error
from kudu_storage.table.row_files.layout import Layout
from kudu_storage.table.row_files.names import LEFT_OUT, names_of
from kudu_storage.table.row_files.options import ReadOptions
from kudu_storage.table.row_files.source import PIECE_BYTES, Pass
from kudu_storage.table.row_files.spellings import Spelling, basic_plan, decide
from kudu_storage.table.row_files.text_source import TextSource
from kudu_storage.table.row_files.zones import local_time

_ROW_FAULTS: Final = frozenset({"open quote", "behind quote", "more fields", "fewer fields", "cut", "long row",
                                "not utf-8", "no object", "syntax", "new key", "same key"})


class TextRowsFile:
    """The rows of a text file for a table. Its errors have no path yet, except those from reading the file's bytes.

    Args:
        layout: The layout of a CSV file, or None for JSON.

    Attributes:
        schema: The table columns that the file has, in the table's order.
        titles: Their names in the file.
        spellings: Their value formats, as far as they are known.
        errors: The errors of the rows that the current pass skipped.
    """

    def __init__(self, text: TextSource, table: Schema, options: ReadOptions, layout: Layout | None) -> None:
        self._text = text
        self._options = options
        self._layout = layout
        self._names = names_of(table, options)
        self._keys: dict[bytes, int] = {}       # JSON's names as they are written, and positions in the table's schema
        self.errors: list[RowFileError] = []
        self.reading: Pass | None = None
        self._keep_columns(set(range(len(table))) if layout is None else set(layout.positions) - {LEFT_OUT})
        self.spellings = [Spelling(column) for column in self.schema]
        self._look(lambda: not self._has_questions())
        if layout is None:
            self._keep_named()
        decide(self.spellings, options)

    def _keep_columns(self, positions: set[int]) -> None:
        """`positions`: in the table's schema."""
        self._positions = {position: place for place, position in enumerate(sorted(positions))}
        self._positions[LEFT_OUT] = LEFT_OUT
        names = self._names.schema.names
        self.schema = self._names.schema.project([names[position] for position in sorted(positions)])

    @property
    def titles(self) -> list[str]:
        if self._layout is None:
            pairs = [(position, key.decode("utf-8", "replace")) for key, position in self._keys.items()]
        else:
            pairs = [*zip(self._layout.positions, self._layout.titles or self._names.schema.names, strict=False)]
        named = {self._positions[position]: title.strip() for position, title in reversed(pairs)}
        return [named.get(position, column.name) for position, column in enumerate(self.schema)]

    @property
    def left_out(self) -> list[str]:
        """The names of the file's skipped columns."""
        if self._layout is None:
            return [key.decode("utf-8", "replace") for key, position in self._keys.items() if position == LEFT_OUT]
        return [title for position, title in zip(self._layout.positions, self._layout.titles, strict=False)
                if position == LEFT_OUT]

    # -- looking -------------------------------------------------------------------------------------------------------
    def _rows(self) -> TextRows:
        """Create a reader at the start of the text, configured with what is known about the columns."""
        rows: TextRows
        if self._layout is None:
            rows = reader = JsonRows(self.schema)
            for key, position in self._keys.items():
                reader.add_key(key, self._positions[position])
        else:
            positions = [self._positions[position] for position in self._layout.positions]
            rows = CsvRows(self.schema, positions, self._layout.separator.encode(),
                           skip_blanks=self._layout.skip_blanks, short_rows=self._options.short_rows,
                           backslash=self._options.escape is not None)
        zone = local_time(self._options.zone)
        for position, spelling in enumerate(self.spellings):
            rows.plan(position, **basic_plan(spelling.column, self._options, is_json=self._layout is None, zone=zone))
            rows.plan(position, **spelling.plan)
        self._plan_suspects(rows)
        return rows

    def _plan_suspects(self, rows: TextRows) -> None:
        """Mark the words that mean NULL in numeric columns as possibly meaning NULL in text columns too."""
        if self._layout is None:
            return
        seen = [spelling.seen for spelling in self.spellings]
        words = {each["null word"].text.encode() for each in seen if "null word" in each}
        has_quotes = any("quoted empty" in each for each in seen)
        for position, column in enumerate(self.schema):
            if column.type.is_binary:
                rows.plan(position, suspects=sorted(words) if self._options.null is None else (),
                          quoted_empty_is_suspect=has_quotes and self._options.empty is None)

    def _has_questions(self) -> bool:
        return any(spelling.is_open for spelling in self.spellings) or (
            self._layout is None and len(set(self._keys.values()) - {LEFT_OUT}) < len(self.schema))

    def _look(self, is_enough: Callable[[], bool]) -> None:
        """Sample at least the first MiB, and continue until `is_enough()`. Of a pipe, only the head can be sampled."""
        pieces = self._text.start()[1] if self._text.is_regular else iter((self._text.head,))
        rows = self._rows()
        seen_bytes = 0
        for piece in pieces:
            self._feed(rows, piece, is_first=seen_bytes == 0)
            seen_bytes += len(piece)
            self._weigh(rows)
            if seen_bytes >= PIECE_BYTES and is_enough():
                return
        rows.finish()
        self._weigh(rows)

    def _feed(self, rows: TextRows, piece: bytes, *, is_first: bool) -> None:
        rows.feed(piece)
        if is_first and self._layout is not None:
            rows.leave_out(self._layout.start_bytes)

    def _weigh(self, rows: TextRows) -> None:
        while True:
            found = rows.weigh([spelling.known for spelling in self.spellings])
            if found == "fault":
                self._add_key(rows)
            elif isinstance(found, tuple):
                column, signs, line, text = found
                self.spellings[column].add(signs, line, text)
            else:
                return

    # -- names in JSON -------------------------------------------------------------------------------------------------
    def _add_key(self, rows: TextRows) -> None:
        assert isinstance(rows, JsonRows)
        key = rows.fault[2]
        try:
            name = json.loads(b'"%s"' % key)
        except ValueError:
            raise row_error("syntax", 0, key.decode("utf-8", "replace"), rows.next_line, 0) from None
        position = self._names.find(name)
        if position is None:
            raise self._names.unknown([name], rows.next_line)
        if position not in self._positions:
            raise RowFileError(f"column {name!r} first appears after the first MiB of this pipe, from which the "
                               "input's columns were inferred",
                               line=rows.next_line, advice="save it as a file first")
        self._keys[key] = position
        rows.add_key(key, self._positions[position])

    def _keep_named(self) -> None:
        """Columns that no row names are none of the stream's: what a table has there stays."""
        named = set(self._keys.values()) - {LEFT_OUT}
        missing = self._names.missing_keys(named)
        if missing and self._keys:
            raise self._names.without_key(missing, "no object")
        if named:
            self.spellings = [spelling for place, spelling in enumerate(self.spellings) if place in named]
            self._keep_columns(named)

    # -- reading -------------------------------------------------------------------------------------------------------
    def blocks(self) -> Iterator[ColumnBlock]:
        """Yield all rows from the start. At an unreadable row it raises RowFileError, after the rows before it."""
        self.errors = []
        self.reading, pieces = self._text.start()
        rows = self._rows()
        is_first = True
        while True:
            found = rows.fill()
            if found == "fault":
                if self._resolved(rows):
                    continue
                error = self._error(rows)
                if len(self.errors) >= self._options.errors_max:
                    block = rows.take()
                    if block is not None:
                        yield block
                    raise error
                self.errors.append(error)
                rows.skip_row()
            elif found == "more":
                piece = next(pieces, None)
                if piece is None:
                    rows.finish()
                else:
                    self._feed(rows, piece, is_first=is_first)
                    is_first = False
            else:
                block = rows.take()
                if block is not None:
                    yield block
                if found == "end":
                    return

    def _resolved(self, rows: TextRows) -> bool:
        """Return whether the fault was an ambiguity that is now resolved, by the value itself or by the rest of its
        column.
        """
        fault, position, raw = rows.fault
        if fault == "new key":
            self._add_key(rows)
            return True
        if fault in _ROW_FAULTS:
            return False
        spelling = self.spellings[position]
        name, option = {"mark": ("decimal_mark", "decimal"), "order": ("date_order", "dates")}.get(fault, ("", ""))
        if fault == "number" and self._layout is None and spelling.column.type.name == "UNIXTIME_MICROS":
            name, option = "epoch", "epoch"
        if not name or name in spelling.plan or getattr(self._options, option) is not None:
            return False
        spelling.add(rows.fault_signs, rows.next_line, raw)
        if spelling.is_open and self._text.is_regular:
            self._look(lambda: not spelling.is_open)
        decide(self.spellings, self._options)
        spelling.plan.setdefault(name, {"decimal_mark": ".", "date_order": "dmy", "epoch": "us"}[name])
        rows.plan(position, **spelling.plan)
        return True

    def _error(self, rows: TextRows) -> RowFileError:
        fault, position, raw = rows.fault
        text = repr(raw) if fault == "not utf-8" else raw.decode("utf-8", "replace")
        if fault in _ROW_FAULTS:
            error = row_error(fault, position, text, rows.next_line, len(self._layout.positions) if self._layout else 0)
        else:
            error = value_error(fault, self.spellings[position], text, rows.next_line)
        error.path = self._text.path
        return error
