# The other functions have only native callers: see cells.pyx.
CELL_FAULTS: dict[int, str]
CYCLE_S: int
CYCLE_END_S: int

def parsed_cells(offsets: bytes, data: bytes, column: object) -> tuple[bytes, bytes, bytes]:
    """Parse the texts of an Arrow array with 64-bit offsets for a column that is not of text. No text means NULL.

    Returns their cells, of 16 bytes for a decimal, and for each text a byte that is zero or a key of CELL_FAULTS, and a
    byte that says whether it is a time without a zone, which was read as UTC. All may have spare bytes at their end.
    """
