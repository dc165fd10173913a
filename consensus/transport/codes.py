"""Maps rejections to Kudu's error codes: TabletServerErrorPB, ConsensusErrorPB and AppStatusPB. Pure.

Each direction is one function. As in Kudu, a tombstoned replica responds with TABLET_NOT_FOUND.
"""
from enum import Enum, IntEnum
from typing import Final

from consensus.raft.inputs import SendFailure
from consensus.raft.refusals import Refusal, UpdateError, VoteDenial
from kudu_storage.common.protos import pb


class AppStatus(IntEnum):
    """AppStatusPB.ErrorCode."""

    NOT_FOUND = 1
    CORRUPTION = 2
    NOT_SUPPORTED = 3
    INVALID_ARGUMENT = 4
    IO_ERROR = 5
    ALREADY_PRESENT = 6
    RUNTIME_ERROR = 7
    ILLEGAL_STATE = 9
    NOT_AUTHORIZED = 10
    ABORTED = 11
    SERVICE_UNAVAILABLE = 13
    TIMED_OUT = 14
    CONFIGURATION_ERROR = 16
    UNINITIALIZED = 15


class TabletError(IntEnum):
    """TabletServerErrorPB.Code."""

    UNKNOWN_ERROR = 1
    INVALID_SCHEMA = 2
    MISMATCHED_SCHEMA = 5
    TABLET_NOT_FOUND = 6
    SCANNER_EXPIRED = 7
    INVALID_SCAN_SPEC = 8
    INVALID_CONFIG = 9
    TABLET_ALREADY_EXISTS = 10
    TABLET_HAS_A_NEWER_SCHEMA = 11
    TABLET_NOT_RUNNING = 12
    INVALID_SNAPSHOT = 13
    INVALID_SCAN_CALL_SEQ_ID = 14
    NOT_THE_LEADER = 15
    WRONG_SERVER_UUID = 16
    CAS_FAILED = 17
    ALREADY_INPROGRESS = 18
    THROTTLED = 19
    TABLET_FAILED = 20
    NOT_AUTHORIZED = 21


class TabletRefusal(Exception):
    """A tablet server's rejection of a request. The service puts it into the `error` field of the response."""

    def __init__(self, code: TabletError, status: AppStatus, text: str) -> None:
        super().__init__(text)
        self.code, self.status, self.text = code, status, text

    def fill(self, error: pb.TabletServerErrorPB) -> None:
        """Fill a TabletServerErrorPB."""
        set_error(error, self.code, self.status, self.text)


def set_error(error: pb.TabletServerErrorPB, code: TabletError, status: AppStatus, text: str) -> None:
    """Fill a TabletServerErrorPB."""
    error.code = int(code)
    error.status.code = int(status)
    error.status.message = text


def set_consensus_error(error: pb.ConsensusErrorPB, code: int, status: AppStatus, text: str) -> None:
    """Fill a ConsensusErrorPB."""
    error.code = code
    error.status.code = int(status)
    error.status.message = text


# -- requests of operators and masters ---------------------------------------------------------------------------------
_REFUSALS: Final[dict[Refusal, tuple[TabletError, AppStatus]]] = {
    Refusal.NOT_LEADER: (TabletError.NOT_THE_LEADER, AppStatus.ILLEGAL_STATE),
    Refusal.TRANSFERRING: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.BEHIND_CLOCK: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.NOT_READY: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.CHANGE_PENDING: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.CAS_FAILED: (TabletError.CAS_FAILED, AppStatus.ILLEGAL_STATE),
    Refusal.BAD_CONFIG: (TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT),
    Refusal.TOO_MANY_VOTERS_CHANGED: (TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT),
    Refusal.UNKNOWN_PEER: (TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT),
    Refusal.PEER_IS_LEADER: (TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT),
    Refusal.NOT_A_VOTER: (TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT),
    Refusal.LEARNER_IS_EMPTY: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.NOT_FIRST_START: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.LOG_IS_LOST: (TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE),
    Refusal.TOMBSTONED: (TabletError.TABLET_NOT_FOUND, AppStatus.ILLEGAL_STATE),
}


def refusal_code(refusal: Refusal) -> tuple[TabletError, AppStatus]:
    return _REFUSALS[refusal]


# -- tablet copies -----------------------------------------------------------------------------------------------------
class CopyDenial(Enum):
    """Why a tablet is not copied to this server."""

    UNDER_WAY = "a tablet copy of this tablet is already in progress"
    TOO_MANY = "this server is already running its maximum number of tablet copies"
    PRESENT = "this server already has a replica of the tablet"
    NEWER_TERM = "the replica on this server has seen a later term than the tablet copy request"


_COPY_DENIALS: Final[dict[CopyDenial, tuple[TabletError, AppStatus]]] = {
    CopyDenial.UNDER_WAY: (TabletError.ALREADY_INPROGRESS, AppStatus.ILLEGAL_STATE),
    CopyDenial.TOO_MANY: (TabletError.THROTTLED, AppStatus.SERVICE_UNAVAILABLE),
    CopyDenial.PRESENT: (TabletError.TABLET_ALREADY_EXISTS, AppStatus.ALREADY_PRESENT),
    CopyDenial.NEWER_TERM: (TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT),
}


def copy_denial_code(denial: CopyDenial) -> tuple[TabletError, AppStatus]:
    return _COPY_DENIALS[denial]


# -- updates -----------------------------------------------------------------------------------------------------------
CONSENSUS_ERRORS: Final = frozenset({UpdateError.INVALID_TERM, UpdateError.PRECEDING_ENTRY_DIDNT_MATCH,
                                     UpdateError.CANNOT_PREPARE})
_UPDATE_ERRORS: Final = {error.value: error for error in CONSENSUS_ERRORS}
_SEND_FAILURES: Final[dict[int, SendFailure]] = {
    TabletError.TABLET_NOT_FOUND: SendFailure.NO_SUCH_TABLET,
    TabletError.TABLET_FAILED: SendFailure.TABLET_FAILED,
    TabletError.WRONG_SERVER_UUID: SendFailure.TABLET_FAILED,
}


def update_error_from(code: int) -> UpdateError:
    """Map the ConsensusErrorPB code of an update's response. A code that no follower should send is MALFORMED."""
    return _UPDATE_ERRORS.get(code, UpdateError.MALFORMED)


def send_failure_from(code: int) -> SendFailure:
    """Map the TabletServerErrorPB code of an update's response to a failure for the leader."""
    return _SEND_FAILURES.get(code, SendFailure.REFUSED)


# -- votes -------------------------------------------------------------------------------------------------------------
_DENIALS: Final = {denial.value: denial for denial in VoteDenial}
WITHHELD: Final = frozenset({VoteDenial.LEADER_IS_ALIVE, VoteDenial.BUSY})


def denial_from(code: int) -> VoteDenial | None:
    """Map the code of a denied vote. Returns None for an unknown code, and the vote is still denied."""
    return _DENIALS.get(code)
