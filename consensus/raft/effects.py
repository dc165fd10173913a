"""The outputs of the Raft core: actions for the driver to perform, as values. Pure.

The driver performs a step's effects in order, and feeds the next input only after the last. PersistVote, PersistConfig
and PersistOrigin must be durable before the next effect is performed. Append and Truncate are queued in the log, which
reports their durability with LogDurable.
"""
from enum import Enum

from consensus.raft.configuration import Config
from consensus.raft.messages import Outgoing, Payload, Run, UpdateRequest, UpdateResponse, VoteResponse
from consensus.raft.origin import Origin
from consensus.raft.refusals import Refusal
from consensus.raft.value import value
from kudu_storage.common.opid import OpId


class Role(Enum):
    """A replica's Raft role. The active config determines LEARNER and NON_PARTICIPANT; elections decide the rest."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"
    NON_PARTICIPANT = "non-participant"
    TOMBSTONED = "tombstoned"


@value
class PersistVote:
    """Make the term and vote durable before any later effect (R3). `voted_for` is None if no vote was cast yet."""

    term: int
    voted_for: str | None


@value
class PersistConfig:
    """Make the committed config durable before any later effect."""

    config: Config


@value
class PersistOrigin:
    """Make it durable, before any later effect, that this replica was admitted to its group."""

    origin: Origin


@value
class Append:
    """Append operations to the log. LogDurable with this `batch` or a later one reports that they are durable.

    Operations in `payload` before the first run are already in the log and must be skipped. A leader's own NO_OP or
    CONFIG operation has a `timestamp` instead of a payload. For all others, `timestamp` is 0.
    """

    batch: int
    runs: tuple[Run, ...]
    payload: Payload | None = None
    token: object = None
    timestamp: int = 0


@value
class Truncate:
    """Truncate the log after the index `after`. Follows the AbortRounds for the same operations."""

    batch: int
    after: int


@value
class AbortRounds:
    """Abort the replaced operations [first, last], including those still being prepared, and leave no trace (R16).

    Each operation is aborted at most once. It may still be committed from another replica's log. It is certainly lost
    only once an operation of another term is committed at its index, or one of a later leader at a lower index.
    """

    first: OpId
    last: OpId


@value
class CommitUpTo:
    """Operations up to `index` may be applied, in order."""

    index: int


@value
class SafeTime:
    """Once all committed operations are applied, no other will be applied at or below this timestamp (R15)."""

    timestamp: int


@value
class Send:
    """Send a message as it is, without waiting for a response."""

    to: str
    message: Outgoing


@value
class Replicate:
    """Send `request` with as many of the following operations as fit, up to `last`. Then feed Sent or SendFailed."""

    to: str
    request: UpdateRequest
    last: int


@value
class Reply:
    """The response to an RPC."""

    call: object
    message: UpdateResponse | VoteResponse


@value
class RoleChanged:
    """The role, term or leader changed. A new leader's clock must pass `time_floor` before it assigns timestamps."""

    role: Role
    term: int
    leader_id: str | None
    time_floor: int = 0


@value
class Schedule:
    """Feed a Tick at or soon after this time. This replaces any earlier Schedule."""

    at_us: int


@value
class ReadReady:
    """The read may be served once the replica has applied `index`."""

    token: object
    index: int


@value
class ReadFailed:
    """This replica lost leadership before it could confirm the read."""

    token: object


@value
class NeedsCopy:
    """This peer cannot catch up from the log: it needs a tablet copy, followed by CopyDone.

    With Kudu's rules it is emitted for each heartbeat that finds no tablet on the peer, and no CopyDone is expected.
    """

    peer_id: str


@value
class HealthChanged:
    """A peer's health has changed. Emitted only with Kudu's rules, where the master needs to know."""


@value
class Done:
    """A step-down or unsafe change was carried out, or the successor of a transfer was asked to start an election."""

    token: object


@value
class Refused:
    """The request was rejected, and will certainly not be applied."""

    token: object
    refusal: Refusal
    leader_id: str | None = None


class Alert(Enum):
    """A condition that an operator may have to act on."""

    FIRST_START_WAITS = "cannot bootstrap the new group yet: waiting for initial members that have not responded"
    FILES_ARE_LOST = "this replica has no data but its peers do: waiting for a leader to re-add it as a learner"
    BEGUN_WITHOUT = "bootstrapping the group without some initial members, as the operator requested"
    TAKEN_BACK = "re-adding a member that lost its data as a learner"
    DIVERGED = "the replicas have diverged: the leader's log conflicts with operations committed on this replica"
    OTHER_GROUP = "rejecting a leader that belongs to another group with the same member names"
    PEER_DIVERGED = "the replicas have diverged: this leader's log conflicts with operations committed on a peer"


@value
class Alerted:
    """An alert about `peers`. `index` is the first divergent operation, if any."""

    alert: Alert
    peers: tuple[str, ...]
    index: int = 0


Effect = (PersistVote | PersistConfig | PersistOrigin | Alerted | Append | Truncate | AbortRounds | CommitUpTo
          | SafeTime | Send | Replicate | Reply | RoleChanged | Schedule | ReadReady | ReadFailed | NeedsCopy | Done
          | Refused | HealthChanged)
