from kudu_storage._native.memrowset.memrowset import MemRowSet

def key_before(rows: MemRowSet, upper: bytes | None, row_count: int) -> bytes | None:
    """Return the encoded key that is `row_count` keys below `upper`, or below the end, or None if there are fewer.

    Deleted rows count, and so do rows that a snapshot does not show.
    """
