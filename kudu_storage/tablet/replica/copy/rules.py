"""Validates the metadata of a tablet copy, and decides which replica a copy may replace. Pure.

As in Kudu, a replica is COPYING until it is complete, and one that is left in that state is unusable. Block ids and
data directories are local to each server, so the copy gets its own.
"""
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import enum_name, enum_number, pb
from kudu_storage.errors import BadFormat, ReplicaNewer, ReplicaPresent
from kudu_storage.fs.block_references import live_references, named_block_ids
from kudu_storage.fs.superblock import COPYING, READY, STATES, from_message

TOMBSTONED: Final = "TABLET_DATA_TOMBSTONED"
DELETED: Final = "TABLET_DATA_DELETED"
# A replica in one of these states has no valid data.
_REPLACEABLE: Final = frozenset({COPYING, TOMBSTONED, DELETED})


def state_of(superblock: pb.TabletSuperBlockPB) -> str:
    """Return the name of the superblock's tablet_data_state."""
    return enum_name(STATES, superblock.tablet_data_state)


def check_source(superblock: pb.TabletSuperBlockPB, tablet_id: str) -> None:
    """Raise BadFormat if the metadata is another tablet's or that of an incomplete replica. Also raises Unsupported."""
    found = from_message(superblock)
    if found.tablet_id != tablet_id:
        raise BadFormat(f"the tablet copy source sent the metadata of another tablet, {found.tablet_id[:80]!r}")
    if not found.is_ready:
        raise BadFormat(f"the tablet copy source's replica is not ready: its state is {found.tablet_data_state}")
    if not found.schema.key_column_count:
        raise BadFormat("the tablet copy source sent a schema without a primary key")
    ids = [reference.block_id for reference in live_references(superblock)]
    if len(set(ids)) != len(ids) or 0 in ids:
        raise BadFormat("the tablet copy source's metadata has a duplicate or invalid block id")


def check_sequences(sequences: Sequence[int]) -> None:
    """Raise BadFormat unless these can be the sequence numbers of one log's segments."""
    if not sequences or sequences[0] < 1 or list(sequences) != list(range(sequences[0], sequences[0] + len(sequences))):
        raise BadFormat(f"the tablet copy source sent an invalid list of {len(sequences)} log segments")


def check_replaceable(local: pb.TabletSuperBlockPB | None, term: int) -> None:
    """Raise ReplicaPresent or ReplicaNewer unless a copy as of `term` may replace the local replica.

    A replica that has seen a newer term may have voted in it, and may have operations that the source lacks.
    """
    if local is None:
        return
    if state_of(local) not in _REPLACEABLE:
        raise ReplicaPresent("the destination already has a replica of the tablet",
                             advice="to replace it, first remove it with `kudu-storage local_replica delete`")
    if local.HasField("tombstone_last_logged_opid") and local.tombstone_last_logged_opid.term > term:
        raise ReplicaNewer(f"the destination's tombstoned replica logged operations of term "
                           f"{local.tombstone_last_logged_opid.term}, but the tablet copy source is only at term "
                           f"{term}", advice="copy from a more recent replica")


def copying_superblock(source: pb.TabletSuperBlockPB, local: pb.TabletSuperBlockPB | None, group: Iterable[str],
                       orphaned: Iterable[int]) -> pb.TabletSuperBlockPB:
    """Return the superblock of a replica that is being copied. Recovery deletes `orphaned`, the existing local blocks.
    """
    changed = pb.TabletSuperBlockPB()
    changed.CopyFrom(source)
    del changed.rowsets[:]
    _make_local(changed, group, orphaned, COPYING)
    if local is not None and local.HasField("tombstone_last_logged_opid"):
        changed.tombstone_last_logged_opid.CopyFrom(local.tombstone_last_logged_opid)
    elif local is not None:     # what that replica had acknowledged is not known, so it must not vote
        changed.ClearField("tombstone_last_logged_opid")
    else:       # Kudu's, for a replica that can vote though it never had anything
        changed.tombstone_last_logged_opid.term, changed.tombstone_last_logged_opid.index = 1, 0
    return changed


def tombstone(copying: pb.TabletSuperBlockPB) -> pb.TabletSuperBlockPB:
    """Return the superblock that an aborted copy leaves."""
    changed = pb.TabletSuperBlockPB()
    changed.CopyFrom(copying)
    changed.tablet_data_state = _number(TOMBSTONED)
    del changed.orphaned_blocks[:]
    return changed


def emptied(superblock: pb.TabletSuperBlockPB, state: str, last: OpId | None) -> pb.TabletSuperBlockPB:
    """Return the superblock of a replica whose data is deleted, with all its blocks orphaned.

    `last` is the last OpId in its log; with None, the superblock's own value is kept.
    """
    changed = pb.TabletSuperBlockPB()
    changed.CopyFrom(superblock)
    del changed.rowsets[:]
    _make_local(changed, (), named_block_ids(superblock), state)
    changed.ClearField("data_dir_group")
    if last is not None:
        changed.tombstone_last_logged_opid.term, changed.tombstone_last_logged_opid.index = last
    elif state_of(superblock) == READY:     # it may be left from an earlier tombstone, and the log has gone on since
        changed.ClearField("tombstone_last_logged_opid")
    return changed


def final_superblock(source: pb.TabletSuperBlockPB, block_ids: Mapping[int, int], group: Iterable[str],
                     orphaned: Iterable[int]) -> pb.TabletSuperBlockPB:
    """Return the finished copy's superblock: the source's, with local block ids."""
    changed = pb.TabletSuperBlockPB()
    changed.CopyFrom(source)
    for rowset in changed.rowsets:
        for part in (*rowset.columns, *rowset.redo_deltas, *rowset.undo_deltas):
            part.block.id = block_ids[part.block.id]
        for name in ("bloom_block", "adhoc_index_block"):
            if rowset.HasField(name) and getattr(rowset, name).id:
                getattr(rowset, name).id = block_ids[getattr(rowset, name).id]
    _make_local(changed, group, orphaned, READY)
    changed.ClearField("tombstone_last_logged_opid")
    return changed


def _make_local(changed: pb.TabletSuperBlockPB, group: Iterable[str], orphaned: Iterable[int], state: str) -> None:
    changed.ClearField("data_dir_group")
    changed.data_dir_group.uuids.extend(uuid.encode() for uuid in group)
    del changed.orphaned_blocks[:]
    for block_id in orphaned:
        changed.orphaned_blocks.add(id=block_id)
    changed.tablet_data_state = _number(state)


def _number(state: str) -> int:
    return enum_number(STATES, state)


def consensus_metadata(local: pb.ConsensusMetadataPB | None, term: int,
                       config: pb.RaftConfigPB) -> pb.ConsensusMetadataPB:
    """Return the source's configuration with the term. A local vote is kept if it was cast in that term or a later one.
    """
    message = pb.ConsensusMetadataPB()
    if local is not None:
        message.CopyFrom(local)
    if local is None or term > local.current_term:
        message.current_term = term
        message.ClearField("voted_for")
    message.ClearField("committed_config")
    message.committed_config.CopyFrom(config)
    for peer in message.committed_config.peers:
        peer.ClearField("health_report")
    return message


def no_longer_needed(kept: Collection[int], superblock: pb.TabletSuperBlockPB) -> Collection[int]:
    """Return the source's ids of the downloaded blocks that the source has since dropped."""
    named = {reference.block_id for reference in live_references(superblock)}
    return set(kept) - named
