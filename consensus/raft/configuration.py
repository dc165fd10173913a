"""Raft configs: peers, config changes, and which config is active. Pure.

- A config lists each peer once. It has from 1 to VOTERS_MAX voters, and one more while a voter is being replaced.
- The newest config in the log is active from the moment it is appended (R9).
- `opid_index` is the index of the operation that carries the config, or INITIAL_OPID_INDEX for the initial one. It
  alone identifies the committed config, and compare-and-swap uses it.
- A change adds, removes, promotes or demotes at most one voter, so the old and new majorities always overlap.
"""
from dataclasses import dataclass, field, replace
from enum import Enum, IntEnum
from typing import Final

from consensus.raft.refusals import Refusal

# Maximum voters in a group: the default of Kudu's --max_num_replicas.
VOTERS_MAX: Final = 7
INITIAL_OPID_INDEX: Final = -1


class MemberType(IntEnum):
    """Whether a member votes (VOTER) or is a learner (NON_VOTER). The numbers are those of RaftPeerPB.MemberType."""

    NON_VOTER = 0
    VOTER = 1


@dataclass(frozen=True, slots=True)
class Peer:
    """One member. With `promote` it becomes a voter once it has caught up. `replace` marks it for replacement."""

    peer_id: str
    member_type: MemberType = MemberType.VOTER
    address: str = ""
    promote: bool = False
    replace: bool = False


@dataclass(frozen=True, slots=True)
class Config:
    """A set of peers, as recorded by one log operation or at the tablet's creation."""

    peers: tuple[Peer, ...]
    opid_index: int = INITIAL_OPID_INDEX
    unsafe: bool = False
    voters: tuple[str, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "voters", tuple(p.peer_id for p in self.peers if p.member_type is MemberType.VOTER))

    def peer(self, peer_id: str) -> Peer | None:
        return next((p for p in self.peers if p.peer_id == peer_id), None)

    def __str__(self) -> str:
        names = [p.peer_id + ("" if p.member_type is MemberType.VOTER else "+" if p.promote else "?")
                 + ("!" if p.replace else "") for p in self.peers]
        return ",".join(names)


def voters(*peer_ids: str) -> Config:
    """Return an initial config in which all members are voters."""
    return Config(tuple(Peer(i) for i in peer_ids))


def is_sound(config: Config) -> bool:
    """Return whether the config is valid. Addresses are not checked: a group within one process has none."""
    names = {p.peer_id for p in config.peers}
    return len(names) == len(config.peers) and "" not in names and 1 <= len(config.voters) <= VOTERS_MAX + 1


class ChangeType(Enum):
    """The kind of a config change: add a member, remove one, or modify one's attributes."""

    ADD = "add"
    REMOVE = "remove"
    MODIFY = "modify"


@dataclass(frozen=True, slots=True)
class Change:
    """One item of a config change request. A field that is None is left as it is.

    Args:
        change_type: Whether to add, remove or modify the member.
        peer_id: The member's name.
        member_type: Whether the member is to be a voter or a learner.
        address: The "host:port" of a member that is added, or of a tablet server that has moved.
        promote: Whether to promote the learner to voter once it has caught up.
        replace: Whether the member is marked for replacement.
    """

    change_type: ChangeType
    peer_id: str
    member_type: MemberType | None = None
    address: str = ""
    promote: bool | None = None
    replace: bool | None = None


def changed(config: Config, changes: tuple[Change, ...], leader_id: str) -> Config | Refusal:
    """Return `config` with all `changes` applied, or why they are rejected. The rules are Kudu's BulkChangeConfig's."""
    peers = list(config.peers)
    touched: set[str] = set()
    for change in changes:
        if change.peer_id in touched:
            return Refusal.BAD_CONFIG
        touched.add(change.peer_id)
        refusal = _apply(peers, change, leader_id)
        if refusal is not None:
            return refusal
    after = Config(tuple(peers))
    if len(set(config.voters) ^ set(after.voters)) > 1:
        return Refusal.TOO_MANY_VOTERS_CHANGED
    if not is_sound(after) or after.peers == config.peers:
        return Refusal.BAD_CONFIG
    # An eighth voter must join as a learner, to replace a voter that is removed next.
    if len(after.voters) > VOTERS_MAX and any(config.peer(name) is None for name in after.voters):
        return Refusal.BAD_CONFIG
    return after


def _apply(peers: list[Peer], change: Change, leader_id: str) -> Refusal | None:
    at = next((i for i, p in enumerate(peers) if p.peer_id == change.peer_id), None)
    if change.change_type is ChangeType.ADD:
        if at is not None or change.member_type is None:
            return Refusal.BAD_CONFIG
        peers.append(Peer(change.peer_id, change.member_type, change.address, bool(change.promote),
                          bool(change.replace)))
        return None
    if at is None:
        return Refusal.UNKNOWN_PEER
    if change.change_type is ChangeType.REMOVE:
        # A leader that removed itself would have to count majorities that it is no part of.
        if change.peer_id == leader_id:
            return Refusal.PEER_IS_LEADER
        del peers[at]
        return None
    was = peers[at]
    member_type = was.member_type if change.member_type is None else change.member_type
    if change.peer_id == leader_id and member_type is not was.member_type:
        return Refusal.PEER_IS_LEADER
    peers[at] = replace(was, member_type=member_type, address=change.address or was.address,
                        promote=was.promote if change.promote is None else change.promote,
                        replace=was.replace if change.replace is None else change.replace)
    return Refusal.BAD_CONFIG if peers[at] == was else None


def survivors(config: Config, retained: frozenset[str], me: str) -> Config | Refusal:
    """Return the config after an unsafe change: only the `retained` peers, among which `me` must be a voter."""
    if not retained <= {p.peer_id for p in config.peers}:
        return Refusal.UNKNOWN_PEER
    after = Config(tuple(p for p in config.peers if p.peer_id in retained), unsafe=True)
    return after if is_sound(after) and me in after.voters else Refusal.BAD_CONFIG


class Configs:
    """The committed config of one replica, and the pending configs in its log.

    A leader has at most one pending config (R9), unless an unsafe change was appended over it. A follower may receive a
    config before it learns that the previous one is committed.
    """

    __slots__ = ("active", "committed", "pending")

    def __init__(self, committed: Config, pending: tuple[Config, ...] = ()) -> None:
        self.committed = committed
        self.pending: list[Config] = list(pending)
        self.active = self.pending[-1] if self.pending else committed

    def append(self, config: Config) -> None:
        """Activate an appended config (R9). One that is already committed, as during bootstrap, is ignored."""
        if config.opid_index > self.committed.opid_index:
            self.pending.append(config)
            self.active = config

    def truncate_after(self, index: int) -> bool:
        """Drop the configs appended after `index`. Returns whether the active config changed."""
        if not self.pending or self.pending[-1].opid_index <= index:
            return False
        while self.pending and self.pending[-1].opid_index > index:
            self.pending.pop()
        self.active = self.pending[-1] if self.pending else self.committed
        return True

    def commit_up_to(self, index: int) -> bool:
        """Commit the configs up to `index`. Returns whether the committed config changed."""
        if not self.pending or self.pending[0].opid_index > index:
            return False
        while self.pending and self.pending[0].opid_index <= index:
            self.committed = self.pending.pop(0)
        return True

    def check(self) -> None:
        for config in (self.committed, *self.pending):
            assert is_sound(config), f"invalid config {config}"
        indexes = [c.opid_index for c in (self.committed, *self.pending)]
        assert indexes == sorted(set(indexes)), f"configs are out of order: {indexes}"
        assert self.active is (self.pending[-1] if self.pending else self.committed), "the newest config is not active"


def members_text(config: Config) -> str:
    """Describe a config: its voters, its learners, and the operation that introduced it."""
    def names(kind: MemberType) -> str:
        return ", ".join(p.peer_id + (f" at {p.address}" if p.address else "") for p in config.peers
                         if p.member_type is kind)
    learners = names(MemberType.NON_VOTER)
    since = "initial config" if config.opid_index < 0 else f"operation {config.opid_index}"
    return names(MemberType.VOTER) + (f"; learners: {learners}" if learners else "") + f" ({since})"
