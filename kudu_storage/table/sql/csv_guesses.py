"""Keeps a statement from storing DuckDB's guesses about a CSV file.

- A guess that leaves out a line or changes a value fails the statement, and the error names the option for it.
- A column that is only stored is read as text, and converted by the table's column. So is one that is compared with a
  table's text, which DuckDB would otherwise cast to its guess.
- Any other column has DuckDB's type, and is refused if that type changes one of its values.
- A first line is a header only if the statement says so, needs its names, or could not store it as a row.
"""
import glob
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.sql.file_types import (
    METHOD_ARGUMENTS,
    ColumnNames,
    FileRead,
    computed_names,
    csv_reads_in,
    list_of,
    may_read_text_file,
    names_compared_with,
    names_in,
    printed_names,
    struct_of,
    with_changed_reads,
)
from kudu_storage.table.sql.runner import StatementRunner
from kudu_storage.table.sql.single_run import is_pipe
from kudu_storage.table.sql.sql_text import SqlStatement, fold, literal, quote, script_of
from kudu_storage.table.sql.syntax import Query

# A folded cell that is no number and no time, and does not stand for a missing value either.
_WORD: Final = re.compile(r"(?!(null|nil|none|missing|unknown|undefined|n[./]?[adt]\.?|nan|nat|inf|infinity|epoch)$)"
                          r"[^\W\d].*")
_TRUTHS: Final = frozenset({"true", "false", "t", "f", "yes", "no", "y", "n", "on", "off"})
_TEXT_TYPES: Final = ("STRING", "VARCHAR", "BINARY")
_IN_PYTHON: Final = {**METHOD_ARGUMENTS, "true": "True", "false": "False", "''''": '"\'"',
                     "'\\'": repr("\\")}
_REJECTS: Final = frozenset({"ignore_errors", "store_rejects", "rejects_table"})
_FORMAT_OPTIONS: Final = {"DATE": "dateformat", "TIMESTAMP": "timestampformat"}
_NUMBER_OPTIONS: Final = {"BIGINT": {"thousands"}, "DOUBLE": {"thousands", "decimal_separator"}}
# The aggregates below are about the text `{0}` of a column's cells.
_DIGITS: Final = r"trim(regexp_replace({}, '[eE].*|\D', '', 'g'), '0')"
_YEAR_LAST: Final = r"'^\s*(\d\d?)[-/ ](\d\d?)[-/ ]\d{{4}}'"
_FIRST, _SECOND = (f"TRY_CAST(regexp_extract({{0}}, {_YEAR_LAST}, {group}) AS INT)" for group in (1, 2))
# `{1}` has the days and months of all columns that are read in the same order.
_AMBIGUOUS_DATE: Final = (r"coalesce(min({0}) FILTER (regexp_matches({0}, '^\s*(\d\d?[-/. ]){{2}}\d\d?(\D|$)')), "
                          f"CASE WHEN max(greatest({{1}})) <= 12 THEN min({{0}}) FILTER ({_FIRST} <> {_SECOND}) END)")
_NANOSECONDS: Final = r"min({0}) FILTER (regexp_matches({0}, ':\d\d\.\d{{6}}0*[1-9]'))"
_FRACTION: Final = "min({0}) FILTER (TRY_CAST({0} AS DOUBLE) % 1 <> 0)"
_DOUBLE: Final = "TRY_CAST(replace({0}, ',', '.') AS DOUBLE)"
_CELL_DIGITS: Final = _DIGITS.format("{0}")
# A DECIMAL column gets a DOUBLE's shortest digits. For others, a cell may have as many as its DOUBLE was printed with.
_SHORTEST, _PRINTED = (
    f"min({{0}}) FILTER (CASE WHEN len({{0}}) > 15 THEN {_CELL_DIGITS} <> {_DIGITS.format(printed)} END)" for printed in
    (f"{_DOUBLE}::VARCHAR", f"printf('%.' || greatest(len({_CELL_DIGITS}) - 1, 0) || 'e', {_DOUBLE})"))


def without_guesses(connection: StatementRunner, statement: SqlStatement, text: str, values: Mapping[str, object],
                    stored: Collection[ColumnSchema] | None, copies: ExitStack) -> tuple[str, Mapping[str, object]]:
    """Return the query and its values, changed so that no guess about a file drops a line or alters a value."""
    database = connection._database
    if not may_read_text_file(statement) and not database.definitions.csv_reads_of(statement.words):
        return text, values

    def values_of(query: str, given: Mapping[str, object] | None = None) -> dict[str, object]:
        return {name: (given or values)[name] for name in script_of(query).statements[0].placeholders}

    def fetch(query: str, given: Mapping[str, object] | None = None) -> Any:
        return connection._call(lambda: connection._connection.sql(query, params=values_of(query, given)).fetchall())

    root, tables = database.definitions.tree_of(text), {fold(name): name for name in connection._scope().tables}
    query = Query(root or {})
    used = {*query.references, *(fold(write.target[-1]) for write in statement.writes)}
    schemas = {name: connection._catalog.open(tables[name]).schema for name in tables.keys() & used}
    columns = {name: {*map(fold, schema.names)} for name, schema in schemas.items()}
    names = names_in(text, root, columns)
    if stored is None:      # The query must have the new table's key.
        key = statement.reader()
        key.take_until("key")
        if key.take("key") and key.word == "(":
            names = names.joined(ColumnNames(frozenset(fold(token.text) for token in key.take_parentheses().tokens)))
    words = {fold(token.text) for token in script_of(text).statements[0].tokens}
    compared = [column for name, schema in schemas.items() for column in schema
                if name in query.references and fold(column.name) in words]
    texts = names_compared_with(root or {}, {fold(one.name) for one in compared if one.type.name in _TEXT_TYPES})
    reads = CsvReads(fetch, names, computed_names(root) if root else None, printed_names(root or {}), texts, stored,
                     [column.type.name for column in {one.name: one for one in (*compared, *(stored or ()))}.values()],
                     set().union(*columns.values()), copies, database.may_spill)
    if root is None:        # A PIVOT has no tree.
        fixed = [*database.definitions.csv_reads_of(statement.words.difference(tables)), *csv_reads_in(statement)]
    else:
        fixed = database.definitions.csv_reads_of({*query.references, *query.functions} - {*query.ctes, *tables})
        text = with_changed_reads(text, root, {*tables, *connection._shadowed, *query.ctes}, reads.settled)
    for read in fixed:
        replace(reads, fetch=partial(fetch, given=read.values), names=names.joined(read.names)).check(read)
    return text, values_of(text)


@dataclass(frozen=True, slots=True)
class _File:
    """What DuckDB finds in one file: `dialect` has the SQL of options, and `types` is by the names of the columns."""

    path: str
    read: FileRead
    dialect: Mapping[str, str]
    types: Mapping[str, str]
    formats: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class CsvReads:
    """Examines the files of one statement. The methods raise InvalidArgument.

    Attributes:
        fetch: Returns the rows of a query, which may have the statement's placeholders.
        names: The names in the statement's query.
        computed: The result of computed_names().
        printed: The result of printed_names().
        texts: The folded names of the columns that it compares with a table's text.
        stored: The columns that the statement writes. A new table has none yet.
        kinds: The types of those, and of the columns that it reads from Kudu's tables.
        columns: The folded names of all columns of its Kudu tables.
        copies: Closes the copies of pipes, which are on disk if `may_spill`, and otherwise in memory.
    """

    fetch: Callable[[str], list[Any]]
    names: ColumnNames
    computed: Collection[str] | None
    printed: Collection[str]
    texts: Collection[str]
    stored: Collection[ColumnSchema] | None
    kinds: Sequence[str]
    columns: Collection[str]
    copies: ExitStack
    may_spill: bool

    def settled(self, read: FileRead) -> FileRead:
        """Return the call that a statement makes instead of this one."""
        if "csv" not in read.reader or fold(read.options.get("auto_detect", "true")) != "true":
            return read.of_all_rows()
        if any(map(is_pipe, paths := self._paths(read))):
            paths = [self._copy(path) if is_pipe(path) else path for path in paths]
            read = read._replace(path=list_of(map(glob.escape, paths)))
        if not (files := list(self._files(read.of_all_rows(), paths))):
            return read.of_all_rows()
        if empty := {file.path for file in files if self._is_empty(file)}:      # They lack the columns of `types`.
            if len(empty) == len(files):
                return read.of_all_rows()
            files = [file for file in files if file.path not in empty]
            paths = [path for path in paths if path not in empty]
            read = read._replace(path=list_of(map(glob.escape, paths)))
        typed = {name for file in files for name in file.types if self._needs_type(file, name)}
        for file in files:
            self._check_values(file, typed)
        options = dict(read.options)
        if types := {name: kind if self._is_chosen(file, name) else "VARCHAR"
                     for file in files[:None if "union_by_name" in options else 1] for name, kind in file.types.items()
                     if "columns" not in options and (name not in typed or self._is_chosen(file, name))}:
            options["types"] = struct_of(types)
        if typed or len(files) < len(paths) or any(file.dialect != files[0].dialect for file in files):
            return read._replace(options=options).of_all_rows()
        return read._replace(options={**files[0].dialect, **options})       # This saves a second pass over all rows.

    def check(self, read: FileRead) -> None:
        """Examine a call that cannot be changed, such as that in a view."""
        try:
            for file in self._files(read, [path for path in self._paths(read) if not is_pipe(path)]):
                self._check_values(file, file.types)
        except InvalidArgument as error:
            if read.is_method and error.advice:
                error.advice = re.sub(r"\w+|''''|'\\'", lambda word: _IN_PYTHON.get(word[0], word[0]), error.advice)
            raise

    def _rows(self, query: str) -> list[Any]:
        """Return no rows if the file or an option is wrong, which the statement itself reports."""
        duckdb = import_duckdb()
        try:
            return self.fetch(query)
        except (duckdb.ProgrammingError, duckdb.DataError, duckdb.IOException):
            return []

    def _paths(self, read: FileRead) -> list[str]:
        return [path for path, in self._rows(f"SELECT file FROM glob({read.path})")]

    def _copy(self, pipe: str) -> str:
        """Return the path of a file with the contents of a pipe, which could be read only once."""
        copy = self.copies.enter_context(tempfile.TemporaryFile() if self.may_spill  # noqa: SIM115
                                         else os.fdopen(os.memfd_create("pipe"), "wb"))
        with open(pipe, "rb") as source:
            shutil.copyfileobj(source, copy)
        copy.flush()
        return f"/proc/self/fd/{copy.fileno()}"

    # -- lines that a guess would leave out ----------------------------------------------------------------------------
    def _files(self, read: FileRead, paths: list[str]) -> Iterator[_File]:
        options = {name: value for name, value in read.options.items() if name not in ("all_varchar", "columns")}
        if columns := read.options.get("columns"):      # sniff_csv() refuses those that differ from the header
            options |= {"names": f"struct_keys({columns})", "types": columns}
        for path in paths:
            for *marks, skipped_count, has_header, found, dates, times in self._rows(
                    "SELECT Delimiter, Quote, Escape, Comment, SkipRows, HasHeader, Columns, DateFormat, "
                    f"TimestampFormat FROM {FileRead('sniff_csv', literal(path), options).sql()}"):
                marks = [mark.replace("(empty)", "") for mark in marks]
                dialect = dict(zip(("delim", "quote", "escape", "comment"), map(literal, marks), strict=True))
                file = _File(path, read, dialect | {"skip": str(skipped_count), "header": fold(str(has_header))},
                             {one["name"]: one["type"] for one in found}, {"DATE": dates, "TIMESTAMP": times})
                for option, guess, otherwise in self._guesses(file, marks[0], skipped_count):
                    if option not in read.options:
                        raise InvalidArgument(f"DuckDB guesses that {guess}", advice=(
                            f"{option} = {file.dialect[option]} in read_csv() if that is right, and otherwise "
                            f"{option} = {otherwise}"))
                yield file

    def _lines(self, file: _File) -> str:
        decoding = {name: value for name, value in file.read.options.items() if name in ("encoding", "compression")}
        return FileRead("read_csv", literal(file.path), {
            **decoding, "columns": "{line: 'VARCHAR'}", "delim": "chr(1)", "quote": "''", "escape": "''",
            "header": "false", "auto_detect": "false", "strict_mode": "false"}).sql()

    def _is_empty(self, file: _File) -> bool:
        return len(file.types) == 1 and self._rows(
            f"SELECT EXISTS (FROM {self._lines(file)} WHERE line IS NOT NULL)") == [(False,)]

    def _guesses(self, file: _File, delimiter: str, skipped_count: int) -> Iterator[tuple[str, str, str]]:
        """Yield the option for each guess, its description, and the value that rejects it."""
        path, dialect = file.path, file.dialect
        lines = [line or "" for line, in self._rows(f"FROM {self._lines(file)} LIMIT {skipped_count + 1}")] or ["?"]
        if skipped_count and "".join(lines[:skipped_count]).strip():
            yield "skip", f"the rows of {path} begin only after line {skipped_count}", "0"
        if dialect["comment"] != "''":
            yield "comment", f"{dialect['comment']} begins a comment in {path}, up to the end of its line", "''"
        if dialect["quote"] == literal("'"):
            yield "quote", f"the apostrophes in {path} are quotes, and no part of its values", "'\"'"
        if dialect["escape"] == literal("\\"):
            yield "escape", f"the backslashes in {path} are escapes, and no part of its values", "'\"'"
        if len(file.types) == 1 and (mark := re.match(r'[^"]*?([,;|\t])', lines[-1])):
            yield "delim", f"{path} has only one column, because its lines differ in their fields", literal(mark[1])
        for other in ";\t" if delimiter == "," and len(file.types) > 1 else "":
            if len(_cells(lines[-1], other)) == len(file.types) and self._rows(
                    f"SELECT bool_and(contains(line, {literal(other)})) FROM {self._lines(file)}") == [(True,)]:
                yield "delim", f"commas separate the fields of {path}, although each line has {other!r}", literal(other)
        if dialect["header"] == "true" and "header" not in file.read.options and not self._is_empty(file) \
                and not self._is_header(file, _cells(lines[-1], delimiter)):
            yield "header", f"the line {lines[-1]!r:.80} of {path} is a header, and no row", (
                "false, or skip if it is a title")
        if dialect["header"] == "false" and {*_cells(lines[-1], delimiter)} <= {*self.columns}:
            yield "header", f"the line {lines[-1]!r:.80} of {path} is a row, although it names columns", "true"

    def _is_header(self, file: _File, cells: list[str]) -> bool:
        """Whether the first line is certain to be no row."""
        found = {fold(name) for name in file.types if not re.fullmatch(r"column\d+", name)}
        is_renamed = not {"names", "column_names", "columns"}.isdisjoint(file.read.options)
        if not is_renamed and not found.isdisjoint(self.names.taken - self.names.given):
            return True     # The query would fail without it.
        known = {*self.columns, *self.names.given, *(found if is_renamed else ())}
        names = {cell if cell in known else cell.lstrip("# ").replace(" ", "_") for cell in cells} - {""}
        stored = {fold(column.name) for column in self.stored or ()}
        if (names and names <= known) or (len(stored) > 1 and stored <= names):
            return True
        # Whichever columns the cells are for, one of the words is for a column that takes no text.
        kinds = self.kinds
        above = [kind for cell, kind in zip(cells, file.types.values(), strict=False)
                 if _WORD.fullmatch(cell) and not ("BOOL" in kinds and cell in _TRUTHS)]
        return len(cells) == len(file.types) and bool({*above} - {"VARCHAR"}) and (
            len(above) > sum(kind in _TEXT_TYPES for kind in kinds) + max(len(cells) - len(kinds), 0))

    # -- values that a guess would change ------------------------------------------------------------------------------
    def _is_chosen(self, file: _File, name: str) -> bool:
        """Whether the statement gives the type of a column."""
        chosen = file.read.options.get("columns") or file.read.options.get("types")
        return chosen is not None and (not chosen.startswith("{") or fold(name) in script_of(chosen).words)

    def _needs_type(self, file: _File, name: str) -> bool:
        options, kind = file.read.options.keys(), file.types[name]
        if self._is_chosen(file, name) or kind == "VARCHAR" or "all_varchar" in options or fold(name) in self.texts:
            return self._is_chosen(file, name)
        if self.stored is None or self.computed is None or fold(name) in self.computed or options & _REJECTS:
            return True
        if kind in _FORMAT_OPTIONS:     # A single cell does not show the order of day and month.
            return any(column.type.name in ("DATE", "UNIXTIME_MICROS") for column in self.stored) and (
                _FORMAT_OPTIONS[kind] in options or not (file.formats[kind] or "%Y").startswith("%Y"))
        return bool(options & _NUMBER_OPTIONS.get(kind, set()))

    def _check_values(self, file: _File, typed: Collection[str]) -> None:
        checks = [(name, *check) for name in file.types if name in typed for check in self._value_checks(file, name)]
        if not checks:
            return
        left_out = {"columns", "sample_size", "store_rejects", "rejects_table"}
        as_text = FileRead("read_csv", literal(file.path), {
            **file.dialect, **{name: value for name, value in file.read.options.items() if name not in left_out},
            "types": str(["VARCHAR"] * len(file.types))})
        aggregates = ", ".join(aggregate.format(quote(name), _days_and_months(file, name))
                               for name, aggregate, _, _ in checks)
        for cells in self._rows(f"SELECT {aggregates} FROM {as_text.sql()} AS file "
                                f"({', '.join(map(quote, file.types))})"):
            for cell, (name, _, guess, advice) in zip(cells, checks, strict=True):
                if cell is not None:
                    raise InvalidArgument(f"DuckDB guesses {guess} for the value {cell!r:.80} in column {name!r} of "
                                          f"{file.path}", advice=advice)

    def _value_checks(self, file: _File, name: str) -> Iterator[tuple[str, str, str]]:
        """Yield aggregates that find a value which the column's type changes, each with the guess and the advice."""
        kind, options, is_chosen = file.types[name], file.read.options, self._is_chosen(file, name)
        if "all_varchar" in options and not is_chosen:
            return
        if (option := _FORMAT_OPTIONS.get(kind)) and option not in options:
            yield _AMBIGUOUS_DATE, "the order of day, month and year", (
                f"{option} = {literal(found)} in read_csv() if that is right, and otherwise the file's format"
                if (found := file.formats[kind]) else "dateformat or timestampformat in read_csv()")
        if is_chosen:
            return
        advice = f"types = {struct_of({name: kind})} in read_csv() to accept that, or else a type that keeps them"
        if fold(name) in self.printed and kind != "VARCHAR" and option not in options:
            yield f"min({{0}}) FILTER (trim({{0}}) IS DISTINCT FROM TRY_CAST({{0}} AS {kind})::VARCHAR)", (
                f"the type {kind}, which is printed differently,"), advice.replace("a type that keeps them", "VARCHAR")
        guess = f"the type {kind}, which loses digits,"
        if kind.startswith("TIMESTAMP"):
            yield _NANOSECONDS, guess, advice
        elif kind == "BIGINT" and options.get("sample_size") != "-1":
            yield _FRACTION, guess, advice
        elif kind == "DOUBLE" and (self.stored is None or any(column.type.is_decimal for column in self.stored)):
            yield _SHORTEST if self.stored else _PRINTED, guess, advice


def _cells(line: str, delimiter: str) -> list[str]:
    """Return the folded fields of a line, without their quotes."""
    plain = re.sub(r'"[^"]*"', lambda quoted: quoted[0].replace(delimiter, "_"), line)
    return [fold(cell.strip(' "')) for cell in plain.split(delimiter)]


def _days_and_months(file: _File, name: str) -> str:
    """Return the first two numbers of each column whose dates DuckDB reads in the same order as those of this one."""
    orders = {other: (file.formats.get(kind) or "")[:2] for other, kind in file.types.items()}
    return ", ".join(number.format(quote(other)) for other, order in orders.items() for number in (_FIRST, _SECOND)
                     if other == name or (order and order == orders[name]))
