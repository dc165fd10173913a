"""A tablet's changing superblock (Kudu's TabletMetadata): its rowsets and their files, ids, and orphaned blocks.

The rules under "Superblock and crash safety" in docs/internals/tablet.md hold here, and also:
- `message` equals the last durable superblock. Only this object changes it.
- Ids are never reused. New MemRowSet, rowset, delta store and column ids exceed all those in the superblock, and all
  those noted from the retained log and the rowsets' deltas. The next column and rowset ids are also stored, because the
  log may be replayed on a backup that still has a dropped column or a deleted rowset.
- Blocks that a superblock no longer references are listed in its `orphaned_blocks` before they are deleted, and removed
  from the list afterwards.
- If it is unknown which superblock a power loss would leave, nothing more is deleted or replaced. `failed` gives the
  reason until the tablet is reopened.
- Each commit also stores the history mark and the term starts, so no superblock drops history without saying so.
- Each commit also stores its generation and the first operation that it needs from the log, and then tells the log that
  generation. So replay can tell when an older superblock was put beside the log (tablet/bootstrap/superblock_age.py).

Thread-safe, and stays consistent whatever a signal handler raises. Once it is open, only commit() and delete_orphans()
block on disk, one at a time; ids and `message` never wait for them. May not touch: the log, except through `sync_log`.
"""
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, Self

from kudu_storage._native.base import Disk, StepLock, uninterrupted
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, InternalError, InvalidArgument, KuduStorageError
from kudu_storage.fs.block_references import live_references, named_block_ids, rowset_blocks
from kudu_storage.fs.blocks import BlockManager, BlockTransaction
from kudu_storage.fs.files.encryption import read_content
from kudu_storage.fs.files.pb_container import as_text, container_bytes, read_single, serialize
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.fs.superblock import NOTHING_DURABLE, TYPE, set_schema
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores.auto_increment import store_counter
from kudu_storage.tablet.stores.lineage import TermStart
from kudu_storage.tablet.stores.superblock_extras import extras_of, store_generation, store_history


# -- changes, as values ------------------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True)
class RowSetEdit:
    """A change to the files of an existing rowset.

    Attributes:
        column_blocks: New base data by column id.
        remove_redos: Adjacent REDO files. `add_redos` take their place, or come last if none is removed.
        add_undo: A file whose UNDOs are newer than all others.
        durable_dms_id: The DeltaMemStore that `add_redos` hold.
        live_rows: The change in the number of live rows.
    """

    column_blocks: Mapping[int, int] = field(default_factory=dict)
    remove_redos: tuple[int, ...] = ()
    add_redos: tuple[int, ...] = ()
    add_undo: int | None = None
    remove_undos: tuple[int, ...] = ()
    durable_dms_id: int | None = None
    live_rows: int = 0


class SchemaChange(NamedTuple):
    """A new schema, with column ids and a higher `version`. `table_name` and `extra_config` are None if unchanged."""

    schema: Schema
    version: int
    table_name: str | None = None
    extra_config: "pb.TableExtraConfigPB | None" = None

    @property
    def history_seconds(self) -> int | None:
        """The table's own history retention from this change on, or None if the change sets none."""
        config = self.extra_config
        return config.history_max_age_sec if config is not None and config.HasField("history_max_age_sec") else None

    @classmethod
    def of_request(cls, request: pb.AlterSchemaRequestPB) -> SchemaChange:
        """Convert an AlterSchemaRequestPB. Raises BadFormat, Unsupported."""
        return cls(Schema.from_pb(request.schema), request.schema_version,
                   as_text(request.new_table_name) if request.HasField("new_table_name") else None,
                   request.new_extra_config if request.HasField("new_extra_config") else None)


@dataclass(frozen=True, slots=True)
class SuperblockChange:
    """The difference between a superblock and the next.

    Attributes:
        add: The RowSetDataPB of each new rowset.
        remove: The ids of removed rowsets.
        edit: Edits by rowset id.
        durable_mrs_id: MemRowSets up to this one are flushed.
        data_dirs: The uuids of further data directories that now hold blocks.
        auto_counter: The highest value that the auto-incrementing column has had, or 0.
        transactions: The outcomes of multi-row transactions, by id.
        expiry_clock: A reading of the clocks by which rows expire.
    """

    add: tuple[Any, ...] = ()
    remove: tuple[int, ...] = ()
    edit: Mapping[int, RowSetEdit] = field(default_factory=dict)
    durable_mrs_id: int | None = None
    schema: SchemaChange | None = None
    data_dirs: tuple[str, ...] = ()
    auto_counter: int = 0
    transactions: "Mapping[int, pb.TxnMetadataPB]" = field(default_factory=dict)
    expiry_clock: "pb.ExpiryClockPB | None" = None

    @property
    def rowset_ids(self) -> set[int]:
        """The rowsets that it adds, removes or edits."""
        return {*(rowset.id for rowset in self.add), *self.remove, *self.edit}


def apply_change(message: pb.TabletSuperBlockPB, change: SuperblockChange) -> pb.TabletSuperBlockPB:
    """Return a new TabletSuperBlockPB with the change applied, and the blocks it no longer references orphaned. Pure.

    Raises InvalidArgument for a missing rowset or file, an id in use, a store flushed twice, or a schema that is not
    newer.
    """
    changed = pb.TabletSuperBlockPB()
    changed.CopyFrom(message)
    _replace_rowsets(changed, change)
    if change.durable_mrs_id is not None:
        if change.durable_mrs_id <= message.last_durable_mrs_id:
            raise InvalidArgument(f"MemRowSet {change.durable_mrs_id} was already flushed")
        changed.last_durable_mrs_id = change.durable_mrs_id
    record_transactions(changed, change.transactions, is_flushed=change.durable_mrs_id is not None)
    if change.schema is not None:
        apply_schema_change(changed, change.schema)
    if change.auto_counter:
        store_counter(changed, change.auto_counter)
    if change.expiry_clock is not None:
        (extras := extras_of(changed)).expiry_clock.CopyFrom(change.expiry_clock)
        changed.ParseFromString(extras.SerializeToString())
    if change.data_dirs:
        known = set(changed.data_dir_group.uuids)
        changed.data_dir_group.uuids.extend(uuid for uuid in map(str.encode, change.data_dirs) if uuid not in known)
    named = {*_block_ids(changed, change.rowset_ids), *(block.id for block in changed.orphaned_blocks)}
    for block_id in _block_ids(message, change.rowset_ids):
        if block_id not in named:
            changed.orphaned_blocks.add(id=block_id)
    return changed


def _block_ids(message: pb.TabletSuperBlockPB, rowset_ids: Collection[int]) -> list[int]:
    """Return the blocks of some rowsets. To visit those of all rowsets would cost more than a small change itself."""
    return [reference.block_id for rowset in message.rowsets if rowset.id in rowset_ids
            for reference in rowset_blocks(rowset)]


def record_transactions(message: pb.TabletSuperBlockPB, outcomes: Mapping[int, pb.TxnMetadataPB], *,
                        is_flushed: bool) -> None:
    """Add the outcomes of transactions to a superblock. `is_flushed` means that it records a MemRowSet's flush.

    Bootstrap puts the rows of committed transactions into the first MemRowSet, so any such flush includes them all.
    """
    for txn_id, outcome in outcomes.items():
        message.txn_metadata[txn_id].CopyFrom(outcome)
    for state in message.txn_metadata.values() if is_flushed else ():
        if state.commit_timestamp:
            state.flushed_committed_mrs = True


def apply_schema_change(changed: pb.TabletSuperBlockPB, change: SchemaChange) -> None:
    if change.version <= changed.schema_version:
        raise InvalidArgument(f"schema version {change.version} is not above {changed.schema_version}")
    set_schema(changed, change.schema, change.version)
    if change.table_name is not None:
        changed.table_name = change.table_name
    if change.extra_config is not None:
        changed.extra_config.CopyFrom(change.extra_config)


def _replace_rowsets(changed: pb.TabletSuperBlockPB, change: SuperblockChange) -> None:
    rowsets = {rowset.id: rowset for rowset in changed.rowsets}
    for rowset_id in (*change.remove, *change.edit):
        if rowset_id not in rowsets:
            raise InvalidArgument(f"the tablet has no rowset {rowset_id}")
    for rowset_id, edit in change.edit.items():
        _edit_rowset(rowsets[rowset_id], edit)
    for rowset in change.add:
        if rowset.id in rowsets:
            raise InvalidArgument(f"rowset id {rowset.id} is already in use")
        rowsets[rowset.id] = rowset
    for position in reversed(range(len(changed.rowsets))) if change.remove else ():
        if changed.rowsets[position].id in change.remove:
            del changed.rowsets[position]
    changed.rowsets.extend(change.add)
    if not changed.supports_live_row_count:
        for rowset in changed.rowsets:
            rowset.ClearField("live_row_count")


def _edit_rowset(rowset: pb.RowSetDataPB, edit: RowSetEdit) -> None:
    for column_id, block_id in edit.column_blocks.items():
        stored = [column for column in rowset.columns if column.column_id == column_id]
        (stored[0] if stored else rowset.columns.add(column_id=column_id)).block.id = block_id
    _edit_redos(rowset, edit)
    undos = [delta.block.id for delta in rowset.undo_deltas]
    if not set(edit.remove_undos) <= set(undos):
        raise InvalidArgument(f"rowset {rowset.id} has no UNDO files {set(edit.remove_undos) - set(undos)}")
    undos = [block_id for block_id in undos if block_id not in edit.remove_undos]
    _set_deltas(rowset.undo_deltas, undos if edit.add_undo is None else [edit.add_undo, *undos])
    if edit.durable_dms_id is not None:
        if edit.durable_dms_id <= rowset.last_durable_dms_id:
            raise InvalidArgument(f"delta store {edit.durable_dms_id} of rowset {rowset.id} was already flushed")
        rowset.last_durable_dms_id = edit.durable_dms_id
    rowset.live_row_count += edit.live_rows


def _edit_redos(rowset: pb.RowSetDataPB, edit: RowSetEdit) -> None:
    redos = [delta.block.id for delta in rowset.redo_deltas]
    at = len(redos)
    if edit.remove_redos:
        at = redos.index(edit.remove_redos[0]) if edit.remove_redos[0] in redos else -1
        if at < 0 or redos[at:at + len(edit.remove_redos)] != list(edit.remove_redos):
            raise InvalidArgument(f"rowset {rowset.id} has no adjacent REDO files {edit.remove_redos}")
        del redos[at:at + len(edit.remove_redos)]
    redos[at:at] = edit.add_redos
    _set_deltas(rowset.redo_deltas, redos)


def _set_deltas(deltas: Any, block_ids: Iterable[int]) -> None:
    del deltas[:]
    for block_id in block_ids:
        deltas.add().block.id = block_id


# -- the superblock ----------------------------------------------------------------------------------------------------
class LogLink(Protocol):
    """What a superblock and its log record about each other."""

    def needed_from(self, superblock: pb.TabletSuperBlockPB) -> int:
        """Return an index below which the stores of this new superblock lack no change. It takes no lock."""

    def note_durable(self, superblock: pb.TabletSuperBlockPB) -> None:
        """Record beside the log that this superblock is durable. Never raises."""


class TabletMetadata:
    """The superblock of one tablet, created from its path, its contents and the block store."""

    def __init__(self, path: str | os.PathLike[str], message: pb.TabletSuperBlockPB, blocks: BlockManager, *,
                 disk: Disk | None = None) -> None:
        self.path = os.fspath(path)
        # Returns the history mark and the term starts to store. Bootstrap sets it, once the rows exist.
        self.history_source: Callable[[], tuple[int, Sequence[TermStart]]] | None = None
        self.log_link: LogLink | None = None        # set by bootstrap too
        self._blocks = blocks
        self._disk = Disk() if disk is None else disk
        self._replacing = StepLock("a change of the tablet's metadata")     # one at a time; taken before _lock
        self._lock = StepLock("the allocation of a store id")
        # Ids are taken under _lock, held for a few instructions. _message and _failure: one reference each, set under
        # _replacing.
        self._message = message
        self._failure: KuduStorageError | None = None
        self._next_mrs_id: int = max(message.last_durable_mrs_id, NOTHING_DURABLE) + 1
        extras = extras_of(message)
        self._next_rowset_id: int = max([extras.next_rowset_id, *(rowset.id + 1 for rowset in message.rowsets)])
        self._next_column_id: int = max([extras.next_column_id, *(used + 1 for used in column_ids_of(message))])
        self._next_dms_ids: dict[int, int] = {rowset.id: rowset.last_durable_dms_id + 1 for rowset in message.rowsets}
        for block_id in named_block_ids(message):
            blocks.notify_block_id(block_id)
        if message.rowsets or message.last_durable_mrs_id > NOTHING_DURABLE or message.schema_version:
            # A kill or a failed sync may have come right after its rename. A power loss would then bring back the
            # previous one, without the blocks and segments that are deleted on the strength of this one.
            self._disk.sync_dir(os.path.dirname(self.path))

    @classmethod
    def open(cls, path: str | os.PathLike[str], blocks: BlockManager, *, disk: Disk | None = None) -> Self:
        """Read an existing superblock. Raises as `read_single` does."""
        return cls(path, read_single(path, pb.TabletSuperBlockPB), blocks, disk=disk)

    @classmethod
    def create(cls, path: str | os.PathLike[str], message: pb.TabletSuperBlockPB, blocks: BlockManager, *,
               disk: Disk | None = None) -> Self:
        """Write the first superblock; durable on return. Raises DiskError, InvalidArgument."""
        metadata = cls(path, message, blocks, disk=disk)
        replace_file(metadata.path, container_bytes(TYPE, [serialize(message)]), disk=metadata._disk)
        return metadata

    @property
    def message(self) -> pb.TabletSuperBlockPB:
        """The TabletSuperBlockPB that is on disk. It must not be modified."""
        return self._message

    @property
    def disk(self) -> Disk:
        """The Disk that the superblock is written through."""
        return self._disk

    @property
    def failed(self) -> KuduStorageError | None:
        """The error after which the superblock is no longer replaced, or None."""
        return self._failure

    def rowset(self, rowset_id: int) -> pb.RowSetDataPB:
        """Return a rowset's RowSetDataPB, which must not be modified. Raises InvalidArgument."""
        for rowset in self.message.rowsets:
            if rowset.id == rowset_id:
                return rowset
        raise InvalidArgument(f"the tablet has no rowset {rowset_id}")

    # -- ids -----------------------------------------------------------------------------------------------------------
    def note_log_ids(self, *, mrs_ids: Iterable[int] = (), dms_ids: Iterable[tuple[int, int]] = ()) -> None:
        """Reserve the MemRowSet ids and (rowset, delta store) ids in the retained log's COMMITs. Call it before taking
        any id.
        """
        with self._lock:
            self._next_mrs_id = max(self._next_mrs_id, max(mrs_ids, default=-1) + 1)
            for rowset_id, dms_id in dms_ids:
                self._next_rowset_id = max(self._next_rowset_id, rowset_id + 1)
                self._next_dms_ids[rowset_id] = max(self._next_dms_ids.get(rowset_id, 0), dms_id + 1)

    def note_column_ids(self, ids: Iterable[int]) -> None:
        """Reserve column ids that appear in the log or in deltas."""
        with self._lock:
            self._next_column_id = max(self._next_column_id, max(ids, default=-1) + 1)

    @property
    def next_column_id(self) -> int:
        """An id above all known past and present column ids. note_column_ids() reserves it."""
        return self._next_column_id

    @property
    def data_dirs(self) -> tuple[str, ...]:
        """The uuids of the data directories that blocks may be in."""
        return tuple(map(as_text, self.message.data_dir_group.uuids))

    def check_directories(self) -> None:
        """Raise DirectoryFailed, with its path, if the tablet has blocks in a failed data directory."""
        self._blocks.check_blocks(reference.block_id for reference in live_references(self.message))

    @property
    def table_name(self) -> str:
        return as_text(self.message.table_name)

    def take_mem_rowset_id(self) -> int:
        """An id for a new MemRowSet."""
        with self._lock:
            self._next_mrs_id += 1
            return self._next_mrs_id - 1

    def take_rowset_id(self) -> int:
        """An id for a new rowset."""
        with self._lock:
            self._next_rowset_id += 1
            return self._next_rowset_id - 1

    def take_delta_store_id(self, rowset_id: int) -> int:
        """An id for a new DeltaMemStore of that rowset, which need not be recorded yet."""
        with self._lock:
            dms_id = self._next_dms_ids.get(rowset_id, 0)
            self._next_dms_ids[rowset_id] = dms_id + 1
            return dms_id

    # -- changes -------------------------------------------------------------------------------------------------------
    def commit(self, change: SuperblockChange, transaction: BlockTransaction | None = None, *,
               sync_log: Callable[[], object] | None = None) -> Any:
        """Make the transaction's blocks durable, then the log, then the superblock that lists them. Returns that
        superblock.

        Args:
            sync_log: Returns once every COMMIT into a store that `change` records as flushed is durable.

        Raises the error of any step. The superblock is then unchanged and the new blocks are deleted, or, if that
        cannot be known, `failed` is set.
        """
        history = None if self.history_source is None else self.history_source()    # it may read the log, so unlocked
        with uninterrupted, self._replacing:
            self._check()
            changed = apply_change(self._message, change)
            if history is not None:
                store_history(changed, *history)
            if (link := self.log_link) is not None:
                store_generation(changed, link.needed_from(changed), next_column_id=self._next_column_id,
                                 next_rowset_id=self._next_rowset_id)
            data = container_bytes(TYPE, [serialize(changed)])
            inode = self._inode()
            created = () if transaction is None else transaction.commit()
            try:
                if sync_log is not None:
                    sync_log()
                replace_file(self.path, data, disk=self._disk)
            except BaseException as error:
                self._after_failure(changed != self._message and self._is_in_place(data, inode), created, error)
                raise
            self._message = changed
            if link is not None:
                link.note_durable(changed)
            self._blocks.note_named(named_block_ids(changed))
            self._blocks.discard_blocks()       # those of earlier commits that a shortage has failed
            return changed

    def delete_orphans(self, *, only: Collection[int] | None = None) -> tuple[int, ...]:
        """Delete the blocks that the durable superblock no longer references. The next superblock omits them.

        Args:
            only: If given, all other blocks are left for a later call.

        Returns the ids that existed. Raises NoSpace, DirectoryFailed or DiskError; undeleted blocks stay listed.
        """
        with uninterrupted, self._replacing:
            self._check()
            listed = [block.id for block in self._message.orphaned_blocks]
            keep = set() if only is None else set(listed).difference(only)
            deleted = self._blocks.delete_blocks([block_id for block_id in listed if block_id not in keep])
            changed = pb.TabletSuperBlockPB()
            changed.CopyFrom(self._message)
            del changed.orphaned_blocks[:]
            for block in self._message.orphaned_blocks:
                if block.id in keep:
                    changed.orphaned_blocks.add(id=block.id)
            # It differs from the durable one only in the list, which is always safe to shorten.
            self._message = changed
            return deleted

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _after_failure(self, replaced: bool, created: tuple[int, ...], error: BaseException) -> None:
        """Handle a failed commit: fail permanently if the superblock was replaced, otherwise delete the new blocks."""
        if replaced:
            failure = error if isinstance(error, KuduStorageError) else InternalError(
                f"the superblock was replaced, but {type(error).__name__} was raised before it was durable",
                path=self.path)
            self._failure = failure
            return
        self._blocks.discard_blocks(created)

    def _inode(self) -> int | None:
        try:
            return os.stat(self.path).st_ino
        except OSError:
            return None

    def _is_in_place(self, data: bytes, old_inode: int | None) -> bool:
        try:
            return read_content(self.path) == data
        except (FileNotFoundError, CorruptionError):
            return False
        except OSError:         # it may be, unless the old file is still there; finding that out needs no descriptor
            return old_inode is None or self._inode() != old_inode

    def check(self) -> None:
        """Verify from scratch that new ids exceed all known ones, and the orphan list. Raises InternalError."""
        with self._lock:
            live = [reference.block_id for reference in live_references(self._message)]
            if len(set(live)) != len(live) or set(live) & {block.id for block in self._message.orphaned_blocks}:
                raise InternalError("the superblock lists a block twice", path=self.path)
            for rowset in self._message.rowsets:
                if rowset.id >= self._next_rowset_id \
                        or rowset.last_durable_dms_id >= self._next_dms_ids.get(rowset.id, 0):
                    raise InternalError(f"the id of rowset {rowset.id}, or of one of its DeltaMemStores, would be "
                                        "reused", path=self.path)


def column_ids_of(message: pb.TabletSuperBlockPB) -> tuple[int, ...]:
    """Return the ids of the columns in a TabletSuperBlockPB's schema, and of those for which its rowsets have files."""
    return (*(column.id for column in message.schema.columns),
            *(column.column_id for rowset in message.rowsets for column in rowset.columns))
