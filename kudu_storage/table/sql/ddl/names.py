"""Finds the table or column that a name in DDL means. Case is ignored unless two names differ only in it. Pure."""
from collections.abc import Collection

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.sql_text import fold, quote


def find_name(name: str, existing: Collection[str]) -> str | None:
    """Return the existing name that `name` means, if any. Raises InvalidArgument if it could mean several."""
    if name in existing:
        return name
    matches = sorted(one for one in existing if fold(one) == fold(name))
    if len(matches) > 1:
        raise InvalidArgument(f"the names {' and '.join(map(quote, matches))} differ only in case, which SQL ignores",
                              advice="the exact spelling of one of them")
    return next(iter(matches), None)


def column_name(name: str, existing: Collection[str]) -> str:
    """Return the name of the column that `name` means. Raises InvalidArgument."""
    if (found := find_name(name, existing)) is None:
        raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(existing)}")
    return found
