from typing import Any, TypeVar

from kudu_storage._native.columns.block import ColumnBlock

_Row = TypeVar("_Row", bound=tuple[Any, ...])

def named_rows(block: ColumnBlock, row_type: type[_Row]) -> list[_Row]:
    """Return the block's rows as instances of a subclass of tuple that has no state of its own."""

def row_item(self: tuple[Any, ...], key: Any) -> Any:
    """Index a row as a tuple, or by a name in its class's `_names`. It binds like a method."""
