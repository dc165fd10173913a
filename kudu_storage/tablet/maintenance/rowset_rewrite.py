"""The two phases of a flush or rowset compaction under concurrent writes (Kudu's DuplicatingRowSet).

1. begin() writes the rows of a snapshot, makes them durable and opens them. Changes still go to the old stores.
2. Changes are then duplicated to the new rowsets' delta stores (the view's OutputRowSets). finish() writes the changes
   between the snapshot and the start of duplication as REDO files. Then a superblock may list the new rowsets.

- Until a superblock lists them, this object owns the blocks that it wrote, and drop() deletes them.
- The new rowsets' delta stores hold the changes since duplication began, and their REDO files hold older ones.

docs/internals/tablet.md explains the order. Does blocking I/O. May not touch: the log, the superblock, the view.
"""
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from kudu_storage._native.stores import BlockCache
from kudu_storage._native.tablet import RowStore
from kudu_storage.fs.blocks import BlockManager, BlockTransaction
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.maintenance.rowset_writer import WrittenRowSet
from kudu_storage.tablet.stores.flushed import has_deaths, live_parts, open_flushed, with_files
from kudu_storage.tablet.stores.view import FlushedRowSet


class NewBlocks:
    """Blocks that no superblock lists yet. `group` has the uuids of the data directories that they may be in."""

    def __init__(self, blocks: BlockManager, group: Sequence[str]) -> None:
        self._blocks = blocks
        self.group = group
        self._transaction = blocks.transaction(group)
        self._ids: tuple[int, ...] = ()

    @property
    def transaction(self) -> BlockTransaction:
        """The transaction that takes the next blocks."""
        return self._transaction

    def commit(self) -> None:
        """Make the blocks written so far durable, so that they can be opened. Raises as BlockTransaction.commit."""
        self._ids += self._transaction.commit()
        self._transaction = self._blocks.transaction(self.group)

    def keep(self) -> None:
        """Give up ownership, because a superblock now lists the blocks."""
        self._ids = ()

    def drop(self) -> None:
        """Delete all blocks, now or once a shortage has passed."""
        self._transaction.abort()
        self._blocks.discard_blocks(self._ids)
        self._ids = ()


class _Finished(NamedTuple):
    rowset: FlushedRowSet
    dead: tuple[tuple[int, bytes], ...]     # see live_parts


class Rewrite:
    """One flush or merge compaction. Created by begin()."""

    def __init__(self, written: list[WrittenRowSet], new: list[FlushedRowSet], blocks: NewBlocks) -> None:
        self.written = written
        self._new = new
        self._blocks = blocks
        self._finished: list[_Finished] = []

    @classmethod
    def begin(cls, write: Callable[[BlockTransaction], list[WrittenRowSet]], new_blocks: NewBlocks,
              blocks: BlockManager, schema: Schema, cache: BlockCache,
              take_delta_store_id: Callable[[int], int]) -> Rewrite:
        """Write the rowsets and open them. Raises what `write` and the block store raise."""
        written = write(new_blocks.transaction)
        new_blocks.commit()
        new = [open_flushed(_copy(rowset.message), blocks, schema, cache, take_delta_store_id(rowset.id))
               for rowset in written]
        return cls(written, new, new_blocks)

    @property
    def outputs(self) -> tuple[RowStore, ...]:
        """The output rowsets, to which changes are duplicated in the second phase."""
        return tuple(rowset.store for rowset in self._new)

    def finish(self, write_missed: Callable[[BlockTransaction], None]) -> None:
        """Durably write the changes that the first phase missed, and open them."""
        write_missed(self._blocks.transaction)
        self._blocks.commit()
        self._finished = [_finished(rowset, _copy(written.message))
                          for rowset, written in zip(self._new, self.written, strict=True)]

    def rowsets(self) -> tuple[FlushedRowSet, ...]:
        """Return the new rowsets for the view. Call it while no operation is being applied."""
        for finished in self._finished:
            for first, part in finished.dead:
                finished.rowset.store.live.note_dead(first, part)
        return tuple(finished.rowset for finished in self._finished)


def _copy(message: Any) -> Any:
    """Copy a protobuf message, so that REDO files can be added without changing the one an open rowset uses."""
    return type(message).FromString(message.SerializeToString())


def _finished(rowset: FlushedRowSet, message: Any) -> _Finished:
    if list(message.redo_deltas) == list(rowset.disk.message.redo_deltas):
        return _Finished(rowset, ())
    successor = with_files(rowset, message)
    dead = tuple(live_parts(successor.disk)) if has_deaths(successor.disk) else ()
    return _Finished(successor, dead)
