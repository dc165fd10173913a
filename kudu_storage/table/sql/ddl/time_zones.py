"""Refuses a time in DDL that means another instant in the connection's queries.

DDL takes a time without a zone as UTC, so that a script gives a table the same ranges on every machine. DuckDB takes it
in the connection's TimeZone. A range that is dropped could thus have other rows than a query with its bounds selects.
"""
from functools import cached_property
from typing import Any, Final

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.sql.ddl.constants import scratch_connection, value_of
from kudu_storage.table.sql.ddl.statements import Constant
from kudu_storage.table.sql.sql_text import literal

_UTC_NAMES: Final = ("UTC", "Etc/UTC")
# By the type of a column: the constant as text that does not depend on the zone in which it is printed.
_MEANINGS: Final = {"UNIXTIME_MICROS": "timezone('UTC', ({})::TIMESTAMPTZ)::VARCHAR || ' UTC'",
                    "DATE": "({})::DATE::VARCHAR"}


class Evaluator:
    """Evaluates the constants of one statement, before it has any effect."""

    def __init__(self, time_zone: str = "UTC") -> None:
        self._time_zone = time_zone

    def value_of(self, column: ColumnSchema, constant: Constant, *, is_default: bool = False) -> Any:
        """Return what constants.value_of() does."""
        value = value_of(column, constant, is_default=is_default)
        if self._time_zone not in _UTC_NAMES and (meaning := _MEANINGS.get(column.type.name)) is not None:
            in_ddl, in_queries = self._in_both_zones(meaning.format(constant))
            if in_ddl != in_queries:
                raise InvalidArgument(
                    f"column {column.name!r}: {constant} means {in_ddl} in this statement, because DDL uses UTC, but "
                    f"{in_queries} in INSERT and WHERE, which use the connection's TimeZone {self._time_zone}",
                    advice="a time with its offset, as in '2026-03-14 00:00:00+00', or SET TimeZone = 'UTC'")
        return value

    @cached_property
    def _database(self) -> Any:
        return scratch_connection()

    def _in_both_zones(self, expression: str) -> list[str | None]:
        """Return the value in UTC and in the connection's zone. Both are None if only DDL knows the expression."""
        try:
            with self._database.cursor() as cursor:
                cursor.begin()      # the clock stands still in a transaction
                return [cursor.execute(f"SET TimeZone = {literal(zone)}; SELECT {expression}").fetchall()[0][0]
                        for zone in ("UTC", self._time_zone)]
        except import_duckdb().Error:
            return [None, None]
