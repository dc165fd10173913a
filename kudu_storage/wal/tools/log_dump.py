"""Prints all segments of one log in order, as the real `kudu local_replica dump wals` does.

A segment without a footer gets the one that Kudu rebuilds in memory when it opens a log. The real tool prints nothing
if a segment is corrupt or missing; this one prints what it can read and returns the problems. May not touch: anything
but the segments, read-only, and `out`.
"""
import os
from typing import BinaryIO, TextIO

from kudu_storage.common.protos import pb
from kudu_storage.common.protos.text import debug_string
from kudu_storage.errors import KuduStorageError
from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.tools.dump import binary_or_text_writer, parse_print_type, print_segment
from kudu_storage.wal.tools.offline_log import OfflineLog


def dump_log(folder: str | os.PathLike[str], out: TextIO | BinaryIO, *, print_entries: str = "decoded",
             print_meta: bool = True, truncate_data: int = 100) -> list[Problem]:
    """Print a tablet's log directory by sequence number. As in Kudu, segments that were never written are skipped.

    The options and `out` are as for dump_segment(). Returns the problems that `verify` finds, and what could not be
    printed. Raises InvalidArgument for an unknown `print_entries`, and NotFound or DiskError for the directory.
    """
    print_type = parse_print_type(print_entries)
    write = binary_or_text_writer(out)
    with OfflineLog(folder, to_come=True) as log:
        if not log.files and not is_log(folder):
            return [Problem.of(no_log(folder))]
        for file in log.check():
            if file.segment is None:
                continue
            try:
                with file.segment.readable() as segment:
                    print_segment(segment, write, print_type, print_meta, truncate_data)
            except KuduStorageError as error:
                if not file.problems():
                    log.add_problem(Problem.of(error, file.sequence))
                continue
            if print_meta and not file.segment.closed and file.open_error is None:
                write("Footer:\n" + debug_string(_rebuilt_footer(file.report())))
        return log.problems


def _rebuilt_footer(segment: SegmentReport) -> pb.LogSegmentFooterPB:
    """The LogSegmentFooterPB that Kudu derives from the entries (consensus/log_util.cc, RebuildFooterByScanning)."""
    footer = pb.LogSegmentFooterPB(num_entries=segment.entries)
    if segment.min_index is not None and segment.max_index is not None:
        footer.min_replicate_index, footer.max_replicate_index = segment.min_index, segment.max_index
    return footer
