"""Plans the repair of one embedded tablet: its consensus metadata, then its log, and then its rows.

- Only a replica that is known to be its own sole voter is changed. Any other could forget a vote.
- Lost rows are taken from the first of these that has them: a backup's copies of the bad blocks, a replay of the whole
  log, and a restore. Only then are the readable pages and log entries salvaged, which gives up the tablet's history.
- The tablet keeps its id, and its log unless that has a gap.
"""
import contextlib
import os
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.stores import BlockCache
from kudu_storage.common.disk_errors import unless_lost
from kudu_storage.common.hybrid_time import now, to_datetime
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.errors import CorruptionError, MissingKey, NewerVersion, Unsupported
from kudu_storage.fs.block_references import BLOOM, UNDO, BlockReference, live_references
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, sole_voter_metadata, write_consensus_metadata
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record
from kudu_storage.fs.files.layout import TEMPORARY_INFIX, TabletFiles, segment_name
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.set_aside import link_aside, make_directories, remove_tree, set_aside_from_log
from kudu_storage.fs.superblock import Superblock, from_message, read_superblock, unpartitioned_superblock
from kudu_storage.recovery.rebuilds.flush_evidence import flushed_until
from kudu_storage.recovery.rebuilds.new_tablet import rebuild_as_new_tablet
from kudu_storage.recovery.rebuilds.rebuild import starts_at_first_operation
from kudu_storage.recovery.repair.request import Request
from kudu_storage.recovery.repair.salvage.log_writes import last_schema
from kudu_storage.recovery.repair.salvage.tablet import Salvage
from kudu_storage.recovery.repair.settling import end_history, is_unsettled, settle
from kudu_storage.recovery.repair.states import readable
from kudu_storage.recovery.repair.superblocks import bad_blocks, changing, copy_blocks, shared_blocks, with_rowsets_of
from kudu_storage.tablet.backends.layout import begin_log
from kudu_storage.tablet.backends.repeated_keys import has_repeated_keys
from kudu_storage.tablet.backends.which_tablet import has_operations
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.tablet.bootstrap.recovered_rows import recover_rows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import is_flushed
from kudu_storage.tablet.replica.lifecycle.open_checks import check_group
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.stores.superblock_extras import extras_of, store_history, stored_history_mark
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.fill.plan import FillPlan
from kudu_storage.wal.missing_log import has_segments
from kudu_storage.wal.report import operations_text
from kudu_storage.wal.standing import Standing, new_branch
from kudu_storage.wal.tools.repair_steps import LogRepair, Remainder, Step
from kudu_storage.wal.way_out import LOST_ROWSET, archives_of, is_embedded

_CACHE_BYTES: Final = 16 * MIB
_ORPHANS: Final = "; blocks that are no longer needed stay until `kudu-storage fs check --repair`"
_FIRST_WRITE_INDEX: Final = 2       # Operation 1 is the NO_OP of the first term.


def tablet_steps(request: Request, files: TabletFiles, sources: contextlib.ExitStack, is_thorough: bool) -> list[Step]:
    """Return the next steps. A deleted replica needs none, and only Kudu finishes its own bootstrap."""
    superblock = readable(read_superblock, files.superblock_path)
    if files.recovery_dir is not None or (superblock is not None and not superblock.is_ready):
        return []
    return _TabletRepair(request, files, superblock, sources, is_thorough).steps()


def _node_count(path: Path) -> int | None:
    """Return the size of the group that a node's record names."""
    return load_record(kinds.NODE, str(path), lambda value: len(value["members"]), "the node's record")


class _TabletRepair:
    def __init__(self, request: Request, files: TabletFiles, superblock: Superblock | None,
                 sources: contextlib.ExitStack, is_thorough: bool) -> None:
        self._is_thorough = is_thorough
        self._request, self._roots, self._files, self._superblock = request, request.roots, files, superblock
        self._sources, self._directory, self._name = sources, str(files.wal_dir), f"tablet {files.tablet_id}"
        self._uuid = server_instance(self._roots).uuid
        self._cmeta_path = kinds.CONSENSUS_METADATA.path(self._roots.metadata_root, files.tablet_id)
        self._cmeta = readable(read_consensus_metadata, self._cmeta_path)
        # Kudu's servers remove our files from a log, and ours leave a file in their root.
        self._is_embedded = is_embedded(self._roots.wal_root) and any(
            exists(kind.path(self._directory)) for kind in (kinds.FORMAT, kinds.MANIFEST, kinds.GENERATION))

    def steps(self) -> list[Step]:
        if self._is_remnant():
            is_own = is_embedded(self._roots.wal_root)      # A server cleans up after itself.
            return [self._setting_aside("which an interrupted creation has left")] * is_own
        steps = self._log_steps() or self._row_steps(self._is_thorough)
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
                         [self._unsaved_writes()])]
        data_dirs, is_alone = ",".join(map(str, self._roots.data_roots)), len(self._roots.tablets()) == 1
        self._log = log = LogRepair(self._directory, self._request.sources, self._sources, is_alone=is_alone,
                                    backups=self._request.backups,
                                    flushed_until=partial(flushed_until, self._directory, data_dirs,
                                                          str(self._roots.metadata_root)))
        if self._cmeta is None:
            return [Step(f"{self._cmeta_path}: replace the file, which is lost", self._write_cmeta)]
        if not log.is_broken and has_segments(self._files.wal_dir):
            return log.small_steps()
        unsaved = [self._unsaved_writes()] if not log.last_index and self._take_archived_end() else []
        first, end = self._needed()
        usable = [one for one in log.remainders()
                  if one.indexes and one.indexes.start <= first and one.indexes.stop >= end]
        kept = max(usable, key=lambda one: one.indexes.stop, default=Remainder())
        if (readable := self._plan.readable) and readable.last >= kept.indexes.stop and (steps := self._across_gap()):
            return steps
        if not usable:
            return [self._new_log(self._superblock)]
        step = log.step(kept)
        notes = ["with their writes, or else the earlier snapshots if those writes were flushed"] * len(step.losses)
        if notes and kept.indexes.start > (log.first_index or 0):
            notes[0] = "which no row needs"
        return [step._replace(losses=[f"{loss} of {self._name}, {note}"
                                      for loss, note in zip(step.losses, notes, strict=True)] + unsaved)]

    def _take_archived_end(self) -> bool:
        for source in () if self._superblock is None or has_segments(self._files.wal_dir) else self._log.sources:
            if ends := self._request.backups.archived_end(source, self._files.tablet_id, self._roots.wal_root):
                self._log.take_ends(replace(ends, first_index=self._needed()[1] or 1))
                return True
        return False

    def _unsaved_writes(self) -> str:
        has_archive = self._request.sources or any(map(os.path.isdir, archives_of(self._roots)))
        kept = "neither flushed nor archived" if has_archive else "not flushed"
        return f"the writes of {self._name} that were {kept}"

    @cached_property
    def _plan(self) -> FillPlan:
        return self._log.oldest_plan()

    def _across_gap(self) -> list[Step]:
        """Return the step that keeps the writes after a gap too. The log then begins again."""
        if (superblock := self._superblock or self._new_superblock()) is None:
            return []
        with open_block_manager(self._roots.data_roots, read_only=True) as blocks:
            check_group(superblock, blocks.directories.all, self._roots)
            bad = bad_blocks(superblock, blocks, reads_pages=self._is_thorough)
            return self._from_backups(bad) or [self._salvaging(superblock, bad, blocks, keeps_log=False)]

    def _lost_writes(self) -> list[str]:
        """Name the operations that the rowsets may need, and that cannot be read."""
        readable, (first, end) = self._plan.readable, self._needed()
        needed = max(end, _FIRST_WRITE_INDEX) if self._is_outdated() else first
        gaps: list[tuple[int, int | None]] = [*readable.gaps(needed, max(readable.last, self._log.last_index))]
        if any(one.last_index is None and (one.first_index or 0) > readable.last for one in self._plan.missing):
            gaps.append((max(readable.last, self._log.last_index) + 1, None))
        return [f"{operations_text(*gap)} of the log of {self._name}, so that its rows are as if any of those writes "
                "that were not flushed had not been made" for gap in gaps]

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

    def _new_log(self, superblock: Superblock | None) -> Step:
        if superblock is None:
            return self._giving_up()
        emptying, first = self._log.step(Remainder()), OpId(self._term() + 1, max(self._log.last_index,
                                                                                 *self._needed()) + 1)
        may_be_archived = not has_segments(self._files.wal_dir) or read_record(self._directory) is not None

        def run(disk: Disk) -> str | None:
            if self._cmeta is not None:
                self._cmeta.message.current_term = first.term
                write_consensus_metadata(self._cmeta_path, self._cmeta.message, disk=disk)
            if may_be_archived and (standing := Standing.read(root := self._roots.wal_root)).branch:
                # It now continues no archive.
                Standing(standing.name, new_branch(), repository=standing.repository).write(root)
            aside = emptying.run(disk)
            end_history(self._roots, superblock.tablet_id, disk)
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
    def _row_steps(self, reads_pages: bool) -> list[Step]:
        with open_block_manager(self._roots.data_roots, read_only=True) as blocks:
            if (superblock := self._superblock) is None:
                if self._is_embedded and (steps := self._from_history()):
                    return steps
                new = self._new_superblock()
                return [self._giving_up() if new is None else self._salvaging(new, set(), blocks, keeps_log=True)]
            check_group(superblock, blocks.directories.all, self._roots)
            if bad := bad_blocks(superblock, blocks, reads_pages=reads_pages):
                step = self._without_blocks(superblock, bad)
                return self._from_backups(bad) or ([step] if step and not step.losses else []) \
                    or self._from_history() \
                    or [step or self._salvaging(superblock, bad, blocks, keeps_log=not self._is_outdated())]
            try:
                recovered = recover_rows(self._files, blocks, BlockCache(_CACHE_BYTES))
            except NewerVersion:
                raise
            except CorruptionError:
                if not reads_pages:     # A block may be the cause.
                    return self._row_steps(True)
                with unless_lost():     # An older superblock may do for reading.
                    recover_rows(self._files, blocks, BlockCache(_CACHE_BYTES), is_rewritten=True)
                    if steps := self._from_log(blocks):
                        return steps
                return self._from_history() or (self._across_gap() if self._plan.readable else []) \
                    or [self._new_log(superblock)]
            if self._is_sole() and (is_unsettled(superblock, recovered)
                                    or (reads_pages and has_repeated_keys(superblock.schema, recovered.rowsets))):
                has_history = stored_history_mark(superblock.message) <= recovered.last_timestamp
                return [Step(f"{self._name}: make sure that each key has one row, and begin its history anew",
                             partial(settle, self._roots, superblock.tablet_id), [self._history()] * has_history,
                             opens_store=True)]
            return [Step(f"{container}: remove the corrupt records, which no tablet needs", self._rewrite_records)
                    for container in blocks.report.broken()[:1] if self._is_thorough]

    def _from_backups(self, bad: set[BlockReference]) -> list[Step]:
        """A block that any backup has is also in the newest one, unless that is corrupt."""
        tablet_id, superblock = self._files.tablet_id, self._superblock
        for source in self._log.sources if bad and not self._is_outdated() else ():
            for root in self._request.backups.directories(source, tablet_id, self._sources):
                with unless_lost(), contextlib.suppress(MissingKey):
                    (roots := server_roots(root)).unlock(self._request.provider)
                    backup = read_superblock(kinds.SUPERBLOCK.path(root, tablet_id))
                    self._sources.callback((blocks := open_block_manager(roots.data_roots, read_only=True)).close)
                    if superblock and (found := bad & shared_blocks(superblock, backup)
                                       - bad_blocks(backup, blocks, reads_pages=True)):
                        return [Step(f"{self._name}: take {len(found)} of its blocks from a backup{_ORPHANS}",
                                     partial(copy_blocks, self._roots, superblock.message, blocks, found))]
                    break
        return []

    def _from_history(self) -> list[Step]:
        """Return the step that rebuilds all rows, from the first operation or from a backup."""
        if starts_at_first_operation(self._files, None):
            return self._from_log(None) or self._from_restore()
        for kept in self._log.remainders(first_index=1)[:1] if self._log.sources else ():
            if kept.indexes and kept.indexes.start == 1 and not self._log.losses(kept):
                return self._from_restore() or [self._log.step(kept)._replace(losses=self._lost_settings())]
        return self._from_restore()

    def _from_log(self, blocks: BlockManager | None) -> list[Step]:
        files = self._files if self._superblock else self._files._replace(superblock_path=None)
        out = Path()        # It is not needed for an estimate.
        with unless_lost():
            if self._is_thorough:
                out = self._scratch()
                rebuild_as_new_tablet(files, out, blocks=blocks, exclude_pending=True,
                                      table_name=None if self._superblock else self._new_name())
            return [Step(f"{self._name}: rebuild its rows from its log{_ORPHANS}", partial(self._take_rowsets, out),
                         self._lost_settings())]
        return []

    def _from_restore(self) -> list[Step]:
        """Only a restore that ends with the log's last operation has its rows."""
        history, request = self._plan.history(), self._request
        for source in self._log.sources if history and self._is_thorough else ():
            out = self._scratch()
            if request.backups.restore(source, self._files.tablet_id, self._roots.wal_root, out, request.provider) \
                    == to_datetime(history.ranges[-1].timestamps()[-1]):
                return [Step(f"{self._name}: rebuild its rows from a backup and its log{_ORPHANS}",
                             partial(self._take_rowsets, out))]
        return []

    def _scratch(self) -> Path:
        """Formatting a root locks its parent, which the lock of the scratch directory itself would block."""
        (parent := self._sources.enter_context(scratch_directory()) / "rebuilt").mkdir()
        return parent / "root"

    def _take_rowsets(self, root: Path, disk: Disk) -> str | None:
        (roots := server_roots(root)).unlock(self._request.provider)
        rebuilt = read_superblock(kinds.SUPERBLOCK.path(root, roots.tablets()[0].tablet_id))
        message = with_rowsets_of(rebuilt, self._superblock, self._files.tablet_id)
        with open_block_manager(roots.data_roots, read_only=True) as blocks:
            return copy_blocks(self._roots, message, blocks, list(live_references(message)), disk)

    def _salvaging(self, superblock: Superblock, bad: set[BlockReference], blocks: BlockManager, *, keeps_log: bool
                   ) -> Step:
        salvage = Salvage(superblock, {block.rowset_id for block in bad}, self._plan, keeps_log=keeps_log,
                          is_outdated=self._is_outdated())
        new_log = None if keeps_log else self._new_log(superblock)

        def run(disk: Disk) -> str | None:
            with changing(self._roots, superblock.message, disk) as change:
                change.message = salvage.stored(change.blocks, change.transaction)
            return change.set_aside if new_log is None else new_log.run(disk)

        rows = salvage.losses(blocks) if self._is_thorough else [LOST_ROWSET] * bool(bad)
        writes = self._lost_writes() if new_log else []
        return Step(f"{self._name}: keep the rows that its readable pages and log entries determine{_ORPHANS}"
                    + "; begin its log again" * bool(new_log), run,
                    [*rows, *writes, *self._lost_settings(), self._history()], needs_restore=self._superblock is None)

    def _new_superblock(self) -> Superblock | None:
        """Return a superblock without rowsets, if the log tells the schema. A master would not know its table."""
        with unless_lost():
            if self._is_embedded and self._plan.readable:
                schema, version = last_schema(self._plan.readable)
                message = unpartitioned_superblock(self._files.tablet_id, os.urandom(16).hex(), self._new_name(),
                                                   schema, HISTORY_SECONDS_DEFAULT)
                message.schema_version = version
                return from_message(message)
        return None

    def _lost_settings(self) -> list[str]:
        if self._superblock is not None:
            return []
        name = self._new_name()
        return [f"any history setting or version column that {self._name} was created with"
                + f", and its table's name, which becomes {name!r} without --table-name"
                * (name != self._request.table_name)]

    def _new_name(self) -> str:
        """The given name goes to the first tablet that has lost its own."""
        name, own_id = self._request.table_name or "table", self._files.tablet_id
        is_taken = any(other.table_name == name if (other := readable(read_superblock, files.superblock_path))
                       else files.tablet_id < own_id and (files.superblock_path or has_operations(files))
                       for files in self._roots.tablets())
        return f"recovered-{own_id}" if is_taken else name

    def _giving_up(self) -> Step:
        return self._setting_aside("whose metadata is lost")._replace(
            losses=[f"all rows of {self._name}"], needs_restore=True)

    def _setting_aside(self, reason: str) -> Step:
        return Step(f"{self._name}: set aside the tablet, {reason}", self._set_aside)

    def _set_aside(self, disk: Disk) -> str:
        """Its blocks stay, as orphans."""
        paths = [self._directory, self._cmeta_path, *filter(None, [self._files.superblock_path])]
        return set_aside_from_log(self._directory, map(str, paths), disk)

    def _without_blocks(self, superblock: Superblock, bad: set[BlockReference]) -> Step | None:
        """Return None unless all are UNDO files or bloom filters, which the current rows do not need."""
        shortened, unfiltered = ({block.rowset_id for block in bad if block.kind == kind} for kind in (UNDO, BLOOM))

        def run(disk: Disk) -> str | None:
            with changing(self._roots, superblock.message, disk) as change:
                for rowset in change.message.rowsets:
                    if rowset.id in shortened:
                        rowset.ClearField("undo_deltas")
                    if rowset.id in unfiltered:
                        rowset.ClearField("bloom_block")
                store_history(change.message, now() if shortened else 0, ())
            return change.set_aside

        note = "; Kudu's servers need bloom filters, which a compaction makes again" * bool(unfiltered)
        return Step(f"{self._name}: go on without the blocks that are missing or corrupt{_ORPHANS}{note}", run,
                    [self._history()] * bool(shortened)) \
            if all(block.kind in (UNDO, BLOOM) for block in bad) and not self._is_outdated() else None

    def _is_outdated(self) -> bool:
        return self._superblock is None \
            or Generation.of_file(generation_file(self._directory)).is_after(self._superblock.message)

    def _rewrite_records(self, disk: Disk) -> None:
        with open_block_manager(self._roots.data_roots, disk=disk) as blocks:
            blocks.rewrite_corrupt_records()
