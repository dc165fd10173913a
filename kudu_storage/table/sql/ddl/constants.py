"""Converts between the constants of DDL and the values of columns. DuckDB evaluates what is not a literal."""
import datetime
import math
import re
from collections.abc import Container
from decimal import Decimal
from itertools import pairwise
from typing import Any, Final

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_text import json_value
from kudu_storage.schema.row_values import Leniency, cell_value
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.sql.ddl.statements import Constant
from kudu_storage.table.sql.sql_text import Reader, literal

_KEYWORDS: Final = {"NULL": None, "TRUE": True, "FALSE": False}
_NUMBER: Final = re.compile(r"(?:[-+] )?[0-9]{1,80}(?P<fraction>\.[0-9]{0,80})?")
# Impala's SHOW CREATE TABLE writes times in this way. It reaches those that neither Python nor DuckDB can represent.
_MICROS: Final = re.compile(r"unix_micros_to_utc_timestamp \( ((?:- )?[0-9]{1,19}) \)", re.IGNORECASE)
_CLOCK_WORDS: Final = frozenset({"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp",
                                 "current_localtime", "current_localtimestamp", "ago"})
_SETUP: Final = "SET TimeZone = 'UTC'; CREATE MACRO unix_timestamp(t) AS floor(epoch(t::TIMESTAMPTZ))::BIGINT"
_EPOCH: Final = datetime.datetime(1970, 1, 1)


def read_constant(reader: Reader, until: Container[str] = ()) -> Constant:
    """Read an expression. It ends outside of its own parentheses, at a comma or before a word in `until`."""
    tokens: list[str] = []
    depth = 0
    while reader and reader.kind != "unclosed":
        if not depth and (reader.sees(",", ")") or (tokens and reader.word.upper() in until)):
            break
        depth += (reader.word == "(") - (reader.word == ")")
        token = reader.next()
        tokens.append(literal(token.text) if token.written.startswith('"') else token.written)    # Impala's strings
    if depth or not tokens:
        raise reader.error("')'" if depth else "a value")
    return Constant(tuple(tokens))


def value_of(column: ColumnSchema, constant: Constant, *, is_default: bool = False) -> Any:
    """Return a constant as the value that cell_of() takes for the column, or None for NULL. Raises InvalidArgument."""
    kind = column.type.name
    if kind == "UNIXTIME_MICROS" and (micros := _MICROS.fullmatch(str(constant))):
        return int(micros[1].replace(" ", ""))
    value = _plain_value(column, constant, is_default)
    if type(value) in (int, Decimal):
        if kind in ("UNIXTIME_MICROS", "DATE"):
            raise InvalidArgument(f"column {column.name!r} needs a date or a time, not the number {value}",
                                  advice="a string such as '2026-03-14'")
        return float(value) if kind in ("FLOAT", "DOUBLE") else value
    if isinstance(value, str) and kind == "UNIXTIME_MICROS":
        return cell_value(column, value, Leniency.UTC)
    if isinstance(value, str) and kind == "BINARY":
        return value.encode()
    if isinstance(value, bytes) and kind in ("STRING", "VARCHAR"):
        return value.decode(errors="surrogateescape")
    return value


def _plain_value(column: ColumnSchema, constant: Constant, is_default: bool) -> Any:
    text = str(constant)
    if text.upper() in _KEYWORDS:
        return _KEYWORDS[text.upper()]
    if number := _NUMBER.fullmatch(text):
        return (Decimal if number["fraction"] else int)(text.replace(" ", ""))
    if len(constant.tokens) == 1 and text.startswith("'"):
        return text[1:-1].replace("''", "'")
    duckdb = import_duckdb()
    try:
        with scratch_connection() as connection:
            if is_default and _varies(connection, constant):
                raise InvalidArgument(f"column {column.name!r}: the default {text} is not constant; Kudu stores one "
                                      "value, and does not compute it for each row", advice="the expression in INSERT")
            [(kind,)] = connection.execute(f"{_SETUP}; SELECT typeof(({text}))").fetchmany(1) or [("",)]
            # As text, a time needs no time zone library, and does not lose nanoseconds unnoticed.
            cast = "::VARCHAR" if kind.startswith(("TIMESTAMP", "DATE")) else ""
            return connection.execute(f"SELECT (SELECT ({text}){cast})").fetchone()[0]
    except duckdb.Error as error:
        reason = str(error).partition("\n")[0]
        raise InvalidArgument(f"column {column.name!r}: cannot evaluate {text}: {reason}") from None


def scratch_connection() -> Any:
    """Return a connection to a new database, in which an expression can read neither tables nor files."""
    return import_duckdb().connect(config={"enable_external_access": False, "threads": 1})


def _varies(connection: Any, constant: Constant) -> bool:
    """Whether the expression reads a clock or draws a random number."""
    words = [token.lower() for token in constant.tokens]
    called = {word for word, following in pairwise(words) if following == "("} - {"cast", "unhex"}
    unstable = "SELECT function_name FROM duckdb_functions() WHERE stability <> 'CONSISTENT'"
    return not _CLOCK_WORDS.isdisjoint(words) or (
        bool(called) and any(name in called for name, in connection.execute(unstable).fetchall()))


def literal_of(column: ColumnSchema, cell: bytes) -> str:
    """Return SQL for a raw cell, from which value_of() gets the same value."""
    if column.type.is_binary:
        text = cell.decode(errors="surrogateescape")
        # Impala would take a backslash for an escape.
        return literal(text) if text.isprintable() and "\\" not in text else f"unhex('{cell.hex()}')"
    value: Any = json_value(column, cell)
    match column.type.name:
        case "BOOL":
            return "TRUE" if value else "FALSE"
        case "FLOAT" | "DOUBLE" if not math.isfinite(float(value)):
            return f"CAST('{value}' AS DOUBLE)"
        case "DATE" | "UNIXTIME_MICROS":
            return _time_literal(value, is_date=column.type.name == "DATE")
    return str(value)


def _time_literal(number: int, *, is_date: bool) -> str:
    try:
        if is_date:
            return f"'{_EPOCH.date() + datetime.timedelta(days=number)}'"
        return f"'{_EPOCH + datetime.timedelta(microseconds=number)}'"
    except OverflowError:
        return f"DATE '1970-01-01' + {number}" if is_date else f"unix_micros_to_utc_timestamp({number})"
