"""Recognizes the differences that docs/differences.md lists. Any other difference is a bug."""
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from differential.side import Failure

if TYPE_CHECKING:
    from differential.comparison import Difference

# By the first cell of the row in docs/differences.md.
KNOWN: dict[str, Callable[[Difference], bool]] = {}


def _known(case: str) -> Callable[[Callable[[Difference], bool]], None]:
    return lambda applies: KNOWN.__setitem__(case, applies)


def _fails(outcome: Any, code: str, words: str = "") -> bool:
    return isinstance(outcome, Failure) and outcome.code == code and words in outcome.message


@_known("A table is renamed to the name of a soft-deleted table")
def _(found: Difference) -> bool:
    return found.request.method == "alter" and _fails(found.ours, "Already present") and isinstance(found.real, dict)


@_known("A table is recalled under a name that is taken, or under its own")
def _(found: Difference) -> bool:
    return found.request.method == "recall" and _fails(found.real["error"], "Already present", "renaming the recalled")


@_known("An alteration has a taken table name and another mistake")
def _(found: Difference) -> bool:
    return (found.request.method == "alter" and len(found.request.arguments["steps"]) > 1
            and _fails(found.real, "Already present", "already exists with id") and isinstance(found.ours, Failure))


@_known("A table's extra configuration is altered after it was recalled, or after compaction was disabled")
def _(found: Difference) -> bool:
    return _fails(found.real, "Invalid argument", "unable to parse kudu.table.disable_compaction")


@_known("A range's lower bound is exclusive and leaves a timestamp column unset")
def _(found: Difference) -> bool:
    return _fails(found.real, "Invalid argument", "invalid type int64 provided for column")


@_known("A scan cannot match, such as one with limit 0")
def _(found: Difference) -> bool:
    """Its projection is stale."""
    is_empty = found.real == 0 or (isinstance(found.real, list) and not any(found.real))
    return is_empty and any(_fails(found.ours, "Invalid argument", words)
                            for words in ("must have type", "not present in the current schema"))
