"""The private parts of DuckDB 2 that push-down needs: its class for sources, and the collation of a type.

DuckDB reads each Python object through a `duckdb._sources.ArrowScanSource`. That class is not public, so it is used
only if it has the expected shape. Otherwise connections register a pyarrow dataset, which has no row estimate.
"""
import logging
import sys
from abc import ABCMeta
from collections.abc import Callable
from functools import cache
from typing import Any, Final
lazy import inspect

# The members of an ArrowScanSource that DuckDB uses, with the parameters of its methods.
PROTOCOL_METHODS: Final = {"rows": ["self"], "accepts": ["self", "predicate"], "stream": ["self", "columns", "filters"]}
PROTOCOL_FIELDS: Final = ("obj", "one_shot", "pull_under_gil", "schema_is_stable")


def scan_base() -> type | None:
    """Return DuckDB's ArrowScanSource if DuckDB is imported and the class is as expected. This imports nothing."""
    base = getattr(sys.modules.get("duckdb._sources"), "ArrowScanSource", None)
    return base if base is not None and _is_as_expected(base) else None


@cache
def _is_as_expected(base: type) -> bool:
    members = {name for name in dir(base) if not name.startswith("_")}
    # Another metaclass would conflict with that of Scannable in joined_class().
    if type(base) in (type, ABCMeta) and members <= {*PROTOCOL_METHODS, *PROTOCOL_FIELDS} and all(
            name in members and list(inspect.signature(getattr(base, name)).parameters) == parameters
            for name, parameters in PROTOCOL_METHODS.items()):
        return True
    logging.getLogger(__name__).warning(
        "this version of DuckDB reads Python objects in a way that kudu-storage does not know, so it reads a table in "
        "a variable whole; use client.sql() or the table's to_dataset(), or upgrade kudu-storage")
    return False


@cache
def joined_class(ours: type, base: type) -> type:
    """Return a subclass of one of our classes that DuckDB recognizes as a source."""
    return type(ours.__name__, (ours, base), {"__module__": ours.__module__})


class _Watching:
    on_read: Callable[[], None]

    def stream(self, *arguments: Any) -> Any:
        self.on_read()
        return super().stream(*arguments)       # type: ignore[misc]

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """DuckDB accepts only objects that have this method, though it calls stream()."""
        return self.stream(None, ())[0]


def watched(given: object, on_read: Callable[[], None]) -> object:
    """Return DuckDB's source for an object, which reports each scan. Other objects are returned as they are."""
    try:
        source = sys.modules["duckdb._sources"].adapt(given)
    except (AttributeError, KeyError, TypeError):
        return given
    source.__class__, source.on_read = joined_class(_Watching, source.__class__), on_read
    return source


def may_have_collation(bound_type: object) -> bool:
    """Whether a type in a relation's `types` has a collation, which its text omits, or this DuckDB does not tell."""
    collation = getattr(sys.modules.get("duckdb._seam"), "collation", None)
    try:
        return collation is None or bool(collation(bound_type) != "")
    except TypeError:       # it has other parameters
        return True
