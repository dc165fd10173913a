"""Collects a log's terms, configurations and last COMMIT in one native pass, for a replica's startup."""
from kudu_storage._native.wal import LogScan
from kudu_storage.wal.reader import list_segments, open_segment

__all__ = ["LogScan", "scan_log"]


def scan_log(path: str) -> LogScan:
    """Scan an entire log that has been opened, and so recovered."""
    scan = LogScan()
    for file in list_segments(path):
        with open_segment(file.path) as segment:
            scanner = segment.scanner()
            while (chunk := scanner.next_chunk()) is not None:
                scan.add(chunk)
            error = segment.error_of(scanner)
            if error is not None:
                raise error
    return scan
