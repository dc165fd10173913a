"""The native short cuts of framing: they say what protobuf and the long way say, or nothing."""
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries

from kudu_storage.common.limits import RPC_SIDECARS_MAX
from kudu_storage.common.protos import message_class
from kudu_storage.common.varint import encode_varint
from kudu_storage.errors import BadFrame, InvalidArgument
from kudu_storage.rpc.core._native import encode_responses
from kudu_storage.rpc.core.framing import (
    COPY_BYTES_MAX,
    Frame,
    FrameReader,
    Method,
    encode_request,
    encode_response,
    parse_request,
    parse_response,
)

request_pb: Any = message_class("kudu.rpc.RequestHeader")
response_pb: Any = message_class("kudu.rpc.ResponseHeader")
METHOD = Method("kudu.consensus.ConsensusService", "UpdateConsensus")
MAIN = b"the main part"
REQUEST_ID = {"client_id": "c", "seq_no": 300, "attempt_no": 1, "first_incomplete_seq_no": -1}
EVERYTHING = {"timeout_millis": 300, "required_feature_flags": [1, 900], "sidecar_offsets": [3, 3, 9],
              "request_id": REQUEST_ID}


def header(**fields: Any) -> bytes:
    made = request_pb(**{"call_id": 7, "remote_method": {"service_name": "a.Service", "method_name": "Ask"}, **fields})
    data: bytes = made.SerializePartialToString()
    return data


def frame(head: bytes, main: bytes) -> bytes:
    body = encode_varint(len(head)) + head + encode_varint(len(main)) + main
    return len(body).to_bytes(4, "big") + body


def holding(data: bytes, bytes_max: int = 1 << 20) -> FrameReader:
    """Its memory ends with these bytes, so that a sanitizer sees a read behind them."""
    reader = FrameReader(bytes_max, len(data))
    reader.room()[:] = data
    reader.received(len(data))
    return reader


def request_header(data: bytes) -> tuple[int, str, str, int] | None:
    found = holding(frame(data, MAIN)).next_request()
    return found and found[:4]


def response_header(data: bytes) -> int | None:
    found = holding(frame(data, MAIN)).next_response()
    return found and found[0]


def by_protobuf(whole: Frame) -> tuple[Any, ...]:
    parsed = parse_request(whole)
    return parsed._replace(required_flags=list(parsed.required_flags) or (),
                           request_id=parsed.request_id and parsed.request_id.SerializeToString())


def agrees(data: bytes) -> None:
    """What is taken natively is what protobuf finds; all else stays in the reader."""
    whole, reader = Frame(data, memoryview(MAIN)), holding(frame(data, MAIN))
    if (request := reader.next_request()) is not None:
        assert request == by_protobuf(whole)
    elif (response := reader.next_response()) is not None:
        assert (response[0], False, *response[1]) == parse_response(whole)
    else:
        assert reader.next_frame() == whole
    assert not reader.pending_bytes


def test_headers_of_most_calls_are_taken() -> None:
    assert request_header(header()) == (7, "a.Service", "Ask", 0)
    assert request_header(header(call_id=2**31 - 1, timeout_millis=2**32 - 1)) == (2**31 - 1, "a.Service", "Ask",
                                                                                   2**32 - 1)
    assert response_header(response_pb(call_id=0, is_error=False).SerializeToString()) == 0
    assert response_header(response_pb(call_id=300).SerializeToString()) == 300
    assert request_header(header(**EVERYTHING)) == (7, "a.Service", "Ask", 300)
    assert response_header(response_pb(call_id=1, sidecar_offsets=[0] * RPC_SIDECARS_MAX).SerializeToString()) == 1


@pytest.mark.parametrize("data", [
    b"", header(call_id=-1), header(call_id=-33), header(sidecar_offsets=[2, 1]), header(sidecar_offsets=[14]),
    header(request_id={"client_id": "c", "seq_no": 1, "attempt_no": 1}),
    header(remote_method={"service_name": "s"}), header(remote_method={"service_name": "", "method_name": "m"}),
    header() + header(), header() + b"\xa0\x06\x01", header().replace(b"Ask", b"\xff\xff\xff"), b"\x18\x01",
    header()[2:], header()[:-1], b"\x18" + b"\xff" * 9 + b"\x01" + header()[2:]], ids=range(15))
def test_other_request_headers_are_left_to_protobuf(data: bytes) -> None:
    assert request_header(data) is None


@pytest.mark.parametrize("data", [
    b"", b"\x08", response_pb(call_id=-1).SerializeToString(),
    response_pb(call_id=1, is_error=True).SerializeToString(),
    response_pb(call_id=1, sidecar_offsets=[0] * (RPC_SIDECARS_MAX + 1)).SerializeToString(), b"\x10\x00",
    b"\x08\x01\x08\x02", b"\x08\x01\x28\x01"], ids=range(8))
def test_other_response_headers_are_left_to_protobuf(data: bytes) -> None:
    assert response_header(data) is None


def broken() -> Iterator[bytes]:
    for whole in (header(timeout_millis=10_000), response_pb(call_id=77, is_error=False).SerializeToString(),
                  header(**EVERYTHING), response_pb(call_id=77, sidecar_offsets=[0, 5]).SerializeToString()):
        for at in range(len(whole)):
            yield whole[:at]
            for bit in range(8):
                yield whole[:at] + bytes((whole[at] ^ 1 << bit,)) + whole[at + 1:]
            for more in range(1, 11):       # as a longer varint
                yield whole[:at] + bytes((whole[at] | 0x80,)) + b"\x80" * (more - 1) + b"\x00" + whole[at + 1:]


def test_the_fast_path_parses_corrupt_headers_only_as_protobuf_does() -> None:
    for data in broken():
        try:
            agrees(data)
        except Exception as error:      # DecodeError: protobuf refuses what was taken
            raise AssertionError(data) from error


@given(st.binary(max_size=60))
@settings(max_examples=tries(400), deadline=None)
def test_the_fast_path_parses_arbitrary_bytes_only_as_protobuf_does(data: bytes) -> None:
    agrees(data)


def test_names_of_methods_are_not_remembered_without_end() -> None:
    for number in range(1000):
        name = f"Method{number}"
        assert request_header(header(remote_method={"service_name": "s", "method_name": name})) == (7, "s", name, 0)


@given(st.integers(-40, 2**31 - 1), st.integers(0, 2**32 - 1), st.integers(0, 2 * COPY_BYTES_MAX),
       st.sampled_from([bytes, bytearray, memoryview]))
@settings(max_examples=tries(200), deadline=None)
def test_frames_are_put_together_as_the_format_says(call_id: int, timeout_ms: int, size: int, kind: Any) -> None:
    message = (MAIN * size)[:size]
    assert b"".join(encode_request(call_id, Method("a.Service", "Ask"), kind(message), timeout_ms=timeout_ms)) == frame(
        header(call_id=call_id, timeout_millis=timeout_ms or None), message)
    assert b"".join(encode_response(call_id, kind(message))) == frame(
        response_pb(call_id=call_id, is_error=False).SerializeToString(), message)


@given(st.binary(max_size=1100), st.binary(max_size=300), st.binary(max_size=20), st.binary(max_size=20))
@settings(max_examples=tries(200), deadline=None)
def test_whole_frames_are_found_between_others(head: bytes, main: bytes, before: bytes, after: bytes) -> None:
    data = before + frame(head, main) + after
    end = len(data) - len(after)

    def found(size: int, bytes_max: int = 1 << 20) -> Frame | None:
        reader = holding(data[:size], bytes_max)
        assert reader.take(len(before)) == before
        return reader.next_frame()

    assert found(len(data)) == (head, main)
    assert not any(found(size) for size in range(len(before), end, 7))
    with pytest.raises(BadFrame):
        found(len(data), end - len(before) - 1)


@pytest.mark.parametrize("data", [
    b"\x00\x00\x00\x00", b"\x00\x00\x00\x02\x05\x00", b"\x00\x00\x00\x03\x00\x02x",
    b"\x00\x00\x00\x08\x81\x80\x80\x80\x80\x00x\x00",       # a length in six bytes
    b"\x00\x00\x00\x0c\x00" + b"\x80" * 9 + b"\x01x", b"\xff\xff\xff\xff\x00\x00"], ids=range(6))
def test_corrupt_frames_fall_back_to_the_slow_path_which_refuses_them(data: bytes) -> None:
    assert holding(data).next_request() is None and holding(data).next_response() is None
    with pytest.raises(BadFrame):
        list(FrameReader(1 << 20).feed(data))


def test_places_outside_of_the_buffer_are_refused() -> None:
    for count in (-1, 101):
        with pytest.raises(InvalidArgument):
            FrameReader(chunk_bytes=100).received(count)


def test_rpcs_with_all_optional_fields_take_the_slow_path_and_arrive() -> None:
    data = b"".join(encode_request(5, METHOD, b"m", [b"side"], timeout_ms=3, required_flags=(1,)))
    (found,) = (parse_request(each) for each in FrameReader().feed(data))
    assert (found.call_id, found.timeout_ms, list(found.required_flags), bytes(found.message)) == (5, 3, [1], b"m")
    assert [bytes(sidecar) for sidecar in found.sidecars] == [b"side"]
    large = b"".join(encode_response(5, [b"x" * 5000, b"y"]))
    assert bytes(next(FrameReader().feed(large)).main) == b"x" * 5000 + b"y"


def test_a_request_is_taken_at_once_only_where_frame_and_header_are() -> None:
    data = frame(header(timeout_millis=300), b"the message") + b"next"
    taken = 0
    for at in range(len(data)):
        for bit in range(8):
            bad = data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1:]
            for end in (at, len(bad)):
                if (found := holding(bad[:end]).next_request()) is not None:
                    assert found == by_protobuf(holding(bad[:end]).next_frame())
                    taken += 1
    assert taken > 100 and holding(data, 10).next_request() is None


ASK = {("a.Service", "Ask"): None}
OTHER = {"service_name": "a.Service", "method_name": "Tell"}


def one_by_one(data: bytes, bytes_max: int, count_max: int) -> tuple[str, str, int, list[int], list[bytes], int] | None:
    """What next_requests() must find, by next_request()."""
    reader, at, kind, call_ids, messages = holding(data, bytes_max), 0, None, [], []
    while len(call_ids) < count_max and (found := reader.next_request()) is not None:
        call_id, *what, flags, request_id, message, sidecars = found
        end = at + reader.last_bytes
        if flags or request_id or sidecars:
            break
        if kind is None and tuple(what[:2]) in ASK:
            kind = what
        elif kind != what or end > bytes_max:
            break
        call_ids.append(call_id)
        messages.append(bytes(message))
        at = end
    return None if kind is None else (*kind, call_ids, messages, at)


def test_requests_that_came_together_are_those_that_come_one_by_one() -> None:
    asks = [frame(header(call_id=number), b"m%d" % number) for number in range(4)]
    data = b"".join(asks)
    assert holding(data, 1000).next_requests(ASK, 10) == (
        "a.Service", "Ask", 0, [0, 1, 2, 3], [b"m0", b"m1", b"m2", b"m3"], len(data))
    for stop in (frame(header(remote_method=OTHER), b""), frame(header(timeout_millis=5), b""),
                 frame(header(sidecar_offsets=[0]), b""), frame(header(required_feature_flags=[1]), b""),
                 frame(header(request_id=REQUEST_ID), b"")):
        found = holding(data + stop + data, 1000).next_requests(ASK, 10)
        assert found is not None and found[-1] == len(data)
        assert holding(stop + data, 1000).next_requests(ASK, 10) in (None, one_by_one(stop, 1000, 10))
    assert holding(data, 1000).next_requests({}, 10) is None
    assert holding(data, 1000).next_requests(ASK, 0) is None


def test_corrupt_requests_are_accepted_in_a_batch_exactly_as_one_by_one() -> None:
    data = b"".join(frame(header(call_id=number, timeout_millis=300), b"message") for number in range(3))
    several = 0
    for at in range(len(data)):
        for bit in range(8):
            bad = data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1:]
            for bytes_max, count_max in ((1000, 10), (1000, 2), (len(data) // 3 + 3, 10)):
                found = holding(bad, bytes_max).next_requests(ASK, count_max)
                assert found == one_by_one(bad, bytes_max, count_max)
                several += found is not None and len(found[4]) > 1
    assert several > 100


@given(st.lists(st.tuples(st.integers(0, 2**31 - 1), st.binary(max_size=300))))
@settings(max_examples=tries(100), deadline=None)
def test_small_frames_are_one_behind_the_other(parts: list[tuple[int, bytes]]) -> None:
    call_ids, messages = [part[0] for part in parts], [part[1] for part in parts]
    assert encode_responses(call_ids, messages) == b"".join(encode_response(*part)[0] for part in parts)
    for other in (None, memoryview(b"x"), bytes(COPY_BYTES_MAX + 1), ValueError("no")):
        assert encode_responses([*call_ids, 1], [*messages, other]) is None
    assert encode_responses([*call_ids, 1], messages) is None
