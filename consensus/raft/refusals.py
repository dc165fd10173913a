"""The reasons for which the core rejects a request. That changes nothing but, where stated, the term. Pure."""
from enum import Enum
from typing import Final, Self

TEMPORARY: Final = True
PERMANENT: Final = False


class Refusal(Enum):
    """Why a local request was rejected: a proposal, read, config change or leadership transfer.

    The value is a sentence. `is_temporary` says whether the same request can succeed later without an operator.
    """

    is_temporary: bool

    def __new__(cls, is_temporary: bool, text: str) -> Self:
        refusal = object.__new__(cls)
        refusal._value_, refusal.is_temporary = text, is_temporary
        return refusal

    NOT_LEADER = TEMPORARY, "not leader"
    TRANSFERRING = TEMPORARY, "a leadership transfer is in progress"
    BEHIND_CLOCK = TEMPORARY, "the timestamp is not later than every timestamp and safe time issued before"
    NOT_READY = TEMPORARY, "the leader has not yet committed an operation in its own term"
    CHANGE_PENDING = TEMPORARY, "another Raft config change is still pending"
    LEARNER_IS_EMPTY = TEMPORARY, ("a learner cannot be promoted until it has responded to this leader and holds part "
                                   "of the log")
    CAS_FAILED = PERMANENT, "the opid_index of the committed Raft config differs from the one in the request"
    BAD_CONFIG = PERMANENT, "the change would result in an invalid Raft config"
    TOO_MANY_VOTERS_CHANGED = PERMANENT, "more than one voter would be added, removed, promoted or demoted"
    UNKNOWN_PEER = PERMANENT, "the peer is not a member of the Raft config"
    PEER_IS_LEADER = PERMANENT, "the leader cannot be removed or demoted: transfer leadership first"
    NOT_A_VOTER = PERMANENT, "only a voter can become leader"
    TOMBSTONED = PERMANENT, "the replica is tombstoned and can only vote"
    NOT_FIRST_START = PERMANENT, "the group has already been bootstrapped: some members have data"
    LOG_IS_LOST = PERMANENT, ("this replica's state or Raft config is ahead of what is left of its log: use another "
                              "replica")


class VoteDenial(Enum):
    """Why a vote was denied. ConsensusErrorPB.Code has a number for each."""

    INVALID_TERM = 2
    LAST_OPID_TOO_OLD = 3
    ALREADY_VOTED = 4
    LEADER_IS_ALIVE = 7
    BUSY = 8


class UpdateError(Enum):
    """The error in a follower's response.

    The first three are ConsensusErrorPB codes, and TOMBSTONED is TabletServerErrorPB's TABLET_NOT_RUNNING. MALFORMED
    indicates a bug or an attack. EMPTIED means that the follower lost its data (origin.py). DIVERGED means that it has
    committed other operations than the leader.
    """

    INVALID_TERM = 2
    PRECEDING_ENTRY_DIDNT_MATCH = 6
    CANNOT_PREPARE = 9
    TOMBSTONED = 17
    MALFORMED = 100
    EMPTIED = 101
    DIVERGED = 102
