"""The table of requests applies each at most once, within its bounds, and decides alike on every member."""
import contextlib
import random

import pytest
from support.effort import tries

from consensus import ResultUnavailable
from consensus.replica._native import Limits, RequestTable
from consensus.replica.snapshots import StateSnapshot, decode, encode
from consensus.transport.client_wire import REQUEST_HEADER, REQUEST_PREFIX, STALE, result_of
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadFormat

SMALL = Limits(session_count=3, request_count=8)


def request(client, sequence, first_incomplete=0, known_index=0):
    return REQUEST_HEADER.pack(REQUEST_PREFIX, bytes([client]) * 16, sequence, first_incomplete, known_index)


def restored(table, *arguments):
    copy = RequestTable(*arguments)
    copy.restore(decode(encode(StateSnapshot(OpId(1, 1), b"config", b"state", table.encode()))).requests)
    return copy


@pytest.mark.parametrize("seed", range(tries(20)))
def test_late_duplicates_are_never_applied_and_results_of_other_sizes_change_no_decision(seed):
    luck, sent, applied, stale_count = random.Random(seed), [], set(), 0
    one, other = RequestTable(SMALL), RequestTable(SMALL, 40)
    sequences = dict.fromkeys(range(5), 0)
    for index in range(1, 600):
        if not sent or luck.random() < 0.5:
            client = luck.choice([0, 0, 0, 0, *sequences])
            sequence = sequences[client] = sequences[client] + 1
            sent.append(request(client, sequence, max(sequence - luck.choice((0, 2, 50)), 0), index - 1))
            message = sent[-1]
        else:
            message = luck.choice(sent[-luck.choice((3, 40)):])
        found, other_found = one.admit(message, index), other.admit(message, index)
        if isinstance(found, tuple):
            assert found == other_found and found not in applied
            applied.add(found)
            one.remember(found, b"b" + message)
            other.remember(found, b"b" * luck.randrange(1, 60))
        elif found == STALE:
            assert other_found == STALE
            stale_count += 1
        else:
            assert found == b"b" + message and other_found != STALE
        if luck.random() < 0.1:
            other = restored(other, SMALL, 40)
        one.check()
        other.check()
    assert len(applied) > 200 and stale_count


def test_a_retry_whose_result_was_dropped_says_that_it_was_applied():
    table = RequestTable(outcome_bytes_max=10)
    for client in 1, 2:
        table.remember(table.admit(request(client, 0), client), b"b" + bytes(8))
    assert result_of(table.admit(request(2, 0), 3)) == bytes(8)
    with pytest.raises(ResultUnavailable, match="was applied"):
        result_of(table.admit(request(1, 0), 4))


def test_a_snapshot_without_clients_keeps_the_format_of_earlier_releases():
    assert RequestTable().encode() == b""
    assert encode(StateSnapshot(OpId(1, 1), b"", b"state"))[8] == 1
    assert encode(StateSnapshot(OpId(1, 1), b"", b"state", b"table"))[8] == 2


def test_a_corrupt_table_is_refused_with_one_error():
    table, luck = RequestTable(), random.Random(1)
    for index in range(1, 9):
        table.remember(table.admit(request(index % 3, index), index), b"result")
    intact = table.encode()
    for size in range(1, len(intact)):
        with pytest.raises(BadFormat):
            RequestTable().restore(intact[:size])
    for _ in range(tries(2000)):
        data = bytearray(intact)
        data[luck.randrange(len(data))] = luck.randrange(256)
        with contextlib.suppress(BadFormat):
            RequestTable().restore(bytes(data))
