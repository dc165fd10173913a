"""Prints a scan's rows and statistics to standard output, as the real tool does."""
import sys
import time
from typing import Final

lazy from kudu_storage._native.rows import ColumnBlock, kudu_text_pieces
lazy from kudu_storage.cli.online.command import status_text
lazy from kudu_storage.cli.online.connection import Connected
lazy from kudu_storage.client.admin.table_reader import TableReading, TabletRead, read
lazy from kudu_storage.errors import KuduStorageError

_PIECE_BYTES: Final = 1 << 18


def print_scan(found: Connected, reading: TableReading, *, show_values: bool, show_statistics: bool) -> int:
    """Print the scan and return its row count. Raises ClusterError, after printing the count of the rows received so
    far.
    """
    sys.stdout.flush()
    rows, out = 0, sys.stdout.buffer
    began, failure = time.monotonic(), None
    try:
        for item in read(found, reading):
            if isinstance(item, ColumnBlock):
                rows += len(item)
                for piece in kudu_text_pieces(item, _PIECE_BYTES) if show_values else ():
                    out.write(piece)
            elif show_statistics:
                out.write(_statistics(item).encode())
            out.flush()
    except KuduStorageError as error:
        failure = error
    out.write(f"Total count {rows} cost {time.monotonic() - began:g} seconds\n".encode())
    if failure is not None:
        out.write(f"Scanning failed: {status_text(failure)}\n".encode("utf-8", "surrogateescape"))
        raise failure
    return rows


def _statistics(done: TabletRead) -> str:
    numbers = {"NextBatch() calls": done.blocks} | dict(sorted(done.metrics.items()))
    return f"T {done.tablet_id} scanned {done.rows} rows in {done.seconds:.9g} seconds\n" + "".join(
        f"{name:>32}{number:>16}\n" for name, number in numbers.items())
