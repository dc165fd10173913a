"""Consensus metadata of one replica on disk: term, vote and committed configuration. Does blocking I/O.

- The term never decreases, and there is at most one vote in a term (R2, R3). The caller ensures this; this module
  rejects only a negative term and a vote for an empty name.
- When `write_consensus_metadata` returns, the new state survives a crash.

The pending configuration is not stored here. It is in the log until it is committed.
"""
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.protos import enum_name, enum_number, pb
from kudu_storage.errors import BadFormat, DiskError, InvalidArgument
from kudu_storage.fs.files.pb_container import as_text, read_single, write_single
from kudu_storage.fs.files.replacement import replace_file

TYPE: Final = "kudu.consensus.ConsensusMetadataPB"
# opid_index of a configuration that no operation has changed yet.
OPID_INDEX_NONE: Final = -1


@dataclass(frozen=True, slots=True)
class Peer:
    """One replica in a configuration."""

    uuid: str
    member_type: str            # "VOTER" or "NON_VOTER"
    host: str | None = None     # last known address, for finding it only
    port: int | None = None


@dataclass(frozen=True, slots=True)
class ConsensusMetadata:
    """A replica's persistent Raft state. `message` is the entire ConsensusMetadataPB, and must not be modified."""

    current_term: int
    voted_for: str | None               # in current_term
    opid_index: int                     # index of the operation that made the configuration, or OPID_INDEX_NONE
    peers: tuple[Peer, ...]
    message: "pb.ConsensusMetadataPB" = field(repr=False, compare=False)

    @property
    def voters(self) -> tuple[Peer, ...]:
        return tuple(peer for peer in self.peers if peer.member_type == "VOTER")


def read_consensus_metadata(path: str | os.PathLike[str]) -> ConsensusMetadata:
    """Read the file. Raises as `read_single` does, and BadFormat for an impossible state."""
    message = read_single(path, pb.ConsensusMetadataPB)
    return from_message(message, os.fspath(path))


def from_message(message: pb.ConsensusMetadataPB, path: str | None = None) -> ConsensusMetadata:
    """The state in a kudu.consensus.ConsensusMetadataPB. Raises BadFormat."""
    config = message.committed_config
    if message.current_term < 0:
        raise BadFormat(f"current term {message.current_term} is negative", path=path)
    if message.HasField("voted_for") and not message.voted_for:
        raise BadFormat("the consensus metadata records a vote for an empty uuid", path=path)
    return ConsensusMetadata(
        current_term=message.current_term,
        voted_for=as_text(message.voted_for) if message.HasField("voted_for") else None,
        opid_index=config.opid_index if config.HasField("opid_index") else OPID_INDEX_NONE,
        peers=tuple(_peer(peer) for peer in config.peers),
        message=message,
    )


def _peer(peer: pb.RaftPeerPB) -> Peer:
    has_address = peer.HasField("last_known_addr")
    return Peer(
        uuid=peer.permanent_uuid.decode("latin-1"),
        member_type=enum_name("kudu.consensus.RaftPeerPB.MemberType", peer.member_type),
        host=as_text(peer.last_known_addr.host) if has_address else None,
        port=peer.last_known_addr.port if has_address else None,
    )


def sole_voter_metadata(uuid: str, term: int) -> pb.ConsensusMetadataPB:
    """Return the metadata of a new tablet whose only voter is this server, and has elected itself in `term`."""
    message = pb.ConsensusMetadataPB(current_term=term, voted_for=uuid)
    message.committed_config.opid_index = OPID_INDEX_NONE
    message.committed_config.OBSOLETE_local = False
    peer = message.committed_config.peers.add(permanent_uuid=uuid.encode(), member_type="VOTER")
    # A replica that is its own only voter never uses its address.
    peer.last_known_addr.host, peer.last_known_addr.port = "127.0.0.1", 7050
    return message


def write_consensus_metadata(path: str | os.PathLike[str], message: pb.ConsensusMetadataPB, *,
                             disk: Disk | None = None) -> None:
    """Replace the file durably by a kudu.consensus.ConsensusMetadataPB. Raises DiskError or InvalidArgument."""
    write_single(path, message, disk=disk)


def rewrite_config(path: str | os.PathLike[str], peers: Sequence[Peer], *, keep_old: bool = False,
                   disk: Disk | None = None) -> str | None:
    """Force a configuration on a stopped server's replica, so that it continues alone or with different peers.

    With `keep_old`, returns the path of the old file's backup. Raises InvalidArgument for a duplicate peer, and the
    errors of reading and writing.
    """
    message = read_consensus_metadata(path).message
    _set_peers(message.committed_config, peers, os.fspath(path))
    old = back_up(path, disk=disk) if keep_old else None
    write_consensus_metadata(path, message, disk=disk)
    return old


def new_consensus_metadata(term: int, opid_index: int, peers: Sequence[Peer]) -> pb.ConsensusMetadataPB:
    """Return metadata without a vote. Raises InvalidArgument if two peers have the same UUID or address."""
    addresses = [f"{peer.host}:{peer.port}" for peer in peers]
    if twice := next((address for address in addresses if addresses.count(address) > 1), None):
        raise InvalidArgument(f"Duplicate RPC address: {twice}")
    message = pb.ConsensusMetadataPB(current_term=term,
                                     committed_config={"opid_index": opid_index, "OBSOLETE_local": False})
    _set_peers(message.committed_config, peers, None)
    return message


def back_up(path: str | os.PathLike[str], *, disk: Disk | None = None) -> str:
    """Durably copy the file, even a corrupt one, and return the copy's path. Raises DiskError."""
    micros = time.time_ns() // 1000
    while os.path.lexists(copy := f"{os.fspath(path)}.pre_rewrite.{micros}"):       # A clock can repeat a time.
        micros += 1
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise DiskError(f"cannot read the file to back it up: {error.strerror}", path=os.fspath(path)) from error
    replace_file(copy, data, disk=disk, verbatim=True)
    return copy


def _set_peers(config: pb.RaftConfigPB, peers: Sequence[Peer], path: str | None) -> None:
    uuids = [peer.uuid for peer in peers]
    twice = next((uuid for uuid in uuids if uuids.count(uuid) > 1), None)
    if twice is not None:
        raise InvalidArgument(f"peer {twice} is listed twice", path=path)
    del config.peers[:]
    for peer in peers:
        added = config.peers.add(permanent_uuid=peer.uuid.encode())
        added.member_type = _member_type(peer.member_type)
        if peer.host is not None and peer.port is not None:
            added.last_known_addr.host, added.last_known_addr.port = peer.host, peer.port


def _member_type(name: str) -> int:
    return enum_number("kudu.consensus.RaftPeerPB.MemberType", name)
