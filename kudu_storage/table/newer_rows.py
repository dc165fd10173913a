"""Keeps the closing of a session from writing its old operations over rows that were written after them.

A session that has failed may hold operations for hours. The table's history shows
which of their rows have changed meanwhile, also in other processes. Without that history, all operations are written.
"""
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.errors import KuduStorageError
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.result import Row

_log = get_logger(__name__)
Key = tuple[Any, ...]
# By key, the values that operations set, or None for a delete.
Earlier = Mapping[Key, Sequence[Mapping[str, Any] | None]]


class Unsent(NamedTuple):
    """A buffered operation without a condition, and the names of the columns that it sets."""

    kind: RowOp
    key: Key
    names: Collection[str]


def outdated[Place](operations: Mapping[Place, Unsent], since: int, earlier: Earlier,
                    look_up: Callable[[list[Key], int | None], Sequence[Row | None]]) -> set[Place]:
    """Return the places of the operations that would undo a change after the hybrid time `since`, and log them.

    A row that is as one of the `earlier` operations leaves it has no such change, even if that was written later.
    `look_up` returns the rows of keys at a hybrid time, or the latest ones.
    """
    if not (keys := list({operation.key for operation in operations.values()})):
        return set()
    try:
        versions = dict(zip(keys, zip(look_up(keys, since), look_up(keys, None), strict=True), strict=True))
    except KuduStorageError as error:
        _log.info("a session cannot tell whether its operations replace newer rows: %s", error)
        return set()
    found = {place for place, operation in operations.items() if _undoes(operation, *versions[operation.key])
             and not any(_has(versions[operation.key][1], values) for values in earlier.get(operation.key, ()))}
    if keys := list({operations[place].key for place in found}):
        _log.warning("closing dropped a failed session's operations on %d rows, such as %.200r, because they would "
                     "undo changes after the session's failure; try: flush() or discard() before closing",
                     len(keys), min(keys))
    return found


def _has(row: Row | None, values: Mapping[str, Any] | None) -> bool:
    if row is None or values is None:
        return row is None and values is None
    cells = row.as_dict()
    return all(repr(cells.get(name)) == repr(value) for name, value in values.items())


def _undoes(operation: Unsent, then: Row | None, now: Row | None) -> bool:
    if now is None:
        return then is not None and not operation.kind.is_delete
    if operation.kind in (RowOp.INSERT, RowOp.INSERT_IGNORE):
        return False
    before, after = {} if then is None else then.as_dict(), now.as_dict()
    names = after if operation.kind.is_delete else operation.names
    return any(repr(before.get(name)) != repr(after.get(name)) for name in names)       # NaN differs from itself.
