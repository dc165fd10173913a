"""The setting that says for how long a table keeps the earlier versions of its rows. Pure."""
import math
from typing import Final

from kudu_storage.common.sizes import whole_number
from kudu_storage.common.times import duration_seconds
from kudu_storage.errors import InvalidArgument

FOR_EVER: Final = -1


def checked_history_seconds(seconds: int | str) -> int:
    """Validate a history age for a superblock. Raises InvalidArgument, WrongType."""
    if not isinstance(seconds, int | float) and (spelled := duration_seconds(seconds)) is not None:
        seconds = math.ceil(spelled)
    number = whole_number(seconds, "the history retention in seconds")
    if isinstance(seconds, bool) or not FOR_EVER <= number < 1 << 31:
        raise InvalidArgument(f"{seconds!r} seconds is not a valid history retention",
                              advice="0 or more, or -1 to keep history forever")
    return number
