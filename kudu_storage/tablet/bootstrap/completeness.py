"""Determines whether replay has recovered all rows of a replica, and if not, why. Does no I/O."""
import contextlib
from collections.abc import Iterator
from typing import Final

lazy from google.protobuf.message import DecodeError

from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.tablet.bootstrap.log.operation_types import ALTER_SCHEMA_OP, WRITE_OP
from kudu_storage.tablet.bootstrap.read_replica import ReadReplica
from kudu_storage.tablet.bootstrap.rowsets_on_disk import is_flushed
from kudu_storage.tablet.bootstrap.superblock_age import age_problem
from kudu_storage.wal.report import Problem

_PROGRAMS_COLUMNS: Final = ["index"]


def check_completeness(read: ReadReplica) -> None:
    """Add what is missing to the report."""
    report = read.report
    if read.superblock is None and _is_of_no_table(read):
        report.problems[:] = [p for p in report.problems if p.kind != "missing_metadata"]
        directory = read.log.segments[0].path.rpartition("/")[0]
        report.problems.append(Problem(
            "no_table", None, None,
            "the log does not belong to a table: it holds a program's own operations, written by kudu_storage.Log or "
            "consensus.RaftReplica",
            f"{command('wal', 'stat', directory)}, or `wal verify` or `wal export`, to inspect the log"))
        return
    orphan_alter = read.replayer.orphan_alter
    if orphan_alter is not None and lacks_an_alter(read):
        report.problems.append(Problem(
            "missing_operations", read.log.segments[0].sequence, None,
            f"operation {OpId(*orphan_alter)} changed the schema; its request is in an earlier, missing segment, and "
            "no segment header has the resulting schema", "copy the earlier segments from a backup or another replica"))
    problem = _missing_beginning(read) or age_problem(read)
    if problem is not None:
        report.problems.append(problem)


def lacks_an_alter(read: ReadReplica) -> bool:
    """Return whether an applied ALTER is older than this log, yet not reflected in the schema that the log began with.

    A server writes the superblock before the ALTER's COMMIT. So none is missing if the log's ALTERs reach the
    superblock's version, including one whose COMMIT a crash prevented.
    """
    if read.replayer.orphan_alter is None:
        return False
    if read.superblock is None:
        return True
    version = read.superblock.schema_version
    return version > read.schemas.version and (read.schemas.has_version_before(version)
                                               or version not in _pending_versions(read))


def _pending_versions(read: ReadReplica) -> Iterator[int]:
    """Yield the schema versions of the ALTERs that are in the log and not applied."""
    for _, _, op_type, _, request, _ in read.replayer.window.operations():
        if op_type == ALTER_SCHEMA_OP and request is not None:
            with contextlib.suppress(DecodeError):      # The applier reports it.
                yield pb.AlterSchemaRequestPB.FromString(request).schema_version


def _missing_beginning(read: ReadReplica) -> Problem | None:
    starts_at, orphan, counts = read.replayer.starts_at, read.replayer.orphan_to_replay, read.replayer.counts
    flushed = read.superblock is None or is_flushed(read.superblock)
    # A server collects the beginning of a log that changed no row, though nothing was flushed. Rows tell when it is
    # missing: operations on some that nothing inserted.
    if orphan or (not flushed and (counts["rows_unknown"] or counts["earlier"])):
        first = f"; the first such COMMIT is of {OpId(*orphan)}" if orphan else ""
        return Problem("missing_operations", read.log.segments[0].sequence, None,
                       f"the log starts at index {starts_at}, and the earlier operations are not in any flushed "
                       f"store{first}",
                       "copy the earlier segments from a backup or another replica; only rows that this log fully "
                       "determines are shown")
    if read.rowsets is not None:
        return None
    if flushed and ((starts_at is not None and starts_at > 1) or counts["rows_flushed"]):
        why = f"the log starts at index {starts_at}" if starts_at and starts_at > 1 else \
            f"{counts['rows_flushed']} row operations were marked as flushed by a restart"
        return Problem("flushed_rowsets", None, None,
                       f"{why}: part of the tablet is in flushed stores ({len(read.report.flushed_rowsets)} rowsets); "
                       "only rows that the log fully determines are shown",
                       "specify the data directories too, the server's --fs_data_dirs (data_dirs= in Python); if they "
                       "are lost or corrupt, use a backup or another replica")
    return None


def _is_of_no_table(read: ReadReplica) -> bool:
    """Whether the log is one of kudu_storage.Log: its headers have that column, it neither writes nor ALTERs."""
    return read.schemas.first.schema.names == _PROGRAMS_COLUMNS \
        and not {WRITE_OP, ALTER_SCHEMA_OP} & read.replayer.tally.ops_by_type.keys()
