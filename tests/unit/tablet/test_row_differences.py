"""Where streams of rows begin to differ, against the same question asked of dictionaries."""
from collections.abc import Iterator

from hypothesis import given
from hypothesis import strategies as st
from support.files.blocks import column

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.replay.row_differences import KeyedRows, first_difference
from kudu_storage.schema.schema import Schema

COLUMNS = Schema((column("a", "STRING", is_key=True, nullable=False), column("b", "INT8", is_key=True, nullable=False),
                  column("v", "INT32")))
Rows = dict[tuple[str, int], int | None]

tables = st.dictionaries(st.tuples(st.sampled_from(["", "a", "a\0", "ab"]), st.integers(-2, 2)),
                         st.sampled_from([None, 0, 1]), max_size=12)


def stream(rows: Rows, size: int) -> KeyedRows:
    ordered = [(*key, rows[key]) for key in sorted(rows)]

    def blocks() -> Iterator[ColumnBlock]:
        for first in range(0, len(ordered), size):
            yield ColumnBlock.from_tuples(COLUMNS, ordered[first:first + size])
            yield ColumnBlock.from_tuples(COLUMNS, [])

    return KeyedRows(blocks(), COLUMNS.key_columns)


@given(tables, st.lists(tables, min_size=1, max_size=2), st.integers(1, 5), st.integers(1, 5))
def test_the_first_differing_range_does_not_depend_on_block_boundaries(base: Rows, changes: list[Rows], size: int,
                                                                       other_size: int) -> None:
    versions = [base, *({**base, **change} for change in changes)]
    streams = [stream(rows, size if i % 2 else other_size) for i, rows in enumerate(versions)]
    found = first_difference(streams)
    keys = sorted({key for rows in versions for key in rows})
    differs = [len({rows.get(key, "none") for rows in versions}) > 1 for key in keys]
    assert [s.rows for s in streams] == [len(rows) for rows in versions]
    if True not in differs:
        assert found is None
        return
    begin = differs.index(True)
    end = differs.index(False, begin) if False in differs[begin:] else len(keys)
    assert found is not None and not found.is_cut and found.rows == end - begin
    there = [keys[begin] in rows for rows in versions]
    assert [cells is not None for cells in found.first] == there
    assert found.key_row[0] == keys[begin][0].encode() and found.last[0] == keys[end - 1][0].encode()


def test_changes_that_cancel_out_in_a_checksum_are_found() -> None:
    schema = Schema((column("id", "INT32", is_key=True, nullable=False), column("v", "INT32", nullable=False)))
    streams = [KeyedRows([ColumnBlock.from_tuples(schema, rows)], schema.key_columns)
               for rows in ([(1, 0), (494, 28)], [(1, 28), (494, 0)])]
    found = first_difference(streams)
    assert streams[0].checksum == streams[1].checksum
    assert found is not None and found.rows == 2
