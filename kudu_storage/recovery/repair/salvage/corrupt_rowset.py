"""Reads the cells of a rowset that has bad blocks, page by page. Read-only.

- A cell is unknown if its page is bad, or if a bad page of a REDO file may have changed it.
- A key in a bad page is known if the key index has it, or if only consecutive integers fit between its neighbours.
"""
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

from kudu_storage._native.stores import CFileReader, ColumnCursor, DeltaRun
from kudu_storage._native.tablet import cell_value
from kudu_storage.common.disk_errors import unless_lost
from kudu_storage.common.protos import pb
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.recovery.repair.salvage.pages import Pages, find_pages
from kudu_storage.recovery.repair.salvage.rows import Cells, Row
from kudu_storage.schema import types
from kudu_storage.schema.keys import decode_key
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.tablet.stores.delta_files import DeltaFile

_LOST: Final = object()     # in place of a cell
_DELTAS: Final = ColumnSchema("deltas", types.BY_NAME["BINARY"], encoding=1, compression=3)     # PLAIN, LZ4
_KEYS: Final = ColumnSchema("keys", types.BY_NAME["BINARY"], encoding=2, compression=3)         # PREFIX, LZ4


def key_values(schema: Schema, key: bytes) -> tuple[Any, ...]:
    return tuple(map(cell_value, schema.key_columns, decode_key(schema, key), strict=True))


class CorruptRowSet:
    """The log has all changes from the timestamp `logged_since` on, so REDO files with only those are not needed.

    Attributes:
        row_count: None if no file tells it.
        needs_log: Whether it lacks such changes, so that even its known cells may be outdated.
    """

    def __init__(self, message: pb.RowSetDataPB, schema: Schema, blocks: BlockManager, logged_since: int,
                 files: contextlib.ExitStack) -> None:
        self._message, self._schema, self._blocks, self._files = message, schema, blocks, files
        self._by_id = {column.id: column for column in schema}
        self._pages: dict[int | None, Pages | None] = {
            one.column_id: self._open(one.block.id, self._by_id[one.column_id])
            for one in message.columns if one.column_id in self._by_id}
        self._index = self._open(message.adhoc_index_block.id, _KEYS) if schema.key_column_count > 1 else None
        self.row_count = next((one.reader.num_values for one in (*self._pages.values(), self._index)
                               if one is not None and one.is_complete), None)
        self._changes: defaultdict[int, list[Cells]] = defaultdict(list)
        self._is_live: dict[int, bool | None] = {}
        earliest, self.needs_log = 0, False
        for delta in message.redo_deltas if self.row_count else ():
            earliest = self._read_redos(delta.block.id, earliest, logged_since)

    def _reader(self, block_id: int) -> CFileReader:
        return open_column_file(BlockSource.of(self._files.enter_context(self._blocks.open_block(block_id))))

    def _open(self, block_id: int, column: ColumnSchema) -> Pages | None:
        with unless_lost():
            (reader := self._reader(block_id)).prepare_rows()
            return Pages(reader, True)
        with unless_lost(), self._blocks.open_block(block_id) as block:
            return find_pages(block, column, self._files)
        return None

    def _read_redos(self, block_id: int, earliest: int, logged_since: int) -> int:
        """Add a file whose changes are not before `earliest`, and return that bound for the next one."""
        row_count, file, stats = self.row_count or 0, None, None
        lost = [range(row_count)]
        with unless_lost():
            stats = (file := DeltaFile(self._reader(block_id), undo=False, row_count=row_count)).stats
            firsts, cursor, lost = file.leaf_rows(), ColumnCursor(file.reader), []
            for leaf, (first, last) in enumerate(itertools.pairwise([*firsts, row_count - 1])):
                lost.append(range(first, last + 1))
                with unless_lost():
                    self._add_run(file.decode(cursor, leaf))
                    lost.pop()
        if lost == [range(row_count)] and (pages := self._open(block_id, _DELTAS)) is not None and pages.is_complete:
            with unless_lost():
                self._add_run(DeltaRun.decode(ColumnCursor(pages.reader).read_block(), undo=False, rows=row_count))
                lost = []
        if (stats.min_timestamp if stats else earliest) >= logged_since:
            self.needs_log |= bool(lost)
        else:
            cells = {column.id: _LOST for column in self._schema
                     if not column.is_key and (file is None or file.may_set(column.id))}
            # The superblock counts the rows that are live after all REDO files.
            has_deaths = (stats is None or stats.delete_count or stats.reinsert_count) \
                and self._message.live_row_count != row_count
            for row in itertools.chain.from_iterable(lost):
                self._changes[row].append(cells)
                if has_deaths:
                    self._is_live[row] = None
        return stats.max_timestamp if stats else earliest

    def _add_run(self, run: DeltaRun) -> None:
        for row, _, kind, cells in run.to_list():
            self._is_live[row] = kind != "DELETE"
            self._changes[row].append({column_id: cell_value(self._by_id[column_id], cell)
                                       for column_id, cell in cells.items() if column_id in self._by_id})

    def rows(self) -> Iterator[tuple[tuple[Any, ...] | None, Row]]:
        """Yield each row with the values of its key, or None if they are unknown."""
        key_ids = [column.id for column in self._schema.key_columns]
        others = [column for column in self._schema if not column.is_key]
        ids = [column.id for column in others]
        for position, (key, *values) in enumerate(zip(self._keys(), *map(self._values, others), strict=True)):
            cells = dict(zip(ids, values, strict=True)) | dict(zip(key_ids, key or (), strict=False))
            for change in self._changes.get(position, ()):
                cells |= change
            yield key, Row(self._is_live.get(position, True),
                           {column_id: value for column_id, value in cells.items() if value is not _LOST})

    def _values(self, column: ColumnSchema) -> Iterator[Any]:
        row_count, position = self.row_count or 0, 0
        if column is not _KEYS and column.id not in self._pages:        # It was added later.
            yield from itertools.repeat(cell_value(column, column.read_default), row_count)
            return
        pages = self._index if column is _KEYS else self._pages[column.id]
        if pages is not None and pages.reader.num_values <= row_count:
            for first, position in itertools.pairwise([*pages.reader.block_rows(), pages.reader.num_values]):
                values: list[Any] = [(_LOST,)] * (position - first)
                with unless_lost():
                    values = ColumnCursor(pages.reader).read_block(first, position - first, column=column).to_tuples()
                yield from (value for (value,) in values)
        yield from itertools.repeat(_LOST, row_count - position)

    def _keys(self) -> Iterator[tuple[Any, ...] | None]:
        schema, message = self._schema, self._message
        keys = zip(*map(self._values, schema.key_columns), strict=True)
        if schema.key_column_count > 1:
            for key, encoded in zip(keys, self._values(_KEYS), strict=True):
                yield key if _LOST not in key else None if encoded is _LOST else key_values(schema, encoded)
            return
        is_integer = schema.columns[0].type.name.startswith("INT") and bool(message.min_encoded_key)
        first = key_values(schema, message.min_encoded_key)[0] if is_integer else 0
        ends = [(key_values(schema, message.max_encoded_key)[0] + 1 if is_integer else 0,)]
        lost_count = 0
        for position, (key,) in enumerate(itertools.chain(keys, ends)):
            if key is _LOST:
                lost_count += 1
                continue
            is_dense = is_integer and key - first == lost_count
            yield from zip(range(first, key)) if is_dense else itertools.repeat(None, lost_count)
            if position != self.row_count:
                yield (key,)
            first, lost_count = key + 1 if is_integer else 0, 0
