"""Corrupt write requests: each is refused, or logged so that protobuf parses it and a replay gives the same rows."""
import random

import pytest
from support.replicas.tablet_group import SERVICE, group
from support.tablet.write_requests import NUMBERED, request_id, write_request
from support.waiting import in_loop

from consensus.transport.codes import AppStatus
from kudu_storage.common.protos import message_class
from kudu_storage.errors import RequestRefused
from kudu_storage.rpc.core.framing import Method
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.tablet.replica.replicated.admission import ROWS_MAX


@pytest.mark.slow
@in_loop
async def test_corrupt_writes_are_refused_or_can_be_replayed(tmp_path):
    rng, outcomes = random.Random(1), set()
    good = write_request([(RowOp.INSERT, (1, ..., "one")), (RowOp.UPDATE, (1, 1, None)), (RowOp.DELETE, (1, 2))],
                         NUMBERED, authz_token={"token_data": b"secret"}).SerializeToString()
    async with group(tmp_path, 1, NUMBERED) as (node,):
        for number in range(2000):
            data = bytearray(good)
            for _ in range(rng.choice([1, 1, 3])):
                at = rng.randrange(len(data))
                data[at:at + rng.choice([1, 1, 1, 0, 9])] = rng.choice([rng.randbytes(1), bytes([data[at] ^ 1]), b""])
            try:
                reply = await node.channel.call(Method(SERVICE, "Write"), bytes(data), request_id=request_id(number))
            except RequestRefused:
                outcomes.add("unparsed")
                continue
            response = message_class("kudu.tserver.WriteResponsePB").FromString(reply.message)
            assert response.IsInitialized()
            outcomes.add(response.error.status.code if response.HasField("error") else "done")
        assert {"unparsed", "done", AppStatus.CORRUPTION, AppStatus.INVALID_ARGUMENT} <= outcomes
        rows = node.rows()
        await node.open()
        assert node.rows() == rows != []
        for part in node.log.read_batches(1, node.applied, 1 << 30):
            batch = message_class("kudu.log.LogEntryBatchPB").FromString(bytes(part))
            assert batch.IsInitialized()
            assert not any(entry.replicate.write_request.HasField("authz_token") for entry in batch.entry)


@pytest.mark.slow
@in_loop
async def test_limits_of_a_write_are_named(tmp_path):
    async with group(tmp_path, 1) as (node,):
        many, large = write_request([(RowOp.DELETE, ())]), write_request([])
        many.row_operations.rows *= ROWS_MAX + 1
        large.row_operations.indirect_data = bytes(49 << 20)
        assert str(ROWS_MAX) in (await node.write(many)).error.status.message
        assert str(48 << 20) in (await node.write(large)).error.status.message
        assert node.log.last.index == node.applied == 1
