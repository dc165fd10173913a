"""Updates and their responses read and written natively: always what protobuf makes of the same bytes, or nothing."""
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.transport._native import make_update_head, make_update_response, update_head, update_response
from kudu_storage.common.protos import message_class

request_pb: Any = message_class("kudu.consensus.ConsensusRequestPB")
response_pb: Any = message_class("kudu.consensus.ConsensusResponsePB")
GROUP_ID_TAG = b"\xc9\x7d"
FLOOR_TAG = b"\x89\x7d"             # field 2001, fixed64
NAMES = request_pb(tablet_id="tablet", caller_uuid=b"a" * 32, dest_uuid=b"b" * 32).SerializePartialToString()
NUMBERS = st.integers(-2**63, 2**63 - 1)
TIMES = st.integers(0, 2**64 - 1)
IDS = st.tuples(NUMBERS, NUMBERS)


def floor_of(message: Any) -> int:
    """The time floor, which protobuf keeps as an unknown field and gives back as it came."""
    unknown = type(message)()
    unknown.CopyFrom(message)
    for field, _ in message.ListFields():
        unknown.ClearField(field.name)
    data: bytes = unknown.SerializePartialToString()
    if data[:2] == GROUP_ID_TAG:        # update_head() skips it
        data = data[10:]
    assert data == b"" or (data[:2] == FLOOR_TAG and len(data) == 10)
    return int.from_bytes(data[2:], "little")


def head_by_protobuf(data: bytes) -> tuple[Any, ...]:
    m = request_pb.FromString(data)
    assert m.IsInitialized()
    return (m.tablet_id, m.dest_uuid, m.caller_uuid, m.caller_term, (m.preceding_id.term, m.preceding_id.index),
            m.committed_index, m.all_replicated_index, m.safe_timestamp, m.last_idx_appended_to_leader, floor_of(m))


def response_by_protobuf(data: bytes) -> tuple[Any, ...]:
    m = response_pb.FromString(data)
    assert m.IsInitialized()
    last, ours = m.status.last_received, m.status.last_received_current_leader
    return (m.responder_term, (last.term, last.index), (ours.term, ours.index), m.status.last_committed_idx,
            floor_of(m), m.server_quiescing)


@given(NUMBERS, IDS, NUMBERS, NUMBERS, TIMES, NUMBERS, TIMES)
def test_a_request_is_what_protobuf_would_have_written(term: int, preceding: tuple[int, int], committed: int,
                                                       replicated: int, safe: int, last: int, floor: int) -> None:
    data = make_update_head(NAMES, term, preceding, committed, replicated, safe, last, floor)
    fields = ("tablet", b"b" * 32, b"a" * 32, term, preceding, committed, replicated, safe, last, floor)
    assert update_head(data) == head_by_protobuf(data) == fields
    assert request_pb.FromString(data).HasField("safe_timestamp") == (safe != 0)


@given(st.binary(max_size=200), NUMBERS, IDS, IDS, NUMBERS, TIMES)
def test_a_response_is_encoded_as_protobuf_would_encode_it(uuid: bytes, term: int, last: tuple[int, int],
                                                           ours: tuple[int, int], committed: int, floor: int) -> None:
    data = make_update_response(uuid, term, last, ours, committed, floor)
    assert update_response(data) == response_by_protobuf(data) == (term, last, ours, committed, floor, False)
    assert response_pb.FromString(data).responder_uuid == uuid


def corrupted(data: bytes) -> Iterator[bytes]:
    """Cut at every byte, each bit flipped, each stretch of a few bytes twice, each byte as a longer varint."""
    for at in range(len(data)):
        for more in range(1, 11):
            yield data[:at] + bytes([data[at] | 0x80]) + b"\x80" * (more - 1) + b"\x00" + data[at + 1:]
            yield data[:at] + bytes([data[at] | 0x80]) + b"\x80" * (more - 1) + b"\x02" + data[at + 1:]
        yield data[:at]
        yield data[at:]
        for size in range(1, 40):
            yield data[:at + size] + data[at:]
        for bit in range(8):
            yield data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1:]


def test_a_corrupt_request_is_accepted_only_if_protobuf_accepts_it() -> None:
    data = make_update_head(NAMES, 3, (2, 300), 299, 298, 1 << 60, 301, 1 << 61)
    taken = [(found, bad) for bad in corrupted(data) if (found := update_head(bad)) is not None]
    assert len(taken) > 100
    for found, bad in taken:
        assert found == head_by_protobuf(bad)


def test_a_corrupt_response_is_accepted_only_if_protobuf_accepts_it() -> None:
    data = make_update_response(b"b" * 32, 3, (3, 300), (3, 299), 298, 1 << 61, True)
    taken = [(found, bad) for bad in corrupted(data) if (found := update_response(bad)) is not None]
    assert len(taken) > 100
    for found, bad in taken:
        assert found == response_by_protobuf(bad)


def test_unusual_messages_are_left_to_protobuf() -> None:
    data = make_update_head(NAMES, 3, (2, 300), 299, 298, 1 << 60, 301, 1 << 61)
    assert update_head(NAMES) is None
    assert update_head(data + request_pb(caller_term=4).SerializePartialToString()) is None     # a field twice
    assert update_head(data + b"\x78\x01") is None                                              # of another version
    refused = response_pb(responder_uuid=b"b", responder_term=3)
    refused.status.last_received.term, refused.status.last_received.index = 3, 300
    refused.status.error.code = 2
    refused.status.error.status.code = 1
    assert update_response(refused.SerializeToString()) is None
    assert update_response(b"") is None


def test_only_operation_ids_are_written() -> None:
    for wrong in ((1,), (1, 2, 3), [1, 2], None):
        with pytest.raises(TypeError):
            make_update_response(b"b", 1, wrong, (1, 1), 1, 0)      # type: ignore[arg-type]
    with pytest.raises(OverflowError):
        make_update_response(b"b", 1 << 64, (1, 1), (1, 1), 1, 0)
