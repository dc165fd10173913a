"""Plans the repair of one embedded tablet: its consensus metadata, then its log, and then its rows.

- Only a replica that is known to be its own sole voter is changed. Any other could forget a vote.
- The rows never lack a write from the middle of their history: the log keeps its newest entries only if the rowsets
  have all before them. Otherwise it keeps its oldest, or begins again with the flushed rows.
- A tablet whose superblock or blocks do not fit its log is rebuilt as a new tablet, if the log has all that is needed.
  The new one has the old one's table id, by which a repair that was killed finds it.
"""
import contextlib
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.stores import BlockCache
from kudu_storage.common.disk_errors import is_loss
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.embedded.backends.layout import begin_log
from kudu_storage.embedded.backends.repeated_keys import has_repeated_keys
from kudu_storage.embedded.backends.which_tablet import has_operations
from kudu_storage.embedded.repair.request import Request
from kudu_storage.embedded.repair.settling import end_history, is_unsettled, settle
from kudu_storage.embedded.repair.states import readable
from kudu_storage.errors import CorruptionError, KuduStorageError, NewerVersion, Unsupported
from kudu_storage.fs.block_references import BLOOM, UNDO, BlockReference, live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, sole_voter_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import all_roots, server_instance
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record
from kudu_storage.fs.files.layout import TEMPORARY_INFIX, TabletFiles, segment_name
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.set_aside import link_aside, make_directories, remove_tree, set_aside_from_log
from kudu_storage.fs.superblock import Superblock, read_superblock, write_superblock
from kudu_storage.replay.flush_evidence import flushed_until
from kudu_storage.replay.new_tablet import rebuild_as_new_tablet
from kudu_storage.replay.rebuild import starts_at_first_operation
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.bootstrap.recovered_rows import recover_rows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import is_flushed
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group
from kudu_storage.tablet.stores.superblock_extras import extras_of, stored_history_mark
from kudu_storage.wal.consumer_positions import consumer_names
from kudu_storage.wal.missing_log import has_segments
from kudu_storage.wal.report import operations_text
from kudu_storage.wal.tools.repair_steps import LogRepair, Remainder, Step
from kudu_storage.wal.way_out import is_embedded

_CACHE_BYTES: Final = 16 * MIB
_ORPHANS: Final = "; blocks that are no longer needed stay until `kudu-storage fs check --repair`"
_FIRST_WRITE_INDEX: Final = 2       # Operation 1 is the NO_OP of the first term.


def tablet_steps(request: Request, files: TabletFiles, sources: contextlib.ExitStack, reads_blocks: bool
                 ) -> list[Step]:
    """Return the next steps. A deleted replica needs none, and only Kudu finishes its own bootstrap."""
    superblock = readable(read_superblock, files.superblock_path)
    if files.recovery_dir is not None or (superblock is not None and not superblock.is_ready):
        return []
    return _TabletRepair(request, files, superblock, sources).steps(reads_blocks)


def _node_count(path: Path) -> int | None:
    """Return the size of the group that a node's record names."""
    return load_record(kinds.NODE, str(path), lambda value: len(value["members"]), "the node's record")


class _TabletRepair:
    def __init__(self, request: Request, files: TabletFiles, superblock: Superblock | None,
                 sources: contextlib.ExitStack) -> None:
        self._request, self._roots, self._files, self._superblock = request, request.roots, files, superblock
        self._sources, self._directory, self._name = sources, str(files.wal_dir), f"tablet {files.tablet_id}"
        self._uuid = server_instance(self._roots).uuid
        self._cmeta_path = kinds.CONSENSUS_METADATA.path(self._roots.metadata_root, files.tablet_id)
        self._cmeta = readable(read_consensus_metadata, self._cmeta_path)
        # Kudu's servers remove our files from a log, and ours leave a file in their root.
        self._is_embedded = is_embedded(self._roots.wal_root) and any(
            exists(kind.path(self._directory)) for kind in (kinds.FORMAT, kinds.MANIFEST, kinds.GENERATION))

    def steps(self, reads_blocks: bool) -> list[Step]:
        if self._is_remnant():
            is_own = is_embedded(self._roots.wal_root)      # A server cleans up after itself.
            return [self._setting_aside("which an interrupted creation or repair has left")] * is_own
        steps = self._log_steps() or self._row_steps(reads_blocks)
        if steps and not self._is_sole():       # A replica with peers could forget a vote.
            raise Unsupported(f"{self._name} needs a repair, but it may have peers", path=str(self._roots.wal_root),
                              advice="start its server, so that it is copied from a peer; `kudu-storage cluster "
                                     "doctor` says what to do if no peer has it")
        return steps

    def _is_sole(self) -> bool:
        if self._cmeta is not None:
            return [one.uuid for one in self._cmeta.voters] == [self._uuid]
        return self._is_embedded or readable(_node_count, self._roots.wal_root.parent / kinds.NODE.name) == 1

    def _is_remnant(self) -> bool:
        if self._files.log_dir is None and self._twin_exists():
            return True
        with contextlib.suppress(CorruptionError):
            return self._files.superblock_path is None and len(self._roots.tablets()) > 1 \
                and not has_operations(self._files) \
                and (not has_segments(self._files.log_dir) or starts_at_first_operation(self._files, None))
        return False

    # -- the consensus metadata and the log ----------------------------------------------------------------------------
    def _log_steps(self) -> list[Step]:
        if not is_dir(self._directory):
            if self._superblock is None:
                return [self._giving_up()]
            return [Step(f"{self._directory}: make the directory again", partial(make_directories, self._directory),
                         [f"the writes of {self._name} that were not flushed"])]
        data_dirs, is_alone = ",".join(map(str, self._roots.data_roots)), len(self._roots.tablets()) == 1
        self._log = log = LogRepair(self._directory, self._request.sources, self._sources, is_alone=is_alone,
                                    backups=self._request.backups,
                                    flushed_until=partial(flushed_until, self._directory, data_dirs,
                                                          str(self._roots.metadata_root)))
        if self._cmeta is None:
            return [Step(f"{self._cmeta_path}: replace the file, which is lost", self._write_cmeta)]
        if not log.is_broken and has_segments(self._files.wal_dir):
            return log.small_steps()
        first, end = self._needed()
        usable = [one for one in log.remainders()
                  if one.indexes and one.indexes.start <= first and one.indexes.stop >= end]
        if not usable:
            return [self._new_log()]
        step = log.step(kept := max(usable, key=lambda one: one.indexes.stop))
        notes = ["with their writes, or else the earlier snapshots if those writes were flushed"] * len(step.losses)
        if notes and kept.indexes.start > (log.first_index or 0):
            notes[0] = "which no row needs"
        return [step._replace(losses=[f"{loss} of {self._name}, {note}"
                                      for loss, note in zip(step.losses, notes, strict=True)])]

    def _needed(self) -> tuple[int, int]:
        """Return the index by which the log must begin, and that up to which the rowsets have all operations."""
        end = 0 if self._superblock is None else extras_of(self._superblock.message).log_needed_from
        return max(end, self._log.first_index or 0, _FIRST_WRITE_INDEX), end

    def _term(self) -> int:
        """Return the highest term that any file records."""
        starts = [] if self._superblock is None else extras_of(self._superblock.message).term_starts
        return max(self._log.last_term, self._cmeta.current_term if self._cmeta else 1, *(one.term for one in starts))

    def _write_cmeta(self, disk: Disk) -> str | None:
        """The term is raised, because the log may have lost that of its last writer, which checkpoints name."""
        aside = link_aside(self._directory, [self._cmeta_path], disk) if exists(self._cmeta_path) else None
        make_directories(os.path.dirname(self._cmeta_path), disk)
        write_consensus_metadata(self._cmeta_path, sole_voter_metadata(self._uuid, self._term() + 1), disk=disk)
        return aside

    def _new_log(self) -> Step:
        if (superblock := self._superblock) is None:
            return self._giving_up()
        emptying, first = self._log.step(Remainder()), OpId(self._term() + 1, max(self._log.last_index,
                                                                                 *self._needed()) + 1)

        def run(disk: Disk) -> str | None:
            if self._cmeta is not None:
                self._cmeta.message.current_term = first.term
                write_consensus_metadata(self._cmeta_path, self._cmeta.message, disk=disk)
            aside = emptying.run(disk)
            end_history(self._roots, superblock, disk)
            remove_tree(kinds.GENERATION.path(self._directory), disk)       # It may describe a later superblock.
            remove_tree(beside := self._directory + TEMPORARY_INFIX, disk)      # The log's own directory is locked.
            # The earliest timestamp leaves the tablet unsettled, also after a kill.
            begin_log(beside, superblock.tablet_id, superblock.schema, superblock.schema_version, first, 1, "lz4", disk)
            disk.rename(os.path.join(beside, segment_name(1)), os.path.join(self._directory, segment_name(1)))
            disk.sync_dir(self._directory)
            remove_tree(beside, disk)
            return aside

        lost = f"the writes of {self._name} that were not flushed" if is_flushed(superblock) else \
            f"all rows of {self._name}, since none was flushed"
        since = f", among its {operations_text(self._needed()[0], self._log.last_index)}" * bool(self._log.last_index)
        return Step(f"{emptying.text}; begin it again after the flushed rows", run, [lost + since, self._history()])

    def _history(self) -> str:
        return f"the earlier snapshots and checkpoints of {self._name}"

    # -- the rows ------------------------------------------------------------------------------------------------------
    def _row_steps(self, reads_blocks: bool) -> list[Step]:
        if (superblock := self._superblock) is None:
            return self._from_log_alone() or [self._giving_up()]
        is_outdated = Generation.of_file(generation_file(self._directory)).is_after(superblock.message)
        with open_block_manager(self._roots.data_roots, read_only=True) as blocks:
            check_group(superblock, blocks.directories.all, self._roots)
            if bad := list(_bad_blocks(superblock, blocks, reads_blocks)):
                step = self._giving_up() if is_outdated else self._without_blocks(superblock, bad)
                return (self._from_log_alone() if step.losses else []) or [step]
            try:
                recovered = recover_rows(self._files, blocks, BlockCache(_CACHE_BYTES))
            except NewerVersion:
                raise
            except CorruptionError:
                if not reads_blocks:        # A block may be the cause.
                    return self._row_steps(True)
                with contextlib.suppress(CorruptionError):      # An older superblock may do for reading.
                    recover_rows(self._files, blocks, BlockCache(_CACHE_BYTES), is_rewritten=True)
                    if self._can_rebuild():
                        return [self._rebuilding(has_blocks=True)]
                return self._from_log_alone() or [self._new_log()._replace(is_in_backups=is_outdated)]
            if self._is_sole() and (is_unsettled(superblock, recovered)
                                    or (reads_blocks and has_repeated_keys(superblock.schema, recovered.rowsets))):
                has_history = stored_history_mark(superblock.message) <= recovered.last_timestamp
                return [Step(f"{self._name}: make sure that each key has one row, and begin its history anew",
                             partial(settle, self._roots, superblock), [self._history()] * has_history,
                             opens_store=True)]
            return [Step(f"{container}: remove the corrupt records, which no tablet needs", self._rewrite_records)
                    for container in blocks.report.broken()[:1] if reads_blocks]

    def _can_rebuild(self) -> bool:
        """A rebuild writes a single root. A server's master would not know the new tablet."""
        return self._is_embedded and all_roots(self._roots) == [self._roots.wal_root]

    def _from_log_alone(self) -> list[Step]:
        if self._twin_exists():
            return [self._setting_aside("which was rebuilt")]
        if self._can_rebuild() and starts_at_first_operation(self._files, None):
            return [self._rebuilding(has_blocks=False)]
        for kept in self._log.remainders(first_index=1)[:1] if self._can_rebuild() and self._log.has_sources else ():
            if kept.indexes and kept.indexes.start == 1 and not self._log.losses(kept):
                return [self._log.step(kept), self._rebuilding(has_blocks=False)]
        return []

    def _table_id(self) -> str:
        return self._files.tablet_id if self._superblock is None else self._superblock.table_id

    def _twin_exists(self) -> bool:
        """Whether a repair that was killed has already rebuilt this table as a new tablet."""
        return any(other is not None and other.is_ready and other.table_id == self._table_id()
                   and not (other.partition.hash_buckets or other.partition.start or other.partition.end)
                   for other in self._others().values())

    def _new_name(self) -> str:
        """The given name goes to the first tablet that has lost its own."""
        name, superblocks = self._request.table_name or "table", self._others()
        is_taken = any(one.table_name == name if one else other_id < self._files.tablet_id
                       for other_id, one in superblocks.items())
        return f"recovered-{self._files.tablet_id}" if is_taken else name

    def _others(self) -> dict[str, Superblock | None]:
        return {files.tablet_id: readable(read_superblock, files.superblock_path) for files in self._roots.tablets()
                if files.tablet_id != self._files.tablet_id and (files.superblock_path or has_operations(files))}

    def _rebuilding(self, *, has_blocks: bool) -> Step:
        name = self._superblock.table_name if self._superblock else self._new_name()
        files = self._files if self._superblock else self._files._replace(superblock_path=None)

        def run(disk: Disk) -> str | None:
            if not self._twin_exists():
                with open_block_manager(self._roots.data_roots, read_only=True) as blocks:
                    rebuild_as_new_tablet(files, self._roots.wal_root, blocks=blocks if has_blocks else None, disk=disk,
                                          table_name=name, table_id=self._table_id(), include_pending=True)
            return self._set_aside(disk)

        lost = [f"the id, the log and the checkpoints of {self._name}",
                *(f"its consumer {one}" for one in consumer_names(self._directory)),
                *([] if self._superblock else ["any history setting or version column that it was created with"]),
                *[f"its table's name, which becomes {name!r} without --table-name"]
                * (not self._superblock and name != self._request.table_name)]
        return Step(f"{self._name}: rebuild its rows from its log, as a new tablet of table {name!r}{_ORPHANS}", run,
                    [f"{', '.join(lost)}, but none of its rows"])

    def _giving_up(self) -> Step:
        return self._setting_aside("whose metadata is lost or outdated")._replace(
            losses=[f"all rows of {self._name}"], needs_restore=True, is_in_backups=True)

    def _setting_aside(self, reason: str) -> Step:
        return Step(f"{self._name}: set aside the tablet, {reason}", self._set_aside)

    def _set_aside(self, disk: Disk) -> str:
        """Its blocks stay, as orphans. The superblock goes last, because it has the table id."""
        paths = [self._directory, self._cmeta_path, *filter(None, [self._files.superblock_path])]
        return set_aside_from_log(self._directory, map(str, paths), disk)

    def _without_blocks(self, superblock: Superblock, bad: list[BlockReference]) -> Step:
        """A rowset's current rows need neither its UNDO files nor its bloom filter."""
        path, message = kinds.SUPERBLOCK.path(self._roots.metadata_root, self._files.tablet_id), superblock.message
        shortened, unfiltered = ({block.rowset_id for block in bad if block.kind == kind} for kind in (UNDO, BLOOM))
        lost = {block.rowset_id for block in bad if block.kind not in (UNDO, BLOOM)}

        def run(disk: Disk) -> str:
            aside = link_aside(self._directory, [path], disk)
            for position, rowset in reversed(list(enumerate(message.rowsets))):
                if rowset.id in lost:
                    del message.rowsets[position]
                    continue
                if rowset.id in shortened:
                    rowset.ClearField("undo_deltas")
                if rowset.id in unfiltered:
                    rowset.ClearField("bloom_block")
            remove_tree(kinds.GENERATION.path(self._directory), disk)       # It lists the rowsets.
            disk.sync_dir(self._directory)
            if lost or shortened:
                end_history(self._roots, superblock, disk)
            else:
                write_superblock(path, message, disk=disk)
            return aside

        counts = [rowset.live_row_count for rowset in superblock.rowsets if rowset.id in lost]
        rows = "the rows" if None in counts else f"about {sum(filter(None, counts))} rows"
        losses = [f"{rows} of {self._name}, in rowset {', '.join(map(str, sorted(lost)))}"] * bool(lost)
        note = "; Kudu's servers need bloom filters, which a compaction makes again" * bool(unfiltered - lost)
        return Step(f"{self._name}: go on without the blocks that are missing or corrupt{_ORPHANS}{note}", run,
                    [*losses, *[self._history()] * bool(lost or shortened)], is_in_backups=bool(lost))

    def _rewrite_records(self, disk: Disk) -> None:
        with open_block_manager(self._roots.data_roots, disk=disk) as blocks:
            blocks.rewrite_corrupt_records()


def _bad_blocks(superblock: Superblock, blocks: BlockManager, reads_blocks: bool) -> Iterator[BlockReference]:
    """Yield the blocks that are lost. Raises if that is unknown, as after a shortage."""
    for container in blocks.report.damaged:
        if not is_loss(container.error):
            raise container.error
    for reference in live_references(superblock.message):
        try:
            with blocks.open_block(reference.block_id) as block:
                column_file = open_column_file(BlockSource.of(block, f"block {reference.block_id}"))
                if reads_blocks:
                    column_file.verify()
        except (KuduStorageError, OSError) as error:
            if not is_loss(error):
                raise
            yield reference
