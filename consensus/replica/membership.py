"""A group's members and their addresses, combined from its configs, the operator's list and the address book.

The core decides which config is active (consensus/raft/configuration.py). This module passes the consequences on to the
transport and the trail. Runs in the event loop, except for `open`.
"""
import logging
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from consensus.member.failures import PeerFailures
from consensus.raft.configuration import Change, Config, members_text
from consensus.replica.address_book import AddressBook, open_book, save_book
from consensus.replica.changes import checked_changes
from consensus.replica.recovery import Found
from consensus.replica.trail import TrailFile
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds

_log = logging.getLogger(__name__)


class Membership:
    """Keeps the transport, the address book and the Raft history in step with a replica's configs.

    Args:
        peers: the peer list given at this start.
        by_wire: whether members reach each other over the network, and so need addresses.
        start: starts a task that the owner supervises.
    """

    def __init__(self, peers: Mapping[str, str], by_wire: bool, directory: str, tablet_id: str, disk: Disk,
                 trail: TrailFile, failures: PeerFailures, start: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        self._peers = peers
        self._by_wire = by_wire
        self._path = kinds.ADDRESSES.path(directory, tablet_id)
        self._disk = disk
        self._trail = trail
        self._failures = failures
        self._start = start
        self._book = AddressBook({})
        self._noted: Config | None = None       # the config last recorded in the trail
        self._set_address: Callable[[str, str], None] = lambda name, address: None
        self._appended: list[Config] = []       # the configs active since the last commit, in log order

    def open(self, found: Found) -> None:
        """Load the address book. Does blocking I/O."""
        newest = (found.recovered.config, *found.recovered.configs)[-1]
        self._book = open_book(self._path, self._peers, newest, found.oldest, self._disk)

    # -- events --------------------------------------------------------------------------------------------------------
    def activated(self, config: Config, set_address: Callable[[str, str], None]) -> None:
        """Record that a config is active: it was appended, or a later one was truncated."""
        self._appended = [before for before in self._appended if before.opid_index < config.opid_index] + [config]
        if config != self._noted:
            self._noted = config
            self._trail.note(f"active Raft config: {members_text(config)}")
        self._set_address = set_address
        self._publish_addresses(config)

    def _publish_addresses(self, config: Config) -> None:
        for peer in config.peers:
            if address := self._book.address(peer):
                self._set_address(peer.peer_id, address)

    def committed(self, config: Config) -> None:
        """Record that a config is committed."""
        self._trail.note(f"committed the Raft config of operation {config.opid_index}")
        if config.opid_index < 0:       # It was not appended first.
            self.activated(config, self._set_address)
        self._failures.follow(frozenset(peer.peer_id for peer in config.peers))
        # Several may be committed at once: a member that left with one of them may be back with the last.
        settled = [before for before in self._appended if before.opid_index < config.opid_index]
        self._appended = self._appended[len(settled):]
        if any([self._book.forget_missing(each) for each in (*settled, config)]):
            self._publish_addresses(self._appended[-1] if self._appended else config)
            self._start(self._save_book())

    async def _save_book(self) -> None:
        """Save the address book. A failure is only logged: at worst an operator's outdated address wins."""
        try:
            await in_thread(save_book, self._path, self._book, self._disk)
        except KuduStorageError as error:
            _log.warning("failed to save peer addresses to %s: %s", self._path, error)

    # -- queries -------------------------------------------------------------------------------------------------------
    def address_of(self, name: str, config: Config) -> str:
        """Return the address at which others reach a member, or "" if it is unknown."""
        peer = config.peer(name)
        return "" if peer is None else self._book.address(peer)

    def checked(self, changes: tuple[Change, ...], config: Config) -> tuple[Change, ...]:
        """Validate the arguments of config changes. Raises InvalidArgument or WrongType."""
        return checked_changes(changes, config, self._book.address, self._by_wire)
