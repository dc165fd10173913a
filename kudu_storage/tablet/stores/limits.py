"""Size limits for new rows. Kudu's limits are server flags, so rows in logs and files may be larger. Pure."""
from typing import Final, NamedTuple

from kudu_storage.common.limits import CELL_BYTES_MAX, ENCODED_KEY_BYTES_MAX, KIB
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.row_codec import CELL_BYTES_DEFAULT_MAX

# A rowset names its first and its last key in the footer of a column file, which Kudu reads up to 64 KiB.
KEY_BYTES_STORED_MAX: Final = 30 * KIB


class RowLimits(NamedTuple):
    """The limits of a cell (Kudu's --max_cell_size_bytes) and of an encoded key (--max_encoded_key_size_bytes)."""

    cell_bytes: int = CELL_BYTES_DEFAULT_MAX
    key_bytes: int = ENCODED_KEY_BYTES_MAX

    def check(self) -> None:
        """Raise InvalidArgument if the limits would admit rows that cannot be stored."""
        for name, value, highest in (("max_cell_size", self.cell_bytes, CELL_BYTES_MAX),
                                     ("max_key_size", self.key_bytes, KEY_BYTES_STORED_MAX)):
            if not 0 < value <= highest:
                raise InvalidArgument(f"{name} is out of range: {value} bytes", advice=f"1 to {highest}")
