"""Finds an operation in segment files, without a log index. Read-only."""
from collections.abc import Iterable

from kudu_storage._native.wal import EntryTally
from kudu_storage.common.protos import pb
from kudu_storage.wal.reader import open_segment


def find_operation(paths: Iterable[str], index: int) -> tuple[int, int] | None:
    """Return the term and timestamp of an index in the first of these segments that has it, or None."""
    for path in paths:
        found = None
        with open_segment(path) as segment:
            footer = segment.footer
            if footer is not None and not footer.min_replicate_index <= index <= footer.max_replicate_index:
                continue
            for chunk in segment.scan():
                (tally := EntryTally()).add(chunk)
                if (tally.min_replicate_index or 0) <= index <= (tally.max_replicate_index or 0):
                    batches = map(pb.LogEntryBatchPB.FromString, chunk)
                    operations = (entry.replicate for batch in batches for entry in batch.entry)
                    found = [found, *((op.id.term, op.timestamp) for op in operations if op.id.index == index)][-1]
        if found is not None:
            return found
    return None
