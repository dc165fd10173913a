"""The addresses of a group's members: those in the committed config, unless an operator has changed them since.

Both the config and the peer list given at startup have an address for each member, and the list has no date. To tell
which is newer, a file beside the metadata records each address in the list, and the config's address at the time when
it was first given:

    the list is unchanged, and the config's address has changed    the config wins
    the list has changed                                           the list wins

- A config that still has the address which the operator overrode does not win, whatever else it changes.
- Losing the file is harmless: without it the list wins, as if it had changed.
The class is pure. `open_book` and `save_book` block on the disk.
"""
import logging
import os
from collections.abc import Mapping
from typing import NamedTuple

from consensus.member.metadata import make_directory
from consensus.raft.configuration import Config, Peer
from consensus.transport.addresses import is_wildcard
from kudu_storage.errors import BadChecksum, BadFormat, DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import load_record, replace_record

_log = logging.getLogger(__name__)


class Given(NamedTuple):
    """An address given by an operator. `instead_of` is the address that the config had at the time, or ""."""

    address: str
    instead_of: str


class AddressBook:
    """Resolves each member to its current address."""

    def __init__(self, given: Mapping[str, Given]) -> None:
        self.given = dict(given)

    @classmethod
    def of(cls, peers: Mapping[str, str], before: Mapping[str, Given], config: Config,
           oldest: Config | None = None) -> AddressBook:
        """Merge this start's peer list with the recorded one (`before`). `config` is the newest config in the log.

        `oldest` is the first config that the log knows. A directory from an earlier release has no record, so an
        address that matches `oldest` is taken to be that old.
        """
        given = dict(before)
        for name, address in peers.items():
            known = given.get(name)
            if address and (known is None or known.address != address):
                peer = config.peer(name)
                first = None if known is not None or oldest is None else oldest.peer(name)
                if first is not None and first.address == address:
                    peer = first
                given[name] = Given(address, "" if peer is None else peer.address)
        return cls(given)

    def address(self, peer: Peer) -> str:
        """Return the address at which others reach this member, or "" if it is unknown."""
        given = self.given.get(peer.peer_id)
        stored = "" if not peer.address or is_wildcard(peer.address) else peer.address
        if given is not None and (not stored or peer.address == given.instead_of):
            return given.address
        return stored

    def forget_missing(self, config: Config) -> bool:
        """Drop the overrides of removed members, which get an address when they return. Returns whether there were any.
        """
        names = {peer.peer_id for peer in config.peers}
        gone = [name for name, given in self.given.items() if name not in names and given.instead_of
                and given.address != given.instead_of]
        for name in gone:
            self.given[name] = Given(self.given[name].address, "")
        return bool(gone)


def open_book(path: str, peers: Mapping[str, str], config: Config, oldest: Config | None, disk: Disk) -> AddressBook:
    """Load the address book and update its file. Raises NewerVersion, and only logs other failures."""
    try:
        before = load_record(kinds.ADDRESSES, path, lambda stored: {
            name: Given(str(address), str(instead_of)) for name, (address, instead_of) in stored.items()}) or {}
    except (DiskError, BadChecksum, BadFormat) as error:
        _log.warning("failed to read peer addresses from %s; using those given at startup: %s", path, error.detail)
        before = {}
    book = AddressBook.of(peers, before, config, oldest)
    if book.given != before:
        try:
            save_book(path, book, disk)
        except DiskError as error:
            _log.warning("failed to save peer addresses to %s: %s", path, error)
    return book


def save_book(path: str, book: AddressBook, disk: Disk) -> None:
    """Write the address book durably. Raises DiskError."""
    make_directory(os.path.dirname(path), disk)
    replace_record(kinds.ADDRESSES, path, book.given, disk)
