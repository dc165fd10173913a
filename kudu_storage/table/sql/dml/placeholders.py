"""Matches parameters with placeholders by name, so that the parts of a statement can be reordered. Pure."""
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import Final

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.plain_values import NO_ZONE, ZONE_ADVICE
from kudu_storage.table.sql.dml.parser import Change, Insert
from kudu_storage.table.sql.sql_text import fold

_COMBINED_SETS_MAX: Final = 256


def values_by_name(placeholders: Set[str], values: object) -> dict[str, object]:
    """Return a list or a dict of values by the names of the placeholders. Raises InvalidArgument unless they match."""
    if isinstance(values, Mapping):
        named = {fold(str(name)): value for name, value in values.items()}
        if len(named) < len(values):
            raise InvalidArgument("the names of two parameters differ only in case, which SQL ignores")
    elif values is None or (isinstance(values, Sequence) and not isinstance(values, str | bytes)):
        named = {str(number): value for number, value in enumerate(values or (), 1)}
    else:
        raise WrongType(f"parameters must be a list or a dict, not {values!r:.80}")
    if missing := placeholders - named.keys():
        raise InvalidArgument(f"no value was given for the placeholder ${min(missing)}")
    if unused := named.keys() - placeholders:
        raise InvalidArgument(f"the statement has no placeholder for parameter {min(unused)}")
    return named


def with_zones_checked(values: object) -> object:
    """Return parameters of any form. Raises InvalidArgument for a time without a zone."""
    if isinstance(values, datetime) and values.tzinfo is None and datetime.min < values < datetime.max:
        raise InvalidArgument(f"the parameter {values!r} {NO_ZONE}",
                              advice=f"{ZONE_ADVICE}; or SET TimeZone to the zone of such times")
    if type(values).__name__ == "datetime64" and re.search(r"T\d", str(values)):      # numpy's, unless it is a date
        raise InvalidArgument(f"the parameter {values!r} {NO_ZONE}",
                              advice="SET GLOBAL TimeZone = 'UTC', or the zone that such times are in")
    if isinstance(values, list | tuple | Mapping):
        for value in values.values() if isinstance(values, Mapping) else values:
            with_zones_checked(value)
    return map(with_zones_checked, values) if isinstance(values, Iterator) else values


def combined(statement: Insert | Change, value_sets: Iterable[dict[str, object]],
             ) -> Iterator[tuple[Insert | Change, dict[str, object]]]:
    """Yield the runs of executemany(). Sets share one if they only fill VALUES, which do not read earlier rows."""
    if isinstance(statement, Change) or isinstance(statement.rows, str) or statement.ctes or any(
            token.word == "from" for row in statement.rows for cell in row if cell for token in cell.tokens):
        yield from ((statement, values) for values in value_sets)
        return
    remaining = iter(value_sets)
    while sets := {f"set{number}_": values for number, values in enumerate(islice(remaining, _COMBINED_SETS_MAX))}:
        yield replace(statement, prefixes=tuple(sets)), {prefix + name: value for prefix, values in sets.items()
                                                         for name, value in values.items()}
