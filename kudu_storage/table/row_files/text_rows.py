"""Reads a CSV or JSON file as blocks of rows: it inspects the file first, and then reads it from the start.

Inspection continues beyond the first MiB only while a column's format is ambiguous (spellings.py) or, in JSON, while a
column of the table has not appeared. If a column turns out to be ambiguous later, the file is inspected again.
"""
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

lazy import pyarrow

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.common.limits import MIB
from kudu_storage.errors import RowFileError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.causes import value_error
from kudu_storage.table.row_files.cells import Faults, Fields, block_of, faults_at, text_cells, value_cells
from kudu_storage.table.row_files.layout import Layout
from kudu_storage.table.row_files.names import LEFT_OUT, names_of
from kudu_storage.table.row_files.options import ReadOptions
from kudu_storage.table.row_files.source import Pass
from kudu_storage.table.row_files.spellings import Spelling, decide
from kudu_storage.table.row_files.splitters import Batch, CsvSplitter, JsonSplitter
from kudu_storage.table.row_files.text_source import TextSource

# Each column of a batch costs some calls of pyarrow, so a wide table gets larger batches.
_BATCH_BYTES_PER_COLUMN: Final = MIB // 16
_BATCH_BYTES_MAX: Final = 6 * MIB
# The faults that a column's evidence may resolve, with the option that it then sets.
_QUESTIONS: Final = {"mark": "decimal", "order": "dates", "number": "epoch"}


class TextRowsFile:
    """The rows of a text file for a table. The errors that it raises may have no path yet.

    Args:
        layout: The layout of a CSV file, or None for JSON.

    Attributes:
        schema: The table columns that the file has, in the table's order.
        spellings: Their value formats as far as they are known, by their position in the table.
        errors: The errors of the rows that the current pass skipped.
    """

    def __init__(self, text: TextSource, table: Schema, options: ReadOptions, layout: Layout | None) -> None:
        self._text = text
        self._options = options
        self._layout = layout
        self._names = names_of(table, options)
        # The file's names with the positions of their columns. JSON's are added as they appear.
        self._titles = list(zip(layout.titles, layout.positions, strict=False)) if layout else []
        self.errors: list[RowFileError] = []
        self.reading: Pass | None = None
        self.spellings = {position: Spelling(column) for position, column in enumerate(table)
                          if layout is None or position in layout.positions}
        self._look(lambda: not self._has_questions())
        if layout is None:
            self._keep_named()
        self.schema = table.project([spelling.column.name for spelling in self.spellings.values()])
        decide(self.spellings.values(), options)

    @property
    def titles(self) -> list[str]:
        """The names that the columns of `schema` have in the file."""
        named = {position: title.strip() for title, position in reversed(self._titles)}
        return [named.get(position, spelling.column.name) for position, spelling in self.spellings.items()]

    @property
    def left_out(self) -> list[str]:
        """The names of the file's skipped columns."""
        return [title for title, position in self._titles if position == LEFT_OUT]

    def _batches(self, pieces: Iterable[tuple[str, bool]], words: Collection[str] = (),
                 size_min: int = 0) -> Iterator[Batch]:
        """`words` may stand for NULL in text columns."""
        if self._layout is None:
            return JsonSplitter(self._text.encoding, self._position_of).batches(pieces, 0, size_min)
        columns = {position: spelling.column for position, spelling in self.spellings.items()}
        keys = [column for column in columns.values() if column.is_key] or columns.values()
        splitter = CsvSplitter(self._text.encoding, self._layout.dialect, self._layout.positions,
                               {position: words for position, column in columns.items() if column.type.is_binary},
                               short_rows=self._options.short_rows,
                               is_blank_a_row=all(column.type.is_binary for column in keys))
        return splitter.batches(pieces, self._layout.start, size_min)

    # -- inspecting ----------------------------------------------------------------------------------------------------
    def _named(self) -> set[int]:
        return {position for _, position in self._titles} - {LEFT_OUT}

    def _has_questions(self) -> bool:
        return any(spelling.is_open for spelling in self.spellings.values()) or (
            self._layout is None and len(self._named()) < len(self.spellings))

    def _look(self, is_enough: Callable[[], bool]) -> None:
        """Sample at least the first MiB, and continue until `is_enough()`. Of a pipe, only the head can be sampled."""
        source = self._text.source
        for batch in self._batches(self._text.pieces(source.start()) if source.is_regular else [self._text.head]):
            for position, fields in batch.fields.items():
                self.spellings[position].weigh(fields, batch.line_of, self._options)
            # No pass gets beyond a batch of nothing but errors, such as one of a file in another format.
            if is_enough() or len(batch.errors) == batch.row_count > self._options.errors_max:
                return

    def _position_of(self, key: str, line: int) -> int:
        position = self._names.find(key)
        if position is None:
            raise self._names.unknown([key], line)
        if position != LEFT_OUT and position not in self.spellings:
            raise RowFileError(f"column {key!r} first appears after the first MiB of this pipe, from which the "
                               "input's columns were inferred", line=line, advice="save it as a file first")
        if (key, position) not in self._titles:
            self._titles.append((key, position))
        return position

    def _keep_named(self) -> None:
        """A column that no object has is not written, so the table keeps its values there."""
        named = self._named()
        if self._titles and (missing := self._names.missing_keys(named)):
            raise self._names.without_key(missing, "no object")
        self.spellings = {position: self.spellings[position] for position in sorted(named)} or self.spellings

    # -- reading -------------------------------------------------------------------------------------------------------
    def blocks(self) -> Iterator[ColumnBlock]:
        """Yield all rows from the start. At an unreadable row it raises RowFileError, after the rows before it."""
        self.errors = []
        self.reading = self._text.source.start()
        suspects = self._suspects()
        words = {*(self._options.null or suspects)} - {""}
        size_min = min(_BATCH_BYTES_PER_COLUMN * len(self.schema), _BATCH_BYTES_MAX)
        for batch in self._batches(self._text.pieces(self.reading), words, size_min):
            if batch.row_count:
                yield from self._readable(batch, suspects)

    def _suspects(self) -> set[str]:
        """Return what stands for NULL in the other columns of a CSV file, unless an option speaks for text columns."""
        signs = [sign for sign, option in (("null word", self._options.null), ("quoted empty", self._options.empty))
                 if option is None and self._layout is not None]
        return {spelling.seen[sign].text for spelling in self.spellings.values() for sign in signs
                if sign in spelling.seen}

    def _readable(self, batch: Batch, suspects: Collection[str]) -> Iterator[ColumnBlock]:
        arrays = []
        misfits: dict[int, tuple[str, Spelling, Fields]] = {}       # the first of each row
        for position, spelling in self.spellings.items():
            fields = batch.fields.get(position) or Fields(pyarrow.nulls(batch.row_count, "string"))
            values, faults = self._cells(fields, spelling, batch, suspects)
            if not spelling.column.nullable:
                faults = faults_at(values.is_null(), "null") | faults
            misfits = {row: (fault, spelling, fields) for row, fault in faults.items()} | misfits
            arrays.append(values)
        bad, end, error = {*misfits, *batch.errors}, batch.row_count, None
        for row in sorted(bad):
            if (found := batch.errors.get(row)) is None:
                fault, spelling, fields = misfits[row]
                found = value_error(fault, spelling, fields.text(row), batch.line_of(row))
            found.path = self._text.source.path
            if len(self.errors) >= self._options.errors_max:
                end, error = row, found
                break
            self.errors.append(found)
        if bad:
            good = pyarrow.array([row for row in range(end) if row not in bad], "int64")
            arrays = [values.take(good) for values in arrays]
        if len(arrays[0]):
            yield block_of(self.schema, arrays)
        if error is not None:
            raise error

    def _cells(self, fields: Fields, spelling: Spelling, batch: Batch, suspects: Collection[str]) -> tuple[Any, Faults]:
        """A value may be the first ambiguous one of its column. It or the rest of the column then decides."""
        if spelling.column.type.is_binary:
            return text_cells(fields, spelling.column, self._options, is_json=self._layout is None, suspects=suspects)
        options = replace(self._options, **spelling.plan)
        values, faults = value_cells(fields, spelling.column, options)
        if all(_QUESTIONS.get(fault) is None or getattr(options, _QUESTIONS[fault]) for fault in faults.values()):
            return values, faults
        spelling.weigh(fields, batch.line_of, self._options)
        if spelling.is_open and self._text.source.is_regular:
            self._look(lambda: not spelling.is_open)
        decide(self.spellings.values(), self._options)
        return value_cells(fields, spelling.column, replace(self._options, **spelling.plan))
