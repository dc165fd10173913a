"""Judges a first start without all members: by unsafe_first_start(), or of a lone founder. Pure."""
from collections.abc import Iterable, Mapping

from consensus.raft.messages import UpdateRequest, VoteRequest
from consensus.raft.quorum import majority_size
from consensus.raft.state import State
from consensus.replica.backups import backup_of
from kudu_storage.errors import InvalidArgument


def absent_members(without: Iterable[str], me: str, peers: Mapping[str, str]) -> frozenset[str]:
    """Validate and return the members that need not respond.

    Raises InvalidArgument for an unknown name or this replica's own, and if the others are not a majority: members that
    join later need a leader to admit them.
    """
    names = frozenset([without] if isinstance(without, str) else without)
    for name in names:
        if name == me or name not in peers:
            raise InvalidArgument(f"cannot bootstrap the group without {name!r}: it is "
                                  f"{'this replica' if name == me else 'not an initial member'}",
                                  advice=f"choose from {', '.join(sorted(set(peers) - {me})) or '(none)'}")
    if len(peers) - len(names) < majority_size(len(peers)):
        raise InvalidArgument(f"cannot bootstrap the group without {', '.join(sorted(names))}: the others are not a "
                              f"majority of its {len(peers)} members",
                              advice=f'start alone with unsafe_change_config(["{me}"]), then add the others')
    return names


def is_from_former_group(state: State, message: object) -> bool:
    """Return whether another group takes this lone founder for its member. A restore is deliberate."""
    config = state.configs.active
    if len(state.origin.founders) != 1 or len(config.peers) > 1 or config.opid_index >= 0:
        return False
    # A candidate may be a stray directory, which must not end a group that has done more than to elect.
    is_unused = state.terms.last_index == len(state.terms.spans())
    if not (isinstance(message, UpdateRequest)
            or (isinstance(message, VoteRequest) and is_unused and not message.incarnation)):
        return False
    return message.group_id != state.origin.group_id and backup_of(state.origin.incarnation) is None
