"""Validates member lists and config changes before anything is replicated. Pure.

Every member reads an appended config, so an unusable one must never reach the log. The core decides whether the group's
state allows a change (consensus/raft/reconfiguration.py).

`by_wire` means that members reach each other over the network. Within one process they need no addresses.
"""
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from consensus.raft.configuration import Change, ChangeType, Config, MemberType, Peer
from consensus.raft.progress import Progress
from consensus.raft.quorum import majority_size
from consensus.transport.addresses import check_callable, is_wildcard, normalized_address, split_address
from consensus.transport.configs import PEERS_MAX
from consensus.transport.names import check_name, uuid_of_name
from kudu_storage.errors import InvalidArgument, WrongType

_MEMBERS: Final = '{"a": "db-1:7051", ...}'


def checked_members(me: str | None, peers: Mapping[str, str], by_wire: bool) -> dict[str, str]:
    """Validate and return the member list given at startup. Raises InvalidArgument or WrongType.

    `me` is None for a client. Its list may be a member's own, with a wildcard address that means this machine.
    """
    members = _mapping(peers, "peers")
    if len(members) > PEERS_MAX:
        raise InvalidArgument(f"the group would have {len(members)} members; the limit is {PEERS_MAX}")
    places: dict[tuple[str, int], str] = {}
    for name, address in members.items():
        check_name(name)
        members[name] = _checked_address(name, address, by_wire, may_listen=me in (name, None))
        if by_wire:
            _check_unique_address(places, name, address)
    return members


def wanted_changes(add: Mapping[str, str] | None, remove: Iterable[str], changes: Iterable[Change],
                   learner: bool) -> tuple[Change, ...]:
    """Convert the arguments of change_config() to the core's Change items."""
    wanted = [Change(ChangeType.ADD, name, MemberType.NON_VOTER, address, promote=not learner)
              for name, address in _mapping({} if add is None else add, "add").items()]
    wanted += [Change(ChangeType.REMOVE, name) for name in names_of(remove, "remove")]
    return (*wanted, *changes)


def names_of(names: Any, what: str) -> tuple[str, ...]:
    """Return the names as a tuple. A single string is one name, not a list of letters."""
    try:
        return (names,) if isinstance(names, str) else tuple(names)
    except TypeError:
        raise WrongType(f"{what} must be a list of names, not {type(names).__name__} {names!r:.80}") from None


def checked_changes(changes: tuple[Change, ...], config: Config, address_of: Callable[[Peer], str],
                    by_wire: bool) -> tuple[Change, ...]:
    """Validate the changes and convert them to the core's types and names. Raises InvalidArgument or WrongType.

    `address_of` returns the known address of a member of `config`.
    """
    found = tuple(_checked(change, config, by_wire) for change in changes)
    if by_wire:
        gone = {change.peer_id for change in found if change.change_type is ChangeType.REMOVE}
        places: dict[tuple[str, int], str] = {}
        for peer in config.peers:
            if peer.peer_id not in gone and (address := address_of(peer)):
                places.setdefault(normalized_address(address), peer.peer_id)
        for change in found:
            if change.change_type is ChangeType.ADD and config.peer(change.peer_id) is None:
                _check_unique_address(places, change.peer_id, change.address)
    added = sum(change.change_type is ChangeType.ADD for change in found)
    if added and len(config.peers) + added > PEERS_MAX:
        raise InvalidArgument(f"the group would have {len(config.peers) + added} members; the limit is {PEERS_MAX}")
    return found


def why_redundant(changes: tuple[Change, ...], config: Config) -> str:
    """Return why an addition is not needed, as when it is repeated after a timeout, or "" if all are."""
    for change in changes:
        if change.change_type is ChangeType.ADD and (peer := config.peer(change.peer_id)) is not None:
            return f"{peer.peer_id} is already a member of the group" + (f", at {peer.address}" if peer.address else "")
    return ""


def why_no_quorum(voters: tuple[str, ...], leader: str, peers: Mapping[str, Progress], index: int,
                  since_us: int, behind: set[str]) -> str:
    """Return why these voters could not serve, or "" if a majority has logged `index` and keeps applying.

    The leader has appended that operation at `since_us`. A voter that is not among its `peers` has shown nothing.
    """
    causes = [f"there is no response from {name}" if peer.contact_us <= since_us
              else f"{name} has not logged operation {index}" if peer.match_index < index
              else f"the state machine of {name} is {'stalled' if peer.quiescing else 'far behind'}"
              for name, peer in peers.items()
              if name in voters and (peer.match_index < index or peer.quiescing or name in behind)]
    causes += [f"{name} is new" for name in voters if name != leader and name not in peers]
    return "" if len(voters) - len(causes) >= majority_size(len(voters)) else " and ".join(causes)


def as_learner(change: Change) -> Change:
    """Turn the addition of a voter into that of a learner which is promoted once it has caught up."""
    is_new_voter = (change.change_type, change.member_type) == (ChangeType.ADD, MemberType.VOTER)
    return replace(change, member_type=MemberType.NON_VOTER, promote=True) if is_new_voter else change


def known_name(name: str, config: Config) -> str:
    """Return the member's name in `config`, which is its UUID if an earlier release added it."""
    uuid = uuid_of_name(name)
    return next((peer.peer_id for peer in config.peers if uuid_of_name(peer.peer_id) == uuid), name)


def _checked(change: Change, config: Config, by_wire: bool) -> Change:
    if not isinstance(change, Change):
        raise WrongType(f"each change must be a consensus.raft.Change, not {type(change).__name__} {change!r:.80}")
    try:
        kind = ChangeType(change.change_type)
        member_type = None if change.member_type is None else MemberType(change.member_type)
    except ValueError as error:
        raise InvalidArgument(f"invalid config change {change}: {error}") from None
    name = known_name(change.peer_id, config)
    address = _checked_address(name, change.address, by_wire) if kind is ChangeType.ADD else ""
    return replace(change, change_type=kind, peer_id=name, member_type=member_type, address=address,
                   promote=None if change.promote is None else bool(change.promote),
                   replace=None if change.replace is None else bool(change.replace))


def _mapping(members: Any, what: str) -> dict[str, str]:
    if not isinstance(members, Mapping):
        raise WrongType(f"{what} must map member names to addresses, not {type(members).__name__} {members!r:.80}",
                        advice=_MEMBERS)
    return dict(members)


def _checked_address(name: str, address: str | None, by_wire: bool, may_listen: bool = False) -> str:
    if not address and not by_wire:
        return ""
    if not address:
        raise InvalidArgument(f"member {name} has no address", advice=_MEMBERS)
    split_address(address)
    if by_wire and not may_listen:
        check_callable(address, name)
    return address


def _check_unique_address(places: dict[tuple[str, int], str], name: str, address: str) -> None:
    if is_wildcard(address):
        return
    other = places.setdefault(normalized_address(address), name)
    if other != name:
        raise InvalidArgument(f"{name} and {other} have the same address, {address}",
                              advice="give each member its own address")


# -- the result of a change --------------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True)
class ConfigPlan:
    """The config that a change leads to, and the failures that it tolerates.

    Learners that will be promoted count as voters.

    Args:
        voters: The members that vote.
        learners: The members that only follow the log.
        quorum: The number of voters that must acknowledge a write.
        silent: The voters that are not responding now.
        may_fail: The voters of which any one may fail, in addition to the silent ones, without stopping writes.
        can_stall: Whether one more failed voter can stop all writes, or writes are impossible already.
    """

    voters: tuple[str, ...]
    learners: tuple[str, ...]
    quorum: int
    silent: tuple[str, ...]
    may_fail: tuple[str, ...]
    can_stall: bool


def plan_of(config: Config, silent: Iterable[str]) -> ConfigPlan:
    """Describe the fault tolerance of `config`. `silent` are the members that have not responded for a while."""
    voters = tuple(peer.peer_id for peer in config.peers if peer.member_type is MemberType.VOTER or peer.promote)
    learners = tuple(peer.peer_id for peer in config.peers if peer.peer_id not in voters)
    missing = frozenset(silent)
    responding = tuple(name for name in voters if name not in missing)
    quorum = majority_size(len(voters))
    may_fail = responding if len(responding) > quorum else ()
    return ConfigPlan(voters, learners, quorum, tuple(name for name in voters if name in missing), may_fail,
                      not may_fail)
