"""The `ttl` option of an embedded tablet, and which rows it expires at a given time. Pure."""
import datetime
from typing import Final, NamedTuple

from kudu_storage.common.times import AGE_MAX_S, duration_seconds
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.schema import ColumnSchema, Schema
lazy from kudu_storage.table.predicates import Column, Predicate

_AGE_ADVICE: Final = 'a timedelta, a number of seconds, or text such as "90s", "15min", "12h", "30d" or "2w"'


class Ttl(NamedTuple):
    """Rows expire once the time in `column` is more than `seconds` ago."""

    column: str
    seconds: float

    @classmethod
    def of(cls, option: object) -> Ttl | None:
        """Parse the option. Raises InvalidArgument, WrongType."""
        if option is None:
            return None
        if not isinstance(option, (tuple, list)) or len(option) != 2 or not isinstance(option[0], str):
            raise WrongType(f"ttl must be a column name and an age, not {option!r:.80}", advice='ttl=("seen", "30d")')
        return cls(option[0], _age_seconds(option[1]))

    def column_in(self, schema: Schema) -> ColumnSchema:
        """Return the column. Raises InvalidArgument if it is missing or does not hold times."""
        if (position := position_of_field(schema, self.column)) is None:
            raise InvalidArgument(f"the ttl column {self.column!r} does not exist",
                                  advice=f"one of {', '.join(schema.names)}")
        column = schema.columns[position]
        if column.type.name not in ("UNIXTIME_MICROS", "DATE"):
            raise InvalidArgument(f"the ttl column {self.column!r} must have the type unixtime_micros or date")
        return column


def older_than(column: ColumnSchema, cutoff_s: float) -> Predicate:
    """Match the times, or the entire days in UTC, before `cutoff_s` seconds since 1970. NULL does not match."""
    cutoff = datetime.datetime.fromtimestamp(cutoff_s, datetime.UTC)
    bound = cutoff.date() if column.type.name == "DATE" else cutoff
    return Column(column) < bound


def _age_seconds(age: object) -> float:
    if (seconds := duration_seconds(age)) is None:
        raise InvalidArgument(f"{age!r:.80} is not a valid age for ttl", advice=_AGE_ADVICE)
    if not 0 <= seconds <= AGE_MAX_S:
        raise InvalidArgument(f"the age for ttl must be between 0 and 1000 years, not {age!r:.80}")
    return float(seconds)
