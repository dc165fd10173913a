"""The names of the tables that commands create for their own use. Masters know them too. Pure."""
import re
from typing import Final

from kudu_storage._native.base import crc32c

STATE_TABLE: Final = "kudu_storage_copies"      # the checkpoints of `table copy --follow`
_INCOMPLETE: Final = "_incomplete_restore_"
_TEMPORARY_NAME: Final = re.compile(rf"(.+){_INCOMPLETE}[0-9a-f]{{8}}", re.DOTALL)
_NAME_BYTES_KEPT: Final = 200       # of the 256 that masters allow
_CHARACTER_BYTES_MAX: Final = 4


def temporary_name(name: str) -> str:
    """Return the name of a table while it is restored.

    It is no shorter, so that the masters refuse one that is too long before any row is written.
    """
    encoded = name.encode()
    kept, suffix = encoded[:_NAME_BYTES_KEPT].decode(errors="ignore"), f"{_INCOMPLETE}{crc32c(encoded):08x}"
    return kept + suffix.rjust(len(encoded) - len(kept.encode()), "_")


def name_after_restore(name: str) -> str | None:
    """Return the name that a restore will give to this table: its own if it has no temporary one, None if unknown."""
    if _INCOMPLETE not in name or (found := _TEMPORARY_NAME.fullmatch(name)) is None:
        return name
    if temporary_name(found[1]) == name:
        return found[1]
    may_be_cut = len(found[1].encode()) > _NAME_BYTES_KEPT - _CHARACTER_BYTES_MAX
    return None if may_be_cut else name


def is_internal(name: str) -> bool:
    """Return whether a table has only the state of a command, and so needs no backup."""
    return name == STATE_TABLE or name_after_restore(name) != name
