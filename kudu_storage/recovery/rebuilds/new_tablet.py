"""Rebuilds a replica's rows, or those of an earlier time, as a new tablet. Segments back to operation 1 are enough.

- The tablet has a new tablet id and table id, and is its own only voter. A replica whose term and vote are lost, or
  that lacks later operations, could break Raft's guarantees in its old group, so it must not be able to join it.
- Every version of every row is kept. With `at`, later writes and schema changes are not replayed at all. If the flushed
  stores already hold some, the tablet gets the snapshot of that time, and its history begins there.
- Its log begins with operation 2, so that no later replay mistakes that log for the whole history.
- What the files do not record gets a default, and `unknown` says so. The rules of rebuild.py hold too, except those
  about the rows' versions and the new log.
"""
import os
import secrets
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.rows import ColumnBlock
from kudu_storage._native.stores import DeltaCells
from kudu_storage._native.tablet import as_inserted
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, InvalidArgument, NotFound, Unsupported
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.consensus_metadata import sole_voter_metadata
from kudu_storage.fs.file_system import server_instance, superblock_paths
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import Superblock, from_message, read_superblock, unpartitioned_superblock
from kudu_storage.recovery.rebuilds.continued_log import ContinuedLog
from kudu_storage.recovery.rebuilds.point_in_time import has_columns_of, require_no_backup
from kudu_storage.recovery.rebuilds.rebuild import (
    Rebuilt,
    Writing,
    check_against_log,
    count_rows,
    starts_at_first_operation,
    verify_rebuilt,
    write_replica,
)
from kudu_storage.schema.rules import check_table_name
from kudu_storage.table.column_settings import copy_settings
from kudu_storage.table.row_digest import RowDigest
from kudu_storage.tablet.bootstrap.log_replay import Replay, ReplayOptions, run_replay
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica
from kudu_storage.tablet.bootstrap.recovered_rows import SettledRows, settled_rows
from kudu_storage.tablet.bootstrap.replayed_tablet import ReplayedTablet
from kudu_storage.tablet.bootstrap.rowsets_on_disk import newest_flushed
from kudu_storage.tablet.stores.auto_increment import store_counter, stored_counter
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.stores.superblock_extras import extras_of, store_generation, store_history

_FIRST: Final = OpId(1, 2)      # No replay can mistake such a log for the whole history.


@dataclass(frozen=True, slots=True)
class NewTablet:
    """What was written. Each sentence in `unknown` names something that the files lack, and what takes its place."""

    rebuilt: Rebuilt
    table_name: str
    rows: int
    unknown: tuple[str, ...]


def rebuild_as_new_tablet(files: TabletFiles, out: str | os.PathLike[str], *, blocks: BlockManager | None = None,
                          at: int | None = None, table_name: str | None = None, table_id: str | None = None,
                          include_pending: bool = False, exclude_pending: bool = False,
                          disk: Disk | None = None) -> NewTablet:
    """Durably write a replica's rows into a file system in `out`, as a new tablet, and verify them.

    Args:
        files: The source's files, which are only read.
        out: The WAL root and data root: a directory that is empty, does not exist, or holds any server's file system.
        blocks: The source's block manager. Without it, the log must go back to operation 1.
        at: A hybrid time. The tablet gets the rows of just before it, and their schema if the log tells it.
        table_name: Defaults to the name that the files record, or else `recovered-` and the old tablet id.
        table_id: The id that the new tablets of one table share. Defaults to a new one.
        include_pending, exclude_pending: As for replay().

    Raises:
        CorruptionError: The history is incomplete. The error says what is missing.
        InvalidArgument: `out` holds other files, or another table of that name.
        NoSpace, DiskError: No usable tablet is left in `out`.
    """
    writing = Writing.like(files)
    with writing.scratch() as scratch:
        options = ReplayOptions(at, include_pending, exclude_pending, scratch=scratch)
        found = settled_rows(files, *replay_for_new_tablet(files, blocks, options))
        return write_new_tablet(files, found, out, options, writing, table_name=table_name, table_id=table_id,
                                disk=disk)


def replay_for_new_tablet(files: TabletFiles, blocks: BlockManager | None, options: ReplayOptions
                          ) -> tuple[Replay, ReadReplica | None]:
    """Replay up to `options.at`. A log with all operations is read alone then, since it has the columns of any time."""
    is_complete = starts_at_first_operation(files, options.continuation)
    is_alone = is_complete and (options.at is not None or options.continuation is not None)
    result, read = run_replay(files, None if is_alone else blocks, replace(options, stops_at=True))
    if is_complete:
        result.report.problems[:] = [problem for problem in result.report.problems if problem.kind != "flushed_rowsets"]
    return result, read


def with_config(found: SettledRows, config: pb.TableExtraConfigPB) -> SettledRows:
    """Return the rows with a configuration that may be of a later time, less the settings of columns they lack."""
    config = pb.TableExtraConfigPB.FromString(config.SerializeToString())
    copy_settings(config, config, found.tablet.schema)
    return found._replace(rows=replace(found.rows, extra_config=config))


def write_new_tablet(files: TabletFiles, found: SettledRows, out: str | os.PathLike[str], options: ReplayOptions,
                     writing: Writing, *, table_name: str | None, table_id: str | None, disk: Disk | None = None,
                     log: ContinuedLog | None = None) -> NewTablet:
    """Write and verify the rows of replay_for_new_tablet(). Arguments and errors are as for rebuild_as_new_tablet().

    With `log`, the tablet keeps its ids and goes on in that log, whose pending operations the replay has left out.
    """
    report, blocks = found.rows.report, found.tablet.block_manager
    recorded = found.rows.table_name or report.table
    name = table_name if table_name is not None else recorded or f"recovered-{files.tablet_id}"
    check_table_name(name)
    if not (has_columns := has_columns_of(found, options.continuation)):
        require_no_backup(files, options.continuation)
    # The history of rowsets cannot be cut short, so a time within it is written as a snapshot.
    cut_at = report.at if report.at is not None and report.at <= newest_flushed(found.rows.rowsets) else None
    table_id = table_id or secrets.token_hex(16)
    superblock = from_message(_superblock(found, name, table_id, cut_at) if log is None
                              else _continued_superblock(found, files.tablet_id, name, table_id, log))
    uuid = _server_in(server_roots(out), superblock)
    expected = RowDigest.of(found.tablet.scan())
    if blocks is not None and not any(problem.kind == "lost_tail" for problem in report.problems):
        check_against_log(files, expected, replace(options, progress=None), writing)
    first = _FIRST if log is None else found.rows.applied
    rows = replace(found.rows, applied=first, pending=(), transactions={}, table_name=None,
                   extra_config=found.rows.extra_config if has_columns else None)       # It may name a dropped column.
    term = _FIRST.term if log is None else max((start.term for start in log.term_starts()), default=_FIRST.term)
    done = write_replica(superblock, sole_voter_metadata(uuid, term), uuid, rows, out, disk=disk, log=log,
                         writing=writing, snapshot=None if cut_at is None else _SnapshotRows(found.tablet, cut_at))
    verify_rebuilt(done, expected, writing, exclude_pending=log is not None)
    default_name = name if table_name is None and recorded is None else None
    if log is not None:
        return NewTablet(done, name, count_rows(done, writing) if report.pending else report.rows, ())
    return NewTablet(done, name, report.rows, tuple(_unknown(found, default_name, cut_at, has_columns)))


class _SnapshotRows:
    """A RowFeed of the rows at a snapshot, which were all inserted just before it."""

    def __init__(self, tablet: ReplayedTablet, at: int) -> None:
        self._layout, self._at = tablet.layout, at
        self._blocks = filter(len, tablet.scan(at=at))

    def next(self, undo: DeltaCells, redo: DeltaCells, *, first_row: int,
             rows_max: int = 0) -> tuple[ColumnBlock, ColumnBlock, int] | None:
        rows = next(self._blocks, None)
        if rows is None:
            return None
        return rows, as_inserted(rows, self._layout, self._at - 1, undo, first_row=first_row), len(rows)


def _superblock(found: SettledRows, table_name: str, table_id: str, cut_at: int | None) -> pb.TabletSuperBlockPB:
    """Return the new tablet's superblock, still with the source's rowsets."""
    tablet_id = secrets.token_hex(16)
    if found.superblock is None:
        return unpartitioned_superblock(tablet_id, table_id, table_name, found.tablet.schema, HISTORY_SECONDS_DEFAULT)
    message = pb.TabletSuperBlockPB()
    message.CopyFrom(found.superblock.message)
    message.tablet_id, message.table_id, message.table_name = tablet_id.encode(), table_id.encode(), table_name
    message.ClearField("txn_metadata")
    counter = stored_counter(message)
    message.DiscardUnknownFields()      # the terms of the old group
    store_counter(message, counter)
    copy_settings(found.superblock.message.extra_config, message.extra_config, found.tablet.schema)
    store_history(message, cut_at or found.tablet.history.mark, ())
    return message


def _continued_superblock(found: SettledRows, tablet_id: str, table_name: str, table_id: str, log: ContinuedLog
                          ) -> pb.TabletSuperBlockPB:
    """No column gets the id of a dropped one, whose values a replay from an earlier backup still has."""
    rows, message = found.rows, pb.TabletSuperBlockPB()
    message.CopyFrom(found.superblock.message if found.superblock is not None else unpartitioned_superblock(
        tablet_id, table_id, table_name, found.tablet.schema, HISTORY_SECONDS_DEFAULT))
    message.table_name, extras = table_name, extras_of(message)
    store_generation(message, rows.applied.index + 1 if rows.applied else 1, next_rowset_id=extras.next_rowset_id,
                     next_column_id=max(extras.next_column_id, rows.column_id + 1))
    store_history(message, found.tablet.history.mark, log.term_starts())
    return message


def _server_in(roots: ServerRoots, new: Superblock) -> str:
    """Return the uuid of the file system in `roots`, or a new one. Raises InvalidArgument if the table's name is taken.
    """
    try:
        uuid = server_instance(roots).uuid
    except NotFound:
        return secrets.token_hex(16)
    for path in superblock_paths(roots):
        try:
            there = read_superblock(path)
        except (CorruptionError, Unsupported):
            continue
        if there.is_ready and there.table_name == new.table_name and there.table_id != new.table_id:
            raise InvalidArgument(f"the directory already holds a table named {new.table_name!r}",
                                  path=str(roots.wal_root),
                                  advice="an empty directory, or `replay --table-name`; if two tables of a backup have "
                                         "that name, `archive restore --table` with a tablet id")
    return uuid


def _unknown(found: SettledRows, default_name: str | None, cut_at: int | None, has_columns: bool) -> Iterator[str]:
    if default_name is not None:
        yield f"the table's name is unknown, so it is named {default_name}; --table-name sets another in `replay`"
    if found.superblock is None:
        yield ("the partition is unknown, so the tablet covers all keys; if the table had other tablets, it lacks "
               "their rows")
        if found.rows.extra_config is None:
            yield "the table's configuration is unknown, so it has the default history retention and no version column"
        if found.rows.report.pending and not found.rows.report.pending_applied:
            yield ("whether the pending operations were committed is unknown, so the tablet lacks them; "
                   "--include-pending adds them in `replay`")
    elif cut_at is not None:
        yield "the rows come from the history of the flushed stores, so the tablet has no earlier snapshots"
    if not has_columns:
        yield ("the columns of that time are unknown, so the tablet has the later ones of the tablet metadata; "
               "only an earlier backup has a column that was dropped since")
    elif found.rows.report.at is not None and found.superblock is not None \
            and found.superblock.schema_version > found.schema_version:
        yield "the table was altered after that time, so it may have a later name or configuration"
