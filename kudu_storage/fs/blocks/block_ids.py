"""Block ids. Pure."""
from typing import Final

NO_BLOCK: Final = 0         # the id that stands for none


def block_name(block_id: int) -> str:
    """Format an id as Kudu's tools show it, and as the file block manager names its files."""
    return f"{block_id:016d}"
