"""The file `chosen` of a timeline, with which the user has settled a fork in its favour. Pure."""
from typing import Final, NamedTuple

from kudu_storage.fs.files.checked_json import decode_checked, encode_checked

CHOSEN: Final = "chosen"


class BranchChoice(NamedTuple):
    """`serial` orders the choices of one log. `abandoned` has the last segment of each other branch, by its name.

    A branch that goes on beyond that segment is a fork again.
    """

    serial: int
    abandoned: dict[str, int]

    def to_bytes(self) -> bytes:
        return encode_checked(self._asdict())


def parse_choice(data: bytes) -> BranchChoice | None:
    """Return what the file says, or None if it is corrupt."""
    return decode_checked(data, lambda stored: BranchChoice(stored["serial"], stored["abandoned"]))
