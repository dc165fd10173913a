"""The inputs of the Raft core other than messages from peers (messages.py), as values. Pure.

`token` and `payload` are handles that the core hands through unread.
"""
from enum import Enum

from consensus.raft.configuration import Change, Config
from consensus.raft.messages import Message, Payload
from consensus.raft.timing import Timing
from consensus.raft.value import value
from kudu_storage.common.opid import OpId


@value
class Start:
    """The first input. A restarted replica waits a full election timeout, unless it is the only voter or the group has
    never had a leader."""


@value
class Tick:
    """The time that Schedule asked for has come, possibly long ago."""


@value
class LogDurable:
    """All appends up to the batch number `batch` are now durable."""

    batch: int


@value
class LogCut:
    """The disk was full, so the operations after `after` are no longer in the log (W6). None of them was durable."""

    after: int


@value
class Propose:
    """Propose `count` operations with ascending timestamps. They are encoded when Append is performed."""

    count: int
    size_bytes: int
    first_timestamp: int
    last_timestamp: int
    payload: Payload | None = None
    token: object = None


@value
class Sent:
    """The Replicate numbered `seq` was sent, with operations up to `last` (at most those it allowed)."""

    peer_id: str
    seq: int
    last: int
    size_bytes: int


class SendFailure(Enum):
    UNREACHABLE = "the peer did not respond"
    COLLECTED = "log GC has removed operations that the peer still needs"
    NO_SUCH_TABLET = "the peer has no such tablet"
    REFUSED = "the peer's replica rejected the RPC: it is bootstrapping, being copied, or short of memory"
    TABLET_FAILED = "the peer's replica has failed, or another server has its address"


@value
class SendFailed:
    """The RPC failed, timed out or could not be sent. Nothing is sent to the peer until the next heartbeat."""

    peer_id: str
    seq: int
    failure: SendFailure = SendFailure.UNREACHABLE


@value
class LeaderLost:
    """The connection from `leader_id` was reset, so its process is gone. This says nothing about other leaders."""

    leader_id: str


@value
class CopyDone:
    """A peer that needed a tablet copy has received it."""

    peer_id: str


@value
class ReadBarrier:
    """Find a read index: a replica that has applied it sees every write that was acknowledged before now."""

    token: object = None


@value
class ChangeConfig:
    """Change the config. If `cas_opid_index` is given, it must equal the committed config's opid_index."""

    changes: tuple[Change, ...]
    cas_opid_index: int | None = None
    token: object = None


@value
class AppendNoOp:
    """Append a NO_OP, to find out which peers can log an operation. It is done once it is appended."""

    token: object = None


@value
class UnsafeChangeConfig:
    """An operator declares all peers but the retained ones permanently lost. No peer is consulted."""

    retained: frozenset[str]
    token: object = None
    term_min: int = 0       # of the new config, since the lost peers may have reached later terms


@value
class FirstStart:
    """An operator declares that this group has never run, and that the members in `without` need not respond. They are
    lost or will be admitted later. All others must be new."""

    without: frozenset[str]
    token: object = None


@value
class Transfer:
    """Transfer leadership to `to`, or to the first peer that has caught up, without losing an operation."""

    to: str | None = None
    token: object = None


@value
class StepDown:
    """Stop leading at once, without a successor."""

    token: object = None


@value
class Quiesce:
    """While quiescing, a replica starts no election, transfers leadership if it has it, and notifies its leader."""

    on: bool


@value
class LimitAppends:
    """The replica's disk is nearly full: as a follower it accepts about `allowance_bytes` more of its users'
    operations, and as a leader it hands over to a peer that has space. None lifts the limit."""

    allowance_bytes: int | None


@value
class AvoidLeading:
    """The state machine has stalled: as a leader the replica hands over, and as a follower it is not a successor."""

    on: bool


@value
class LowerFloor:
    """No voter's log goes beyond `end`, so the replica gives up the rest of its log's former end (R17)."""

    end: OpId


@value
class Removed:
    """A peer has committed a config that lacks this replica, and `peers` too. The replica then does not lead, and
    neither votes for those peers nor follows them, since together they may be a majority of an earlier config.

    That ends when its log has a config with it after `own_index`, or if `own_index` is None.
    """

    own_index: int | None
    peers: frozenset[str] = frozenset()


@value
class InitialConfig:
    """The leader's committed config is still the initial one, which is in no log."""

    config: Config


@value
class AdvanceSafeTime:
    """A reader is waiting: make the clock's current reading safe as soon as possible, even across a leader change."""


@value
class Wake:
    """Coalesced heartbeats no longer cover the replica of `peer_id`; the last was `silent_us` ago (idle_groups.py)."""

    peer_id: str
    silent_us: int


@value
class CoalescedHeartbeat:
    """A coalesced heartbeat says that `leader_id` leads an idle group, but this follower is not idle (idle_groups.py).
    """

    leader_id: str


@value
class Retime:
    """Use these heartbeat intervals and timeouts from now on. The other fields of the Timing must stay the same."""

    timing: Timing


Input = (Start | Tick | LogDurable | LogCut | Propose | Sent | SendFailed | LeaderLost | CopyDone | ReadBarrier |
         ChangeConfig | UnsafeChangeConfig | FirstStart | Transfer | StepDown | Quiesce | AdvanceSafeTime | Wake |
         LimitAppends | AvoidLeading | LowerFloor | Removed | CoalescedHeartbeat | Retime | AppendNoOp | InitialConfig |
         Message)
