"""Rows with cells that only Kudu and earlier releases accept."""
from kudu_storage._native.rows import ArrowStream, ColumnBlock


def as_scanned(schema, **columns):
    """Return a frame as a scan of another table gives it, which a write takes without looking at its cells."""
    projection = schema.project(list(columns))
    block = ColumnBlock.from_tuples(projection, zip(*columns.values(), strict=True))
    return ArrowStream(projection, [block], strings_as_binary=True)
