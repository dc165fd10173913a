"""The native RPC for one key. Its oracles are protobuf and the decoder of scans."""
import random

import pytest
from support.effort import tries
from support.tablet.scanned_table import every_type, record

from kudu_storage._native.rows import ColumnBlock, RowLookup, RowwiseEncoder
from kudu_storage.client.cluster.tablet_scan import block_of, projection_of
from kudu_storage.client.cluster.wire_predicates import put_keys
from kudu_storage.common.protos import pb
from kudu_storage.tablet.scans.wire_blocks import RowwiseResponse

SCHEMA = every_type()
LOOKUP = RowLookup(SCHEMA, tuple, projection_of(SCHEMA), 5000)


@pytest.mark.parametrize(("text", "timestamp", "token"), [(b"", 0, None), (b"x" * 300, 2**64 - 1, {"signature": b"s"})])
def test_the_request_is_that_of_a_scan(text: bytes, timestamp: int, token: dict[str, bytes] | None) -> None:
    expected = pb.ScanRequestPB(batch_size_bytes=5000, new_scan_request={
        "tablet_id": b"tablet", "propagated_timestamp": timestamp or None, "authz_token": token})
    scan, key = expected.new_scan_request, (text, b"\1\2\3\4")
    scan.MergeFromString(projection_of(SCHEMA))
    put_keys(SCHEMA, [key], scan)
    request = LOOKUP.request("tablet", key, timestamp, scan.authz_token.SerializeToString())
    assert pb.ScanRequestPB.FromString(request) == expected


def response_parts(row: int) -> list[bytes]:
    encoder, response = RowwiseEncoder(SCHEMA), pb.ScanResponsePB(has_more_results=False, propagated_timestamp=row)
    encoder.add(ColumnBlock.from_tuples(SCHEMA, [tuple(map(record(row).get, SCHEMA.names))]), 0, 1 << 20)
    rows = RowwiseResponse(*encoder.take())
    rows.describe(response.data)
    return [response.SerializeToString(), *map(bytes, rows.sidecars)]


def test_a_response_is_decoded_as_that_of_a_scan_or_not_at_all() -> None:
    intact, decoded_count = [response_parts(row) for row in range(4)], 0
    for luck in map(random.Random, range(max(200, tries(800)))):
        parts = list(luck.choice(intact))
        part = parts[which := luck.randrange(len(parts))]
        at = luck.randrange(len(part))
        parts[which] = part[:at] + luck.choice([b"", part[at:], *[luck.randbytes(1) + part[at + 1:]] * 4])
        found = LOOKUP.parse(parts[0], parts[1:])
        if found is not None:
            response, decoded_count = pb.ScanResponsePB.FromString(parts[0]), decoded_count + 1
            assert not response.HasField("error") and not response.has_more_results
            rows = block_of(SCHEMA, response, parts[1:]).to_tuples() if response.data.num_rows else [None]
            assert repr([found]) == repr([(response.propagated_timestamp, row) for row in rows])
    assert decoded_count > 50
