"""Native comparison of blocks, against their rows as raw cells."""
from itertools import takewhile
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.files.blocks import ALL_TYPES, one_column, rows_of

from kudu_storage._native.rows import ColumnBlock, equal_rows
from kudu_storage.errors import InternalError
from kudu_storage.schema.schema import Schema

COLUMNS = Schema(tuple(column for column in ALL_TYPES if column.name in {"id", "c_int64", "n_string", "n_double"}))


@pytest.mark.slow
@given(rows_of(COLUMNS, 6), rows_of(COLUMNS, 3), st.integers(0, 6))
def test_rows_are_equal_up_to_the_first_cell_that_differs(
        rows: list[tuple[Any, ...]], others: list[tuple[Any, ...]], kept: int) -> None:
    left = ColumnBlock.from_tuples(COLUMNS, others + rows)
    right = ColumnBlock.from_tuples(COLUMNS, rows[:kept] + others + rows)
    for start in range(len(rows) + 1):
        pairs = ((left.cells(len(others) + row), right.cells(row)) for row in range(start, len(rows)))
        assert equal_rows(left, len(others) + start, right, start) == \
            len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))


@pytest.mark.parametrize(("kind", "one", "other"), [
    ("STRING", "a", "b"), ("STRING", "a", "ab"), ("STRING", "", None), ("INT32", 0, None), ("DOUBLE", 0.0, -0.0)])
def test_one_cell_that_differs_is_found(kind: str, one: Any, other: Any) -> None:
    assert equal_rows(one_column(kind, one, one, one), 0, one_column(kind, one, one, other), 0) == 2
    assert equal_rows(one_column(kind, other), 0, one_column(kind, other), 0) == 1


def test_blocks_of_other_columns_and_rows_behind_the_end_are_refused() -> None:
    with pytest.raises(InternalError):
        equal_rows(one_column("INT32", 1), 0, one_column("INT64", 1), 0)
    with pytest.raises(InternalError):
        equal_rows(one_column("INT32", 1), 2, one_column("INT32", 1), 0)
