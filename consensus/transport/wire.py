"""Converts the core's messages to and from the bytes of Kudu's ConsensusService. Pure.

Operations pass as native slices (consensus_ops.pyx), so nothing here runs per operation. The other fields
of an update and its response are also handled natively in the common case (consensus_fields). Protobuf handles the
rest.

Kudu's messages have no fields for these values:
- The timestamp lower bound `time_floor` (docs/internals/raft.md, safe time) is sent in TIME_FLOOR_FIELD of requests and
  responses, which Kudu skips. A Kudu replica sends none, which reads as 0 and promises nothing. Incarnation ids and
  initial members are sent in the same way (extras.py).
- `seq`, and a vote response's `term` and `is_pre_election`, are not sent. The caller keeps them with the RPC.
Whatever the input, parsers raise only BadFrame.
"""
import struct
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from consensus.raft.inputs import SendFailed, SendFailure
from consensus.raft.messages import Kind, Run, UpdateRequest, UpdateResponse, VoteRequest, VoteResponse
from consensus.raft.refusals import UpdateError
from consensus.transport._native import (
    fixed64_field,
    make_update_head,
    make_update_response,
    split_request,
    update_head,
    update_response,
)
from consensus.transport.codes import (
    CONSENSUS_ERRORS,
    WITHHELD,
    AppStatus,
    TabletError,
    denial_from,
    send_failure_from,
    set_consensus_error,
    set_error,
    update_error_from,
)
from consensus.transport.configs import record_config
from consensus.transport.extras import (
    ADMITS_FIELD,
    DIVERGED_FIELD,
    GROUP_ID_FIELD,
    INCARNATION_FIELD,
    PEER_TIMESTAMP_MAX,
    RESTS_FIELD,
    Extras,
    decode_extras,
    encode_extras,
    encode_field,
)
from consensus.transport.names import Names
from consensus.transport.payloads import Operations
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame
from kudu_storage.rpc.core.framing import Buffer

TIME_FLOOR_FIELD: Final = 2001
TABLET_ID_BYTES_MAX: Final = 256
_time_floor: Final = struct.Struct("<HQ")
_TIME_FLOOR_TAG: Final = 0x7D89     # TIME_FLOOR_FIELD, wire type fixed64, as a varint of two bytes


_update_request_pb = pb.ConsensusRequestPB
_update_response_pb = pb.ConsensusResponsePB
_vote_request_pb = pb.VoteRequestPB
_vote_response_pb = pb.VoteResponsePB
_run_election_pb = pb.RunLeaderElectionRequestPB
# Larger terms and indexes are rejected: no counter reaches them, and their successors must still fit into a message.
_NUMBER_MAX: Final = 2**62
_KINDS: Final = {int(kind): kind for kind in Kind}
_NO_NAMES: Final = Names()
_new: Final[Any] = tuple.__new__    # of a NamedTuple: half the price of calling it
# A request's fields but for its operations, in the order of update_head().
_Head = tuple[str, bytes, bytes, int, "tuple[int, int] | None", int, int, int, int, int]


class Addressed(NamedTuple):
    """A request and its destination. `dest_uuid` is empty if the caller omitted it, as older Kudu versions do."""

    tablet_id: str
    dest_uuid: bytes
    message: UpdateRequest | VoteRequest


def _floor_field(time_floor: int) -> bytes:
    return _time_floor.pack(_TIME_FLOOR_TAG, time_floor) if time_floor else b""


def parse(message_type: Any, data: Buffer) -> Any:
    """Parse a protobuf message. Raises BadFrame, also for a missing required field."""
    try:
        message = message_type.FromString(data)
    except DecodeError as error:
        raise BadFrame(f"invalid parameter for call: {error}") from None
    if not message.IsInitialized():
        raise BadFrame(f"invalid parameter for call: missing fields: {', '.join(message.FindInitializationErrors())}")
    return message


def caller_of(wire: bytes, names: Names) -> str:
    """Return the sender's name. Raises BadFrame if `wire` is not a valid UUID."""
    name = names.name(wire)
    if name is None:
        raise BadFrame(f"the RPC's sender {bytes(wire[:40])!r} is not a valid replica UUID")
    return name


def _tablet_id(message: Any) -> str:
    if not isinstance(message.tablet_id, str):
        raise BadFrame("the tablet id is not valid UTF-8")
    return message.tablet_id


def _time_floor_of(data: Buffer) -> int:
    time_floor = fixed64_field(data, TIME_FLOOR_FIELD)
    if time_floor > PEER_TIMESTAMP_MAX:
        raise BadFrame(f"timestamp {time_floor} is out of range")
    return time_floor


# -- updates -----------------------------------------------------------------------------------------------------------
class UpdateEncoder:
    """Update requests of one replica to one peer: the constant part is encoded once.

    `head` is that part. It includes the group id of the latest request, so that the fast path sends it too.
    """

    __slots__ = ("_group_id", "_names", "head")

    def __init__(self, tablet_id: str, me: str, to: str, names: Names) -> None:
        self._names: bytes = _update_request_pb(tablet_id=tablet_id, caller_uuid=names.wire(me),
                                                dest_uuid=names.wire(to)).SerializePartialToString()
        self.head, self._group_id = self._names, 0

    def encode(self, request: UpdateRequest) -> bytes:
        """Encode all fields except the operations, which the caller appends."""
        if request.group_id != self._group_id:
            self.head, self._group_id = self._names + encode_field("group_id", request.group_id), request.group_id
        head = make_update_head(self.head, request.term, request.preceding, request.committed_index,
                                request.all_replicated_index, request.safe_time, request.last_index,
                                request.time_floor)
        if request.rests:
            head += encode_field("rests", 1)
        return head + encode_field("admits", request.admits) if request.admits else head


def decode_update(data: Buffer, names: Names, call: object = None, parts: Any = None) -> Addressed:
    """Decode a ConsensusRequestPB, whose operations become the payload (Operations). Raises BadFrame.

    `parts` is the result of split_request(), if the caller has it already.
    """
    rest, body, run_tuples, timestamp = parts or split_request(data)
    usual = update_head(rest)
    head: _Head = usual or _parsed_head(rest)
    admits = 0 if usual else fixed64_field(rest, ADMITS_FIELD)
    (tablet_id, dest_uuid, caller_uuid, term, preceding, committed_index, all_replicated_index, safe_time, last_index,
     time_floor) = head
    runs = _runs(run_tuples, names) if run_tuples else ()
    if preceding is None:
        if runs:
            raise BadFrame("the update has operations but no preceding_id")
        preceding = MINIMUM_OPID
    if max(term, preceding[1]) > _NUMBER_MAX or max(safe_time, timestamp, time_floor) > PEER_TIMESTAMP_MAX:
        raise BadFrame(f"the update has an invalid term, OpId or timestamp: term {term}, preceding operation "
                       f"{preceding}, timestamps {safe_time}, {timestamp} and {time_floor}")
    payload = _new(Operations, (body, timestamp, runs[0].first, runs[-1].last)) if runs else None
    request = UpdateRequest(
        caller_of(caller_uuid, names), term, _new(OpId, preceding), committed_index, runs, all_replicated_index,
        safe_time, time_floor, last_index, 0, payload, call, admits, not usual and fixed64_field(rest, RESTS_FIELD) > 0,
        fixed64_field(rest, GROUP_ID_FIELD))
    addressed: Addressed = _new(Addressed, (tablet_id, dest_uuid, request))
    return addressed


def _parsed_head(data: bytes) -> _Head:
    """Like update_head(), for any encoding that protobuf accepts. Raises BadFrame."""
    message = parse(_update_request_pb, data)
    preceding = message.preceding_id
    return (_tablet_id(message), message.dest_uuid, message.caller_uuid, message.caller_term,
            (preceding.term, preceding.index) if message.HasField("preceding_id") else None, message.committed_index,
            message.all_replicated_index, message.safe_timestamp, message.last_idx_appended_to_leader,
            fixed64_field(data, TIME_FLOOR_FIELD))


def _runs(run_tuples: Iterable[tuple[int, int, int, int, int, bytes | None]], names: Names) -> tuple[Run, ...]:
    return tuple([Run(term, first, last, _KINDS[kind], size,
                      None if record is None else record_config(record, first, names))
                  for term, first, last, kind, size, record in run_tuples])


def encode_update_response(response: UpdateResponse, names: Names) -> bytes:
    error = response.error
    if error is UpdateError.EMPTIED:
        message = _update_response_pb(responder_uuid=names.wire(response.peer_id))
        set_error(message.error, TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE,
                  "Tablet not RUNNING: the replica has no data, and no leader has re-added it yet")
        reply: bytes = message.SerializeToString()
        return reply + encode_field("birth", response.incarnation)
    if error is None:
        return make_update_response(names.wire(response.peer_id), response.term, response.last_received,
                                    response.last_received_current_leader, response.last_committed_index,
                                    response.time_floor, response.quiescing)
    message = _update_response_pb(responder_uuid=names.wire(response.peer_id), responder_term=response.term)
    if error in CONSENSUS_ERRORS:
        if response.quiescing:
            message.server_quiescing = True
        status = message.status
        status.last_received.term, status.last_received.index = response.last_received
        ours = status.last_received_current_leader
        ours.term, ours.index = response.last_received_current_leader
        status.last_committed_idx = response.last_committed_index
        set_consensus_error(status.error, error.value, AppStatus.ILLEGAL_STATE, error.name)
    elif error is UpdateError.TOMBSTONED:
        set_error(message.error, TabletError.TABLET_NOT_FOUND, AppStatus.ILLEGAL_STATE,
                  "Tablet not RUNNING: it is tombstoned")
    else:
        set_error(message.error, TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                  "the update is invalid: no correct leader could have sent it")
    data: bytes = message.SerializeToString()
    if error is UpdateError.DIVERGED:
        data += encode_field("diverged", 1)
    return data + _floor_field(response.time_floor)


def decode_update_response(data: Buffer, peer: str, seq: int) -> UpdateResponse | SendFailed:
    """Decode the response of `peer` to the request numbered `seq`. Raises BadFrame.

    A rejection that says nothing about the log becomes a SendFailed. If it carries a term, which Kudu does not send
    with such errors, it becomes an UpdateResponse, since it may show the leader that its term is over.
    """
    if (usual := update_response(data)) is not None:
        term, received, of_leader, committed_index, time_floor, quiescing = usual
        if term <= _NUMBER_MAX and time_floor <= PEER_TIMESTAMP_MAX:
            return UpdateResponse(peer, term, _new(OpId, received), _new(OpId, of_leader), committed_index, None, seq,
                                  time_floor, 0, quiescing)
    message = parse(_update_response_pb, data)
    status = message.status
    if message.responder_term > _NUMBER_MAX:
        raise BadFrame(f"the update response has the invalid term {message.responder_term}")
    if message.HasField("error"):
        incarnation = fixed64_field(data, INCARNATION_FIELD)
        if incarnation:
            return UpdateResponse(peer, 0, error=UpdateError.EMPTIED, seq=seq, incarnation=incarnation)
        failure = send_failure_from(message.error.code)
        if failure is SendFailure.REFUSED and message.HasField("responder_term"):
            refusal = UpdateError.DIVERGED if fixed64_field(data, DIVERGED_FIELD) else UpdateError.MALFORMED
            return UpdateResponse(peer, message.responder_term, error=refusal, seq=seq)
        return SendFailed(peer, seq, failure)
    if not message.HasField("responder_term") or not message.HasField("status"):
        raise BadFrame("the update response has no error, but lacks its term or status")
    error = update_error_from(status.error.code) if status.HasField("error") else None
    last, ours = status.last_received, status.last_received_current_leader
    return UpdateResponse(peer, message.responder_term, OpId(last.term, last.index), OpId(ours.term, ours.index),
                          status.last_committed_idx, error, seq, _time_floor_of(data), 0, message.server_quiescing)


# -- votes -------------------------------------------------------------------------------------------------------------
def encode_vote_request(request: VoteRequest, tablet_id: str, to: str, names: Names) -> bytes:
    message = _vote_request_pb(tablet_id=tablet_id, candidate_uuid=names.wire(request.candidate_id),
                               candidate_term=request.term, dest_uuid=names.wire(to))
    last = message.candidate_status.last_received
    last.term, last.index = request.last_received
    if request.is_pre_election:
        message.is_pre_election = True
    message.ignore_live_leader = request.ignore_live_leader
    data: bytes = message.SerializeToString()
    extras = Extras(request.time_floor, request.safe_time, request.incarnation, request.founders)
    return data + encode_extras(extras, names) + encode_field("group_id", request.group_id)


def decode_vote_request(data: Buffer, names: Names, call: object = None) -> Addressed:
    """Decode a VoteRequestPB. Raises BadFrame."""
    message = parse(_vote_request_pb, data)
    last = message.candidate_status.last_received
    if not 1 <= message.candidate_term <= _NUMBER_MAX or last.term < 0 or last.index < 0:
        raise BadFrame(f"invalid vote request: no candidate can have term {message.candidate_term} and last operation "
                       f"{last.term}.{last.index}")
    request = VoteRequest(caller_of(message.candidate_uuid, names), message.candidate_term,
                          OpId(last.term, last.index), message.is_pre_election, message.ignore_live_leader, call,
                          *decode_extras(data, names), fixed64_field(data, GROUP_ID_FIELD))
    return Addressed(_tablet_id(message), message.dest_uuid, request)


def encode_vote_response(response: VoteResponse, names: Names) -> bytes:
    message = _vote_response_pb(responder_uuid=names.wire(response.voter_id), vote_granted=response.granted)
    if response.denial not in WITHHELD:     # those say no term (VoteResponse)
        message.responder_term = response.responder_term
    if response.denial is not None:
        set_consensus_error(message.consensus_error, response.denial.value, AppStatus.INVALID_ARGUMENT,
                            response.denial.name)
    data: bytes = message.SerializeToString()
    return data + encode_extras(Extras(response.time_floor, response.safe_time, response.incarnation,
                                       response.founders),
                                names)


def decode_vote_response(data: Buffer, voter: str, asked: VoteRequest, names: Names = _NO_NAMES) -> VoteResponse | None:
    """Decode the response of `voter` to `asked`, or return None if it could not consider it. Raises BadFrame.

    A Kudu voter that withholds its vote still sends its term, which is ignored (see VoteResponse).
    """
    message = parse(_vote_response_pb, data)
    if message.HasField("error"):
        return None
    if message.responder_term > _NUMBER_MAX:
        raise BadFrame(f"the vote response has the invalid term {message.responder_term}")
    denial = denial_from(message.consensus_error.code) if message.HasField("consensus_error") else None
    granted = message.vote_granted and not message.HasField("consensus_error")
    return VoteResponse(voter, asked.term, asked.is_pre_election, granted,
                        0 if denial in WITHHELD else max(message.responder_term, 0), denial,
                        *decode_extras(data, names))


# -- commands ----------------------------------------------------------------------------------------------------------
def encode_run_election(tablet_id: str, to: str, names: Names) -> bytes:
    data: bytes = _run_election_pb(tablet_id=tablet_id.encode(), dest_uuid=names.wire(to)).SerializeToString()
    return data
