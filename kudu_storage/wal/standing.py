"""What a directory remembers of its place in a repository. It is in the root of tablets, or in a plain log."""
import os
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.permissions import Permissions, give_away
from kudu_storage.fs.files.presence import read_if_present
from kudu_storage.fs.files.replacement import replacing

_TURNS_MAX: Final = 8       # The tables of a directory may use several repositories.


class Standing(NamedTuple):
    """Each field is empty if it is unknown, or if the file is corrupt.

    Attributes:
        name: The name that it was given in place of its directory's.
        branch: The branch that its logs continue.
        turns: The ids of the last turns that it has taken.
        origin: The name from which it was restored, until it has taken a turn.
        is_new_branch: Whether that restore has left the branch of its original, as one of an earlier time does.
        takes_over: Whether it was told to replace that name's service.
        path: Its own path at its last turn.
        seen: The state of the branch that it was restored from, if it may replace that branch only in this state.
        earlier_branches: The last ones that its branch has succeeded, which a further repository may still be on.
        repository: Where it has taken its last turn. A log records that too, but may be lost.
    """

    name: str = ""
    branch: str = ""
    turns: tuple[str, ...] = ()
    origin: str = ""
    is_new_branch: bool = False
    takes_over: bool = False
    path: str = ""
    seen: str = ""
    earlier_branches: tuple[str, ...] = ()
    repository: str = ""

    @classmethod
    def read(cls, root: Path) -> Standing:
        """Raises DiskError."""
        path = kinds.STANDING.path(root)
        found = decode_checked(read_if_present(path, "the directory's standing") or b"", lambda stored: cls(**stored),
                               path) or cls()
        return found._replace(turns=tuple(found.turns), earlier_branches=tuple(found.earlier_branches))

    def has_taken(self, turn: str, root: Path) -> bool:
        """Return False for a copy at another path, which must ask the original for the turn."""
        return turn in self.turns and self.path == os.path.realpath(root)

    def after_turn(self, turn: str, branch: str, root: Path, earlier_branches: tuple[str, ...],
                   repository: str) -> Standing:
        return Standing(self.name, branch, (*self.turns, turn)[-_TURNS_MAX:], path=os.path.realpath(root),
                        earlier_branches=earlier_branches, repository=repository)

    def write(self, root: Path) -> None:
        """Raises OSError."""
        path, disk = kinds.STANDING.path(root), Disk()
        with replacing(path, disk) as fd:
            give_away(fd, Permissions.of(root))
            disk.write(fd, encode_checked(self._asdict()), 0, path)
        disk.sync_dir(str(root))


def new_branch() -> str:
    return os.urandom(16).hex()


def root_of_log(log_directory: str) -> Path:
    """Return the WAL root of a tablet's log, or the directory of a plain log."""
    log = Path(os.path.abspath(log_directory))
    return log.parent.parent if log.parent.name == WALS else log


def branch_of(log_directory: str) -> str:
    return Standing.read(root_of_log(log_directory)).branch
