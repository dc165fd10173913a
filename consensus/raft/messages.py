"""The Raft messages that replicas exchange, as values. Pure.

Messages hold no operation bytes. A Run names a range of operations, whose bytes the log and its cache own. `payload`
(the operations' bytes) and `call` (the RPC that awaits a response) are handles that the core passes through unread.
"""
from collections.abc import Sequence
from dataclasses import field
from enum import IntEnum
from typing import Protocol

from consensus.raft.configuration import Config
from consensus.raft.origin import Founders
from consensus.raft.refusals import UpdateError, VoteDenial
from consensus.raft.value import value
from kudu_storage.common.opid import MINIMUM_OPID, OpId


class Kind(IntEnum):
    """The kinds of operations that the core distinguishes. DATA is everything that belongs to the state machine."""

    DATA = 0
    NO_OP = 1
    CONFIG = 5


@value
class Run:
    """Operations [first, last] of one term. A CONFIG run has one operation and carries its config."""

    term: int
    first: int
    last: int
    kind: Kind = Kind.DATA
    size_bytes: int = 0
    config: Config | None = None

    def __str__(self) -> str:
        range_ = f"{self.term}.{self.first}" + (f"-{self.last}" if self.last != self.first else "")
        return range_ + {Kind.DATA: "", Kind.NO_OP: " no-op", Kind.CONFIG: f" config {self.config}"}[self.kind]


class LogEnd[Place](Protocol):
    """The tail of a log, as a payload sees it. Both methods return the log's token for the append."""

    def append_payloads(self, run: Run, payloads: list[bytes], timestamp: int) -> Place:
        """Append one state machine operation for each payload, all with this timestamp."""

    def append_entries(self, first: int, entries: bytes) -> Place:
        """Append an encoded LogEntryBatchPB, replacing the log's operations from `first` on."""


class Payload(Protocol):
    """The bytes of operations for the log."""

    def write_to[Place](self, log: LogEnd[Place], runs: Sequence[Run]) -> Place:
        """Append the operations of `runs` in one call. Any others in this payload are already in the log."""


class RequestPayload(Payload, Protocol):
    """The bytes of operations that travel to a peer: at least those of the request's runs."""

    @property
    def last_timestamp(self) -> int:
        """The operations' highest timestamp if their sender sends no lower bound, otherwise 0."""

    def as_request(self, runs: Sequence[Run]) -> tuple[bytes, ...]:
        """Encode the operations of `runs` as the field `ops` of an UpdateConsensus request, in pieces."""


@value
class VoteRequest:
    """RequestConsensusVote. A pre-election (pre-vote) asks what the vote would be and changes nothing at the voter.

    `time_floor` is the candidate's clock reading, and `safe_time` is as in an update. `founders` are the initial
    members, as far as the candidate knows them. With an incarnation id in `incarnation`, this is a new replica's
    bootstrap probe (group_bootstrap.py). `group_id` tells groups with the same member names apart.
    """

    candidate_id: str
    term: int
    last_received: OpId
    is_pre_election: bool = False
    ignore_live_leader: bool = False
    call: object = field(default=None, compare=False, repr=False)
    time_floor: int = 0
    safe_time: int = 0
    incarnation: int = 0
    founders: Founders = ()
    group_id: int = 0


@value
class VoteResponse:
    """The response to RequestConsensusVote. `term` and `is_pre_election` are copied from the request.

    `responder_term` is 0 if the vote is withheld: a candidate that lost contact with a live leader must not learn a
    term from replicas that still hear it. `incarnation` is the incarnation id of a new replica, which cannot vote.
    `founders` is set in the response to a bootstrap probe.
    """

    voter_id: str
    term: int
    is_pre_election: bool
    granted: bool
    responder_term: int = 0
    denial: VoteDenial | None = None
    time_floor: int = 0
    safe_time: int = 0
    incarnation: int = 0
    founders: Founders = ()


@value
class UpdateRequest:
    """UpdateConsensus. `seq` numbers a leader's requests across all peers. It stays with the RPC and is not sent.

    `admits` is the incarnation id of an emptied replica that this leader has readmitted, otherwise 0. `rests` means
    that coalesced heartbeats cover the group until the next request (idle_groups.py). `group_id` tells groups with the
    same member names apart.
    """

    leader_id: str
    term: int
    preceding: OpId
    committed_index: int
    runs: tuple[Run, ...] = ()
    all_replicated_index: int = 0
    safe_time: int = 0
    time_floor: int = 0
    last_index: int = 0
    seq: int = 0
    payload: RequestPayload | None = field(default=None, compare=False, repr=False)
    call: object = field(default=None, compare=False, repr=False)
    admits: int = 0
    rests: bool = False
    group_id: int = 0


@value
class UpdateResponse:
    """The response to UpdateConsensus, sent only once all operations of the request are durable (R13).

    `last_received_current_leader` is the last durable operation that is known to match the leader's log.
    `last_received` is the last operation in the peer's log, which may be another leader's. `incarnation` is the peer's
    incarnation id, sent with EMPTIED. `quiescing` means that the peer's server does not want to lead.
    """

    peer_id: str
    term: int
    last_received: OpId = MINIMUM_OPID
    last_received_current_leader: OpId = MINIMUM_OPID
    last_committed_index: int = 0
    error: UpdateError | None = None
    seq: int = 0
    time_floor: int = 0
    incarnation: int = 0
    quiescing: bool = False


@value
class RunElection:
    """RunLeaderElection: start an election now, even if a leader is alive. Sent by an operator or a leader."""

    sender_id: str = ""


@value
class SafeTimeRequest:
    """A reader at this follower is waiting for `timestamp` to be safe. The leader's updates serve as the response."""

    sender_id: str
    timestamp: int


# The messages that are not responses.
Outgoing = UpdateRequest | VoteRequest | RunElection | SafeTimeRequest
Message = Outgoing | VoteResponse | UpdateResponse
