from kudu_storage._native.rows.layout import RowLayout

class KeyEncoder:
    """Encodes primary keys of one layout from Python values. Threads may share it."""

    def __init__(self, layout: RowLayout) -> None: ...
    def encode(self, key: object) -> bytes:
        """Return the encoded form of a key: a value, a tuple or list of values, or a mapping by column name.

        Raises InvalidArgument for another number of values or one that its column cannot hold.
        """
    def cells_of(self, key: object) -> tuple[bytes, ...]:
        """Return the raw cells of a key. It takes and raises the same as encode()."""
    def encode_cells(self, cells: tuple[bytes, ...]) -> bytes:
        """Return the encoded key of one raw cell for each key column. Raises InvalidArgument."""
