"""The records by which the directories of a name take turns at writing. Does blocking I/O, and raises OSError.

    turns/NUMBER-TOKEN          The highest number is the pointer to the directory that may write.
    turns/NUMBER-TOKEN.lease    Its holder looks for this file each second. Deleting it asks for the turn.
    turns/NUMBER-TOKEN.ended    Its holder has archived everything, or does not respond.

pyarrow has no conditional writes. So a directory writes its record and then lists the others, and has the turn only if
none is as high. Of two that try at once, at least one sees the other.
"""
import contextlib
import re
import secrets
import time
from typing import Final, NamedTuple

from kudu_storage.common.background.threads import sleep
from kudu_storage.errors import WaitTimeout
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository.stored.files import TURNS, Repository, entries, read

LEASE: Final = ".lease"
ENDED: Final = ".ended"
POLL_S: Final = 1.0
RESPONSE_S: Final = 5.0       # A holder that is silent for so long is taken for killed.
ENDING_S: Final = 30.0      # for a holder that has responded, to archive its last segments
_LOOK_S: Final = 0.1
_ID: Final = re.compile(r"([0-9]{6,18})-([0-9a-f]*)")


class Holder(NamedTuple):
    """A directory that has taken a turn.

    Attributes:
        is_bound: Whether a program that does not give the name must have this path.
        hands_over: Whether it hands the turn over when it is asked, as with `restore_if_missing`.
    """

    name: str = ""
    branch: str = ""
    host: str = ""
    path: str = ""
    is_bound: bool = False
    hands_over: bool = False


class Turns:
    """One listing of a name's turns. `last` is the id of the newest, or empty if there is none."""

    def __init__(self, repository: Repository, home: Location) -> None:
        self._repository, self._home, self._directory = repository, home, home / TURNS
        self._names = {path.name for path in entries(self._directory)}
        self._numbers = {name: int(found[1]) for name in self._names if (found := _ID.fullmatch(name))}
        self.last = max(self._numbers, key=lambda name: (self._numbers[name], name), default="")

    @property
    def is_anonymous(self) -> bool:
        """Whether the last turn has no token. It is then that of whichever directory has the name's data."""
        return self.last.endswith("-") or not self.last

    @property
    def is_live(self) -> bool:
        """Whether its holder must be asked for it."""
        return bool(self.last) and self.last + ENDED not in self._names

    @property
    def is_leased(self) -> bool:
        return self.is_live and self.last + LEASE in self._names

    def again(self) -> Turns:
        return Turns(self._repository, self._home)

    def holder(self) -> Holder | None:
        """Return None if there is no turn, or its record has just been replaced. A corrupt one binds nothing."""
        data = read(path := self._directory / self.last) if self.last else None
        return None if data is None else decode_checked(data, lambda stored: Holder(**stored), str(path)) or Holder()

    def mark(self, suffix: str) -> None:
        self._repository.write(self._directory / (self.last + suffix), b"")

    def ask(self) -> None:
        """Have a live holder archive everything and end its turn, and wait for that. Raises WaitTimeout."""
        if not self.is_live:
            return
        self._repository.delete(self._directory / (self.last + LEASE))
        began = time.monotonic()
        while (now := self.again()).last == self.last and now.is_live:
            waited_s = time.monotonic() - began
            if not now.is_leased and waited_s > RESPONSE_S:       # A holder responds by renewing its lease.
                self.mark(ENDED)
                return
            if waited_s > RESPONSE_S + ENDING_S:
                raise WaitTimeout("the directory that writes under this name cannot archive its last writes",
                                  path=str(self._home), advice="try again, and see that program's log")
            sleep(_LOOK_S)

    def take(self, holder: Holder, *, is_anonymous: bool = False) -> Turns | None:
        """Write the next turn, and return the listing in which it is the last, or None if another was as early."""
        number = self._numbers.get(self.last, 0) + 1
        own = f"{number:06d}-{'' if is_anonymous else secrets.token_hex(8)}"
        self._repository.write(self._directory / (own + (LEASE if holder.hands_over else ENDED)), b"")
        self._repository.write(self._directory / own, encode_checked(holder._asdict()))
        now = self.again()
        if [name for name, other in now._numbers.items() if other >= number] == [own]:
            return now
        self._delete([own, own + LEASE, own + ENDED])
        return None

    def give_back(self) -> None:
        """Withdraw the last turn, which was never used."""
        self._delete(sorted(name for name in self._names if name.startswith(self.last)))

    def delete_earlier(self) -> None:
        number = self._numbers[self.last]
        self._delete(sorted(name for name in self._names if (found := _ID.match(name)) and int(found[1]) < number))

    def _delete(self, names: list[str]) -> None:
        for name in names:
            with contextlib.suppress(OSError):      # The next turn deletes it. A service may not be allowed to.
                self._repository.delete(self._directory / name)
