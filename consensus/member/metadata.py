"""Implements ports.Metadata over Kudu's consensus metadata file (fs/consensus_metadata.py), which holds the term, vote,
committed config and origin, and is replaced atomically.

- A value is durable when its future completes, and the driver does not continue before that (R3).
- There is one write at a time, because the driver waits for each. The loop's thread does not touch the disk.
- A shortage of space or descriptors is no failure: the write is retried every RETRY_S, while the replica is silent.
- A new file gets a fresh incarnation id, and its replica is not admitted (consensus/raft/origin.py).
- As in Kudu, a member is stored as its permanent UUID (consensus/transport/names.py).
"""
import errno
import logging
import os
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from consensus.raft.configuration import Config
from consensus.raft.origin import UNKNOWN_FLOOR, Origin
from consensus.transport.configs import config_from, config_to, keep_names
from consensus.transport.extras import new_origin, origin_of, put_origin
from consensus.transport.names import Names
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.files.presence import exists, is_dir

_log = logging.getLogger(__name__)
RETRY_S: Final = 0.5


class MetadataFile:
    """The consensus metadata of one replica. Opening and creating block; the port's methods do not."""

    def __init__(self, path: str, message: pb.ConsensusMetadataPB, names: Names, disk: Disk, *,
                 waits_for_space: bool = True) -> None:
        """With `waits_for_space` a full disk is waited out. A tablet's replica fails instead, and is replaced."""
        self.path = path
        self._waits_for_space = waits_for_space
        self._message = message
        self._names = names
        self._disk = disk
        self._loop: AbstractEventLoop | None = None

    @classmethod
    def open(cls, path: str, first: Config, names: Names, disk: Disk, *, term: int = 0,
             make_origin: Callable[[], Origin] = new_origin) -> MetadataFile:
        """Open the file, or create it with `first` as the committed config. `term` is that of a restored snapshot."""
        if exists(path):
            found = cls(path, read_consensus_metadata(path).message, names, disk)
            if not found._is_of_another_list(first, term):
                found._assign_incarnation()
                return found
        message = pb.ConsensusMetadataPB(current_term=term)
        config_to(first, names, message.committed_config)
        put_origin(message, make_origin(), names)
        directory = os.path.dirname(path)
        make_directory(directory, disk)
        write_consensus_metadata(path, message, disk=disk)
        return cls(path, message, names, disk)

    def _is_of_another_list(self, first: Config, first_term: int) -> bool:
        """Return whether an operator changed the initial members before the group was bootstrapped. The directory then
        counts as new and gets a new incarnation id, since the old id was reported to other members."""
        if self.origin.admitted or self.term > first_term or self._message.committed_config.opid_index >= 0 \
                or self.origin.vote_floor.index:
            return False
        before = {peer.permanent_uuid.decode() for peer in self._message.committed_config.peers}
        return before != {self._names.uuid(peer.peer_id) for peer in first.peers}

    def _assign_incarnation(self) -> None:
        """Give an incarnation id to a file from an earlier release whose group has not been bootstrapped, so that the
        other members can count it as new."""
        if not self.origin.incarnation and not self.term:
            self.write_origin(replace(new_origin(), admitted=True))

    def adopt(self, term: int, config: Config) -> None:
        """Adopt the term and the committed config of a snapshot, if they are newer. Blocks."""
        if has_newer_term := term > self.term:
            self._message.current_term = term
            self._message.ClearField("voted_for")
        if has_newer_config := config.opid_index > self.config.opid_index:
            self._message.ClearField("committed_config")
            config_to(config, self._names, self._message.committed_config)
        if has_newer_term or has_newer_config:
            write_consensus_metadata(self.path, self._message, disk=self._disk)

    def forget(self, *, has_history: bool = False) -> None:
        """Start a new incarnation after the log was lost: the vote survives, but acknowledgements do not. Blocks.

        With `has_history`, the replica stays bound to its group, and takes no part in founding another.
        """
        bound = replace(new := new_origin(), group_id=self.origin.group_id, vote_floor=UNKNOWN_FLOOR,
                        lost_term=self.term)
        self.write_origin(bound if has_history else new)

    def write_origin(self, origin: Origin) -> None:
        """Like persist_origin(), for a replica without a driver. Blocks."""
        put_origin(self._message, origin, self._names)
        write_consensus_metadata(self.path, self._message, disk=self._disk)

    def write_vote(self, term: int, voted_for: str | None) -> None:
        """Like persist_vote(), for a replica without a driver. Blocks, and raises if the disk is full."""
        self._put_vote(term, voted_for)
        write_consensus_metadata(self.path, self._message, disk=self._disk)

    def attach(self, loop: AbstractEventLoop) -> None:
        self._loop = loop

    # -- contents ------------------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        return int(self._message.current_term)

    @property
    def voted_for(self) -> str | None:
        if not self._message.HasField("voted_for"):
            return None
        return self._names.name(self._message.voted_for.encode()) or str(self._message.voted_for)

    @property
    def config(self) -> Config:
        return config_from(self._message.committed_config, self._names)

    @property
    def origin(self) -> Origin:
        return origin_of(self._message, self._names)

    # -- ports.Metadata ------------------------------------------------------------------------------------------------
    def persist_vote(self, term: int, voted_for: str | None) -> Future[None]:
        self._put_vote(term, voted_for)
        return self._write()

    def _put_vote(self, term: int, voted_for: str | None) -> None:
        message = self._message
        message.current_term = term
        if voted_for is None:
            message.ClearField("voted_for")
        else:
            message.voted_for = self._names.uuid(voted_for)

    def persist_config(self, config: Config) -> Future[None]:
        self._message.ClearField("committed_config")
        config_to(config, self._names, self._message.committed_config)
        return self._write()

    def persist_origin(self, origin: Origin) -> Future[None]:
        put_origin(self._message, origin, self._names)
        return self._write()

    def _write(self) -> Future[None]:
        assert self._loop is not None
        copy = pb.ConsensusMetadataPB()
        copy.CopyFrom(self._message)
        keep_names(copy.committed_config, self._names)
        durable: Future[None] = self._loop.create_future()
        self._try(copy, durable)
        return durable

    def _try(self, message: pb.ConsensusMetadataPB, durable: Future[None]) -> None:
        """Write the file, and retry during a shortage."""
        assert self._loop is not None
        written = in_thread(lambda: write_consensus_metadata(self.path, message, disk=self._disk), loop=self._loop)
        written.add_done_callback(lambda done: self._tried(message, durable, done))

    def _tried(self, message: pb.ConsensusMetadataPB, durable: Future[None], done: Future[None]) -> None:
        if durable.done() or done.cancelled():
            return
        error = done.exception()
        if error is None:
            durable.set_result(None)
        elif self._waits_for_space and is_shortage(error):
            assert self._loop is not None
            _log.warning("failed to write consensus metadata %s; retrying until the shortage has passed: %s",
                         self.path, error)
            self._loop.call_later(RETRY_S, self._try, message, durable)
        else:
            durable.set_exception(error)


def make_directory(directory: str, disk: Disk) -> None:
    """Durably create a directory and its missing parents, which other replicas may be creating concurrently."""
    missing = []
    while not is_dir(directory):
        missing.append(directory)
        directory = os.path.dirname(directory)
    for made in reversed(missing):
        try:
            disk.make_dir(made)
        except DiskError as error:
            if error.errno != errno.EEXIST or not is_dir(made):
                raise
        disk.sync_dir(os.path.dirname(made))
