"""Reserves the parts of a log's lock file that sharing writes (shared/layout.py), so that a full log can be shared."""
from typing import Final

from kudu_storage._native.base import reserve, write_in_place

PARTICIPANTS_MAX: Final = 4096
PARTICIPANT_BYTES: Final = 128
FIRST_SEQUENCE_OFFSET: Final = 1552
PARTICIPANTS_OFFSET: Final = 2048
SETTINGS_OFFSET: Final = PARTICIPANTS_OFFSET + PARTICIPANTS_MAX * PARTICIPANT_BYTES

_SPARE_PARTICIPANTS: Final = 112
_SPARE_SETTINGS_BYTES: Final = 4096


def reserve_lock_space(fd: int, participant_count: int = 0, settings_bytes: int = 0) -> None:
    """Reserve more than is in use, as far as there is space."""
    write_in_place(fd)
    reserve(fd, 0, PARTICIPANTS_OFFSET + (participant_count + _SPARE_PARTICIPANTS) * PARTICIPANT_BYTES)
    # New settings are written beside the current ones, before which there may be a gap that is just too small.
    reserve(fd, SETTINGS_OFFSET, 3 * settings_bytes + _SPARE_SETTINGS_BYTES)
