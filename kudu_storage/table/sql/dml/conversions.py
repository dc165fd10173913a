"""Converts the Arrow arrays of a query to the types of a table's columns. No Python runs per row.

Numbers go through the native conversion of data frames, and text through the parser of imported files, so a value means
the same however it is written. SQL has three rules of its own:

- A number is rounded to fit a FLOAT or DOUBLE column, because `3.14159265` is a DECIMAL to DuckDB.
- A DOUBLE with more digits than that type keeps fits no exact column: DuckDB may have rounded a literal to make it.
- A time without a zone is in the connection's TimeZone, as it is in a WHERE clause. That is UTC unless it was set.
  Until then, only the statement's own text may have such a time on a machine that is not in UTC.
"""
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

lazy from pyarrow import compute

from kudu_storage._native.rows import OUT_OF_RANGE, converted_cells
from kudu_storage.common.process.extras import import_duckdb, import_pyarrow
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.arrow_types import PER_SECOND, UTC_NAMES
from kudu_storage.schema.cell_rules import DAYS
from kudu_storage.schema.plain_values import NO_ZONE, OUTSIDE_CALENDAR
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.sql.sql_text import literal
from kudu_storage.table.sql.sql_text.columns import sql_type
lazy from kudu_storage.table.row_files.cells import arrow_type, faults_at, parsed
lazy from kudu_storage.table.row_files.notation import BLANKS, unsure_number
lazy from kudu_storage.table.row_files.options import ReadOptions

# -- UUIDs -------------------------------------------------------------------------------------------------------------
# Tells a query's UUIDs from its text, for BINARY columns. DuckDB exports both to Arrow as strings. Its setting for
# exact Arrow types would also change the results of other connections. So the query returns a flag for each of its
# columns, and the text of a UUID is wrapped in a struct, which the Converter knows.
WITH_UUID_FLAGS: Final = "*, typeof(COLUMNS(*)) = 'UUID'"
_FIELD: Final = "the text of a UUID"


class TypedUuids:
    """The result of a query that has selected WITH_UUID_FLAGS, without them. Only its batches have the structs."""

    def __init__(self, reader: Any) -> None:
        self._reader = reader
        self.schema = import_pyarrow().schema(list(reader.schema)[:len(reader.schema) // 2])

    def __iter__(self) -> Iterator[Any]:
        arrow, names = import_pyarrow(), self.schema.names
        for batch in filter(len, self._reader):
            arrays = batch.columns
            yield arrow.RecordBatch.from_arrays(
                [arrow.StructArray.from_arrays([values], [_FIELD]) if is_uuid[0].as_py() else values
                 for values, is_uuid in zip(arrays, arrays[len(names):], strict=False)], names)


def uuid_texts(values: Any) -> Any:
    """Return the strings of an array that TypedUuids has wrapped, and None for any other."""
    return values.field(0) if values.type.num_fields == 1 and values.type.field(0).name == _FIELD else None


# -- conversions -------------------------------------------------------------------------------------------------------
_SECONDS_PER_DAY: Final = 86_400
_EXACT_INTEGER_MAX: Final = 2**53 - 1
_MORE_THAN_15_DIGITS: Final = r"^-?[0.]*[1-9](\.?\d){14}[\d.]*[1-9]"
_ROUNDS: Final = " without an explicit CAST, which may round"
_OUT_OF_RANGE: Final = ": it is out of range"
_OUTSIDE_CALENDAR: Final = f": it {OUTSIDE_CALENDAR}"
_TEXT_REASONS: Final = {
    **dict.fromkeys(("fraction", "digits", "cut off", "fine", "time of day"), _ROUNDS),
    "range": _OUT_OF_RANGE, "calendar": ": there is no such date or time in the years 1 to 9999",
    "mark": ": the comma may be a decimal mark or separate thousands",
    **dict.fromkeys(("order", "short year"), ": write the year first, with four digits, or use strptime()")}
# Spellings that only DuckDB reads, such as a time zone's name. It writes those values again in the usual way.
_FURTHER_TIMES: Final = r"^\s*(\d{3}[^.]*(\.\d{0,6}0*(\D.*)?)?|(?i:epoch)\s*)$"
_PREFIXED: Final = r"CASE WHEN regexp_matches(#1, '^\s*0[xXbB]') THEN TRY_CAST(#1 AS BIGINT) END"
# R writes 100000 as 1e+05. A spreadsheet writes a capital E, and drops digits of numbers that have twelve or more.
_WHOLE: Final = r"""CASE WHEN regexp_full_match(#1, '\s*[-+]?[\d.]+(e\+?\d+|E\+?0*(\d|10))\s*')
    AND len(regexp_extract(#1, '\.(\d*)', 1)) < TRY_CAST(regexp_extract(#1, '(\d+)\s*$', 1) AS INT)
    THEN TRY_CAST(#1 AS DECIMAL(38, 0)) END"""
# Programs that print all digits of a DOUBLE write 19.9 as 19.899999999999999.
_SHORTEST: Final = """CASE WHEN len(#1) > 17 AND trim(#1) IN (printf('%.17g', TRY_CAST(#1 AS DOUBLE)),
    printf('%.18e', TRY_CAST(#1 AS DOUBLE))) THEN TRY_CAST(#1 AS DOUBLE) END"""
_FURTHER_REALS: Final = r"^\s*[-+]?((?i:inf|infinity|nan)|[\d_.]{1,38})\s*$"
_ZONE: Final = "SELECT current_setting('TimeZone')"


class Converter:
    """Converts the values of one statement. A value that does not fit is a `duckdb.InvalidInputException`.

    Args:
        new_cursor: Returns another of DuckDB's connections, since the statement's own is busy with its query.
        zone: The TimeZone of the statement's connection.
    """

    def __init__(self, new_cursor: Callable[[], Any], zone: str) -> None:
        self._arrow = import_pyarrow()
        self._compute, self._new_cursor, self._zone = compute, new_cursor, zone
        self.text_names: set[str] = set()       # of the table's text columns, which strings_as_binary shows as BINARY
        self.places_without_zone: Callable[[], Collection[int]] = set       # see outside_values.py

    def type_of(self, column: ColumnSchema) -> Any:
        """Return the Arrow type of a column's converted values."""
        return arrow_type(column)

    def needs_zone(self, column: ColumnSchema, place: int) -> bool:
        """Whether the times at this place of the query's result must have a zone."""
        return column.type.name == "UNIXTIME_MICROS" and place in self.places_without_zone()

    def convert(self, values: Any, column: ColumnSchema, needs_zone: bool = False) -> Any:
        """Return an array in the column's type. Raises WrongType if no value of its type could fit."""
        if self._arrow.types.is_dictionary(values.type):
            values = values.dictionary_decode()
        if (texts := uuid_texts(values)) is not None:
            values = texts
            if column.type.name == "BINARY" and column.name not in self.text_names and texts.null_count < len(texts):
                raise WrongType(f"a UUID in the binary column {column.name!r} may mean its 16 bytes, which rows "
                                "and frames store, or its 36 characters, which SQL stored before 0.8.0",
                                advice="::BLOB for the bytes, or ::VARCHAR for the characters")
        target = self.type_of(column)
        match self._family(values.type), self._family(target):
            case "null", _:
                return self._arrow.nulls(len(values), target)
            case "time", "time":
                if needs_zone and getattr(values.type, "tz", True) is None and values.null_count < len(values):
                    raise without_zone(column.name)
                return self._of_times(values, column)
            case "bytes", "text":
                return self._of_bytes(values, column)
            case _ if values.type == target:
                return values
            case "text" | "bytes", "text" | "bytes":
                return values.cast(target)
            case "text", _:
                return self._of_texts(values.cast(self._arrow.large_string()), column, needs_zone)
            case "decimal", "real":     # To DuckDB, `3.14159265` is a DECIMAL.
                return self._of_texts(values.cast(self._arrow.large_string()), column)
            case "integer" | "real", "real":
                rounded = values.cast(target, safe=False)
                overflows = self._compute.not_equal(self._compute.is_inf(rounded), self._compute.is_inf(values))
                self._refuse(overflows, values, column, _OUT_OF_RANGE)
                return rounded
            case "integer" | "decimal" | "real", "integer" | "decimal":
                return self._of_numbers(values, column)
        raise WrongType(f"column {column.name!r} ({sql_type(column)}) cannot hold a value of type {values.type}",
                        advice=f"CAST(... AS {sql_type(column)}), or all_varchar = true in read_csv()")

    def _family(self, kind: Any) -> str:
        types = self._arrow.types
        families = {"null": [types.is_null], "integer": [types.is_integer], "decimal": [types.is_decimal],
                    "real": [types.is_floating], "time": [types.is_timestamp, types.is_date],
                    "text": [types.is_string, types.is_large_string], "bytes": [types.is_binary, types.is_large_binary]}
        return next((name for name, tests in families.items() if any(test(kind) for test in tests)), "other")

    # -- families ------------------------------------------------------------------------------------------------------
    def _of_bytes(self, values: Any, column: ColumnSchema) -> Any:
        try:
            return values.cast(self.type_of(column))
        except self._arrow.ArrowInvalid:
            raise _misfit(column, "a BLOB that is not UTF-8") from None

    def _of_numbers(self, values: Any, column: ColumnSchema) -> Any:
        kind, width = values.type, values.type.byte_width
        match self._family(kind):
            case "real":
                is_doubtful = self._compute.match_substring_regex(values.cast("string"), _MORE_THAN_15_DIGITS) \
                    if column.type.is_decimal else \
                    self._compute.greater(self._compute.abs(values.cast("double")), _EXACT_INTEGER_MAX)
                self._refuse(is_doubtful, values, column, _ROUNDS)  # DuckDB may have rounded a literal to make it.
                layout = {4: "f", 8: "g"}[width]
            case "decimal":
                layout = f"d:{kind.precision},{kind.scale},{8 * width}"
            case _:
                layout = {1: "c", 2: "s", 4: "i", 8: "l"}[width]
                layout = layout.upper() if self._arrow.types.is_unsigned_integer(kind) else layout
        given = values.buffers()[1][values.offset * width:(values.offset + len(values)) * width] if len(values) else b""
        cells, faults = converted_cells(layout, bytes(given), column)
        if faults.strip(b"\0"):
            flags = self._flags(faults, values)
            self._refuse(self._compute.equal(flags, OUT_OF_RANGE), values, column, _OUT_OF_RANGE)
            self._refuse(flags.cast("bool"), values, column, _ROUNDS)
        return self._array(self.type_of(column), cells, values)

    def _of_texts(self, texts: Any, column: ColumnSchema, needs_zone: bool = False) -> Any:
        values, faults, is_local = self._parsed(texts, column)
        if faults and (respelled := self._respelled(texts, faults, column)) is not None:
            values, faults, is_local = self._parsed(respelled, column)
        if faults:
            place = min(faults)
            reason = _TEXT_REASONS.get(faults[place], "")
            raise _misfit(column, f"the value {literal(texts[place].as_py()[:80])}{reason}")
        if is_local is None or not is_local.true_count:
            return values
        if needs_zone and compute.and_(is_local, compute.match_substring(texts, ":")).true_count:
            raise without_zone(column.name)         # A date alone means its midnight.
        if self._zone in UTC_NAMES:
            return values
        return compute.if_else(is_local, self._from_local(values.cast("timestamp[us]")), values)

    def _parsed(self, texts: Any, column: ColumnSchema) -> tuple[Any, dict[int, str], Any]:
        """The decimal mark is a point, but no file around 1,234 shows what its comma means."""
        values, faults, is_local = parsed(texts, column, ReadOptions(decimal="."))
        if self._family(values.type) in ("integer", "decimal", "real"):
            is_unsure = compute.match_substring_regex(compute.utf8_trim(texts, BLANKS), unsure_number(","))
            faults |= faults_at(is_unsure, "mark")
        return values, faults, is_local

    def _respelled(self, texts: Any, faults: Collection[int], column: ColumnSchema) -> Any:
        match self._family(self.type_of(column)):
            case "time":
                pattern, value = _FURTHER_TIMES, f"TRY_CAST(#1 AS TIMESTAMP{'TZ' * (column.type.name != 'DATE')})"
            case "integer":
                pattern, value = "", f"coalesce({_WHOLE}, {_PREFIXED})"
            case "decimal":
                pattern, value = "", f"coalesce(({_WHOLE})::VARCHAR, ({_SHORTEST})::VARCHAR)"
            case "real":
                pattern, value = _FURTHER_REALS, "TRY_CAST(#1 AS DOUBLE)"
            case _:
                return None
        usual = self._evaluated(f"replace({value}::VARCHAR, '-nan', 'nan')", texts).cast(texts.type)
        has_fault = self._arrow.array([row in faults for row in range(len(texts))])
        applies = self._compute.and_(has_fault, self._compute.match_substring_regex(texts, pattern))
        return self._compute.coalesce(self._compute.if_else(applies, usual, texts), texts)

    def _of_times(self, values: Any, column: ColumnSchema) -> Any:
        is_date = self._arrow.types.is_date(values.type)
        per_day = 1 if is_date else _SECONDS_PER_DAY * PER_SECOND[values.type.unit[0]]
        numbers = values.view("int32" if is_date else "int64")
        least, greatest = max(DAYS.start * per_day, 2 - 2**63), min(DAYS.stop * per_day - 1, 2**63 - 2)
        is_outside = self._compute.or_(self._compute.less(numbers, least), self._compute.greater(numbers, greatest))
        self._refuse(is_outside, values, column, _OUTSIDE_CALENDAR)
        has_zone = not is_date and values.type.tz is not None
        if column.type.name == "DATE":
            local = self._evaluated("#1::TIMESTAMP", values) if has_zone and self._zone not in UTC_NAMES else values
            return self._exactly(local if is_date else local.cast(self._arrow.timestamp(local.type.unit)), "date32",
                                 column)
        if has_zone:
            return self._exactly(values, self.type_of(column), column)
        return self._from_local(self._exactly(values, "timestamp[us]", column))

    def _exactly(self, values: Any, target: Any, column: ColumnSchema) -> Any:
        result = values.cast(target, safe=False)
        self._refuse(self._compute.not_equal(result.cast(values.type, safe=False), values), values, column, _ROUNDS)
        return result

    def _from_local(self, values: Any) -> Any:
        """Return the instants of times without a zone."""
        instants = values if self._zone in UTC_NAMES else self._evaluated("#1::TIMESTAMPTZ", values)
        return instants.cast(self._arrow.timestamp("us", "UTC"))

    # -- arrays --------------------------------------------------------------------------------------------------------
    def _array(self, kind: Any, cells: bytes, like: Any) -> Any:
        """Return an array of these cells, which is NULL where `like` is."""
        validity = like.is_valid().buffers()[1] if like.null_count else None
        kind = self._arrow.type_for_alias(kind) if isinstance(kind, str) else kind
        return self._arrow.Array.from_buffers(kind, len(like), [validity, self._arrow.py_buffer(cells)])

    def _flags(self, flags: bytes, like: Any) -> Any:
        return self._array("uint8", flags, like)

    def _evaluated(self, expression: str, values: Any) -> Any:
        """Return the values of one of DuckDB's expressions, in the statement's time zone."""
        with self._new_cursor() as cursor:
            if cursor.execute(_ZONE).fetchall() != [(self._zone,)]:
                cursor.execute(f"SET TimeZone = {literal(self._zone)}")
            # One array is read by one thread, so it keeps its order even without preserve_insertion_order.
            rows = cursor.from_arrow(self._arrow.table({"value": values})).project(expression)
            return rows.to_arrow_table().column(0).combine_chunks()

    def _refuse(self, misfits: Any, values: Any, column: ColumnSchema, reason: str) -> None:
        """Raise for the first value whose flag is set. DuckDB prints it, since Python cannot hold all of its values."""
        if (place := self._compute.index(misfits, True).as_py()) >= 0:
            raise _misfit(column, f"the value {self._evaluated('#1::VARCHAR', values.slice(place, 1))[0]}{reason}")


def without_zone(column_name: str) -> InvalidArgument:
    """Return the error for a time from a frame, a file or a parameter."""
    return InvalidArgument(f"a time for column {column_name!r} {NO_ZONE}",
                           advice="SET GLOBAL TimeZone = 'UTC', or the zone that such times are in")


def _misfit(column: ColumnSchema, what: str) -> Exception:
    error: Exception = import_duckdb().InvalidInputException(
        f"Invalid Input Error: column {column.name!r} ({sql_type(column)}) cannot hold {what}")
    return error
