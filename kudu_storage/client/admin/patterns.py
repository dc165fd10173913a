"""Name patterns with the syntax of Kudu's tool. Pure.

`*` matches any characters, `?` matches one or none, and a backslash escapes the next character.
"""
import re
from collections.abc import Callable

_SIGNS = {"*": ".*", "?": ".?"}


def name_filter(patterns: str) -> Callable[[str], bool]:
    """Return a test of whether a name matches any of the comma-separated patterns. Without any, all names match."""
    given = [pattern for pattern in patterns.split(",") if pattern]
    if not given:
        return lambda name: True
    matches = re.compile("|".join(map(_expression, given)), re.DOTALL).fullmatch
    return lambda name: matches(name) is not None


def _expression(pattern: str) -> str:
    return "".join(_SIGNS.get(part) or re.escape(part.removeprefix("\\") or "\\")
                   for part in re.findall(r"\\.|.", re.sub(r"\*+", "*", pattern), re.DOTALL))
