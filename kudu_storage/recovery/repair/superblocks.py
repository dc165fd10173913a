"""Gives a stopped tablet other blocks: those of a backup, or the rowsets of a rebuilt copy. Does blocking I/O.

The blocks are durable before the superblock names them, so a kill leaves the tablet as it was. No block is deleted.
"""
import contextlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import unless_lost
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.fs.block_references import BlockReference, live_references
from kudu_storage.fs.blocks import BlockManager, BlockTransaction, open_block_manager
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.named_blocks import read_named_blocks, required_blocks
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.set_aside import link_aside, remove_tree
from kudu_storage.fs.superblock import Superblock, set_schema, write_superblock
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.tablet.stores.auto_increment import store_counter, stored_counter
from kudu_storage.tablet.stores.metadata import record_transactions
from kudu_storage.tablet.stores.superblock_extras import (
    extras_of,
    store_history,
    stored_history_mark,
    stored_term_starts,
)


@dataclass(slots=True)
class Change:
    """The next superblock, and the transaction for its new blocks. `set_aside` is set once it is written."""

    message: pb.TabletSuperBlockPB
    blocks: BlockManager
    transaction: BlockTransaction
    set_aside: str | None = None


@contextlib.contextmanager
def changing(roots: ServerRoots, message: pb.TabletSuperBlockPB, disk: Disk) -> Iterator[Change]:
    """Yield a copy of a superblock, and write it at the end of the block."""
    message, tablet_id = pb.TabletSuperBlockPB.FromString(message.SerializeToString()), message.tablet_id.decode()
    path, log_directory = kinds.SUPERBLOCK.path(roots.metadata_root, tablet_id), str(roots.wal_root / WALS / tablet_id)
    with open_block_manager(roots.data_roots, disk=disk, needed=lambda: required_blocks(roots)) as blocks:
        blocks.notify_block_id(max(read_named_blocks(roots.metadata_root).named, default=0))    # Some may be missing.
        group = [uuid.decode() for uuid in message.data_dir_group.uuids] or blocks.create_group()
        with blocks.transaction(group) as transaction:
            yield (change := Change(message, blocks, transaction))
            transaction.commit()
        change.message.data_dir_group.uuids[:] = map(str.encode, group)
        change.set_aside = link_aside(log_directory, [path], disk) if exists(path) else None
        write_superblock(path, change.message, disk=disk)
        remove_tree(kinds.GENERATION.path(log_directory), disk)     # It lists the earlier rowsets.
        disk.sync_dir(log_directory)


def bad_blocks(superblock: Superblock, blocks: BlockManager, *, reads_pages: bool) -> set[BlockReference]:
    """Return the blocks that are lost. Raises if that is unknown, as after a shortage."""
    for container in blocks.report.damaged:
        with unless_lost():
            raise container.error
    bad = set(live_references(superblock.message))
    for reference in list(bad):
        with unless_lost(), blocks.open_block(reference.block_id) as block:
            column_file = open_column_file(BlockSource.of(block, f"block {reference.block_id}"))
            if reads_pages:
                column_file.verify()
            bad.remove(reference)
    return bad


def shared_blocks(superblock: Superblock, backup: Superblock) -> set[BlockReference]:
    """Return the blocks that a backup has too. Blocks never change, but another history uses their ids again."""
    ours, theirs = stored_term_starts(superblock.message), stored_term_starts(backup.message)
    flushed_index = extras_of(backup.message).log_needed_from
    if theirs and (theirs[-1] not in ours or any(one.op_index < flushed_index for one in ours if one > theirs[-1])):
        return set()
    bounds = [{(one.id, one.min_encoded_key, one.max_encoded_key) for one in each.message.rowsets}
              for each in (superblock, backup)]
    rowset_ids = {rowset_id for rowset_id, _, _ in bounds[0] & bounds[1]}
    return {one for one in live_references(superblock.message) if one.rowset_id in rowset_ids} \
        & set(live_references(backup.message))


def copy_blocks(roots: ServerRoots, message: pb.TabletSuperBlockPB, source: BlockManager,
                references: Collection[BlockReference], disk: Disk) -> str | None:
    """Write a superblock with copies of these blocks of another directory."""
    block_ids = {reference.block_id for reference in references}
    with changing(roots, message, disk) as change:
        for rowset in change.message.rowsets:
            listed = (one.block for one in (*rowset.columns, *rowset.redo_deltas, *rowset.undo_deltas))
            for named in *listed, rowset.bloom_block, rowset.adhoc_index_block:
                if named.id in block_ids:
                    with source.open_block(named.id) as block:
                        copy = change.transaction.create_block()
                        for offset in range(0, block.length, MIB):
                            copy.append(block.read(offset, min(MIB, block.length - offset)))
                    copy.finish()
                    named.id = copy.id
    return change.set_aside


def with_rowsets_of(rebuilt: Superblock, own: Superblock | None, tablet_id: str) -> pb.TabletSuperBlockPB:
    """Return the superblock with which a tablet has the rowsets of a copy that was rebuilt up to the end of its log."""
    message, source = pb.TabletSuperBlockPB.FromString((own or rebuilt).message.SerializeToString()), rebuilt.message
    message.tablet_id = tablet_id.encode()
    if own is None:
        message.ClearField("data_dir_group")
    elif rebuilt.schema_version > own.schema_version:
        set_schema(message, rebuilt.schema, rebuilt.schema_version)
        message.table_name = source.table_name
        message.extra_config.CopyFrom(source.extra_config)
    first_id = max([extras_of(message).next_rowset_id, *(rowset.id + 1 for rowset in message.rowsets)])
    del message.rowsets[:]
    message.rowsets.extend(source.rowsets)
    for rowset in message.rowsets:
        rowset.id += first_id
    message.last_durable_mrs_id = max(message.last_durable_mrs_id, source.last_durable_mrs_id)
    record_transactions(message, {}, is_flushed=True)
    store_counter(message, stored_counter(source))
    store_history(message, stored_history_mark(source), ())
    return message
