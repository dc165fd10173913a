"""Maps the names of peers to their permanent UUIDs. Pure.

On the wire and on disk a replica is identified by 32 hexadecimal digits, as in Kudu. The core and users may use a name
instead, and `Names` maps both ways. A UUID without a name is its own name. So servers that use only UUIDs need no
table, and a peer that joins later can be reached before its name is known.
"""
import hashlib
import re
from collections.abc import Iterable
from typing import Final

from kudu_storage.errors import InvalidArgument, WrongType

NAME_BYTES_MAX: Final = 255
_UUID: Final = re.compile(r"[0-9a-f]{32}")
_DOMAIN: Final = b"kudu-storage replica "


def is_uuid(text: str) -> bool:
    """Whether it is a permanent uuid as Kudu writes it."""
    return _UUID.fullmatch(text) is not None


def check_name(name: str) -> None:
    """Check that a replica's name is one line of printable text."""
    if not isinstance(name, str):
        raise WrongType(f"a replica name must be a string, not {type(name).__name__} {name!r:.80}")
    if not name:
        raise InvalidArgument("a replica name must not be empty")
    if not name.isprintable() or name != name.strip():
        raise InvalidArgument(f"invalid replica name {name!r:.80}: it has unprintable characters, or leading or "
                              "trailing spaces")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidArgument(f"the replica name has {len(name.encode())} bytes; the limit is {NAME_BYTES_MAX}")


def uuid_of_name(name: str) -> str:
    """Derive a UUID from a name, deterministically. A UUID maps to itself. Raises InvalidArgument."""
    check_name(name)
    if is_uuid(name):
        return name
    return hashlib.sha256(_DOMAIN + name.encode()).hexdigest()[:32]


class Names:
    """The mapping between names and UUIDs. Entries are only added, and never change."""

    __slots__ = ("_by_uuid", "_by_wire", "_wire")

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._wire: dict[str, bytes] = {}       # name -> uuid as messages have it
        self._by_wire: dict[bytes, str] = {}
        self._by_uuid: dict[str, str] = {}
        for name in names:
            self.add(name)

    def add(self, name: str) -> str:
        """Register a name, and return its UUID."""
        uuid = uuid_of_name(name)
        known = self._by_uuid.setdefault(uuid, name)
        if known != name:
            raise InvalidArgument(f"the replica names {name} and {known} map to the same UUID")
        self._wire[name] = wire = uuid.encode()
        self._by_wire[wire] = name
        return uuid

    def known(self, name: str) -> str:
        """Register a name and return it, or return its UUID if the replica was already known by that."""
        found = self._by_uuid.get(uuid_of_name(name))
        if found is None:
            self.add(name)
        return found or name

    def learn(self, name: str, wire: bytes) -> str | None:
        """Register a name from a config, and return the member's local name. Returns None if it does not match the
        UUID."""
        try:
            uuid = uuid_of_name(name)
        except InvalidArgument:
            return None
        if uuid.encode() != wire:
            return None
        known = self._by_uuid.get(uuid)
        if known is None:
            self.add(name)
        return known or name

    def wire(self, name: str) -> bytes:
        """The uuid, as messages carry it."""
        found = self._wire.get(name)
        if found is None:
            if not is_uuid(name):       # A UUID is not registered, since a config may yet tell its member's name.
                self.add(name)
            found = self._wire.setdefault(name, name.encode())
        return found

    def uuid(self, name: str) -> str:
        """The uuid, as text."""
        return self.wire(name).decode()

    def name(self, wire: bytes) -> str | None:
        """Return the name for a UUID from a message, or None if it is not a valid UUID."""
        found = self._by_wire.get(wire)
        if found is not None:
            return found
        try:
            uuid = wire.decode("ascii")
        except UnicodeDecodeError:
            return None
        # Not recorded, because a peer could otherwise make the table grow without bound.
        return uuid if is_uuid(uuid) else None
