"""Writes, good and bad, to a real tablet server and to ours: the same responses, and replicas that agree."""
import contextlib
import random
import secrets
import struct
from dataclasses import replace

import pytest
from support.real_kudu import oracle
from support.replicas.tablet_group import SERVICE
from support.tablet.write_requests import (
    INT64,
    NUMBERED,
    STRING,
    fill_config,
    inserts,
    request_id,
    wider,
    write_request,
)
from support.waiting import Seldom, in_loop, until_result

from consensus.transport.addresses import split_address
from kudu_storage.common.protos import message_class
from kudu_storage.errors import RemoteError, ServerTooBusy
from kudu_storage.rpc import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy, typed_method
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema

ADMIN, CONSENSUS = "kudu.tserver.TabletServerAdminService", "kudu.consensus.ConsensusService"
MIXED = Schema((ColumnSchema("s", STRING, is_key=True, id=0), ColumnSchema("k", INT64, is_key=True, id=1),
                ColumnSchema("v", STRING, nullable=True, id=2), ColumnSchema("needed", INT64, id=3),
                ColumnSchema("fixed", STRING, nullable=True, immutable=True, id=4)))
# Bucket 1 of 2 by both columns of the key, and k from 2 up to 40.
PART = {"partition_schema": {"hash_schema": [{"columns": [{"id": 0}, {"id": 1}], "num_buckets": 2, "seed": 7}],
                             "range_schema": {"columns": [{"id": 1}]}},
        "partition": {"hash_buckets": [1], "partition_key_start": struct.pack(">IQ", 1, (1 << 63) + 2),
                      "partition_key_end": struct.pack(">IQ", 1, (1 << 63) + 40)}}
WHOLE = {"partition_schema": {"range_schema": {}}, "partition": {}}


@pytest.fixture(scope="module")
def servers(kudu, tmp_path_factory):
    """A real tablet server and ours. Their master does not know the tablets that are made here, and leaves them."""
    flags = ["--max_cell_size_bytes=2000", "--max_encoded_key_size_bytes=1000", "--raft_heartbeat_interval_ms=100",
             "--leader_failure_max_missed_heartbeat_periods=100"]
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("writes"), ours=1, tserver_flags=flags) as cluster:
        yield cluster.tservers


class Replica:
    def __init__(self, server, tablet_id, schema):
        self.channel = Channel(*split_address(server.address))
        self.named = {"tablet_id": tablet_id.encode(), "dest_uuid": server.uuid.encode()}
        self.schema = schema

    async def call(self, service, method, **fields):
        request = typed_method(service, method).request_type(**fields)
        return (await Proxy(self.channel, service).call(method, request, CallOptions(timeout_s=30))).message

    async def write(self, request, id_of_request=b""):
        """What programs go by in the response."""
        request.tablet_id = self.named["tablet_id"]
        try:
            response = (await Proxy(self.channel, SERVICE).call(
                "Write", request, CallOptions(timeout_s=30, request_id=id_of_request))).message
        except RemoteError as error:
            return "refused", error.code
        if response.HasField("error"):
            return "error", response.error.code, response.error.status.code
        response.resource_metrics.ClearField("commit_wait_duration_usec")
        return "done", [error.row_index for error in response.per_row_errors], response.resource_metrics

    async def lead(self):
        seldom = Seldom()

        async def leads():
            if seldom.is_due():
                await self.call(CONSENSUS, "RunLeaderElection", **self.named)
            return (await self.write(write_request([], self.schema)))[0] == "done"

        await until_result(leads)

    async def checksum(self):
        scan = {"tablet_id": self.named["tablet_id"], "read_mode": 2,
                "projected_columns": write_request([], self.schema).schema.columns}
        while True:
            with contextlib.suppress(ServerTooBusy):
                response = await self.call(SERVICE, "Checksum", new_request=scan)
                if not response.HasField("error"):
                    return response.rows_checksummed, response.checksum


@contextlib.asynccontextmanager
async def tablet(members, schema, part=WHOLE):
    """Replicas of a new tablet; the first one leads."""
    tablet_id = secrets.token_hex(16)
    replicas = [Replica(server, tablet_id, schema) for server in members]
    config, columns = message_class("kudu.consensus.RaftConfigPB")(), message_class("kudu.SchemaPB")()
    fill_config(config, {server.uuid: server.address for server in members})
    schema.to_pb(columns)
    try:
        for replica in replicas:
            response = await replica.call(ADMIN, "CreateTablet", table_id=b"0" * 32, table_name="t", schema=columns,
                                          config=config, **replica.named, **part)
            assert not response.HasField("error"), response
        await replicas[0].lead()
        yield replicas
    finally:
        for replica in replicas:
            await replica.channel.close()


def random_write(rng, schema, too_long=True):
    def cell(column, kind):
        if column.auto_incrementing and kind in (RowOp.INSERT, RowOp.INSERT_IGNORE) and rng.random() < 0.9:
            return ...
        unset = 0.02 if column.is_key else 0.95 if kind in (RowOp.DELETE, RowOp.DELETE_IGNORE) else 0.3
        if rng.random() < unset:
            return ...
        if column.nullable and rng.random() < 0.1:
            return None
        return rng.randrange(-1, 42) if column.type is INT64 else \
            rng.choice(["", "a", "a\0b"] * 6 + ["k" * 1500, "x" * 2500] * too_long)

    kinds = rng.choices(list(RowOp), k=rng.choice([1, 1, 2, 4]))
    request = write_request([(kind, [cell(column, kind) for column in schema]) for kind in kinds], schema)
    if rng.random() < 0.2:
        rows = bytearray(request.row_operations.rows)
        rows[rng.randrange(3)] ^= 1 << rng.randrange(5)     # of the first row's type and bitmaps
        request.row_operations.rows = bytes(rows[:rng.choice([len(rows), len(rows), rng.randrange(len(rows))])])
    return request


@pytest.mark.parametrize(("schema", "part"), [(MIXED, WHOLE), (MIXED, PART)], ids=["whole", "partition"])
@in_loop
async def test_rows_get_the_responses_of_a_real_server(servers, schema, part):
    rng, seen = random.Random(1), set()
    async with tablet(servers[:1], schema, part) as (real,), tablet(servers[1:], schema, part) as (ours,):
        for _ in range(1000):
            # A row of another partition fails the whole write here, also if Kudu would refuse it alone, for its size.
            request = random_write(rng, schema, too_long=part is WHOLE)
            wanted = await real.write(request)
            assert await ours.write(request) == wanted, request.row_operations.rows
            seen.add(wanted if wanted[0] == "error" else bool(wanted[1]))
        assert len(seen) >= 5 and await ours.checksum() == await real.checksum() != (0, 0)


@in_loop
async def test_invalid_requests_get_the_responses_of_a_real_server(servers):
    key, number, value = NUMBERED
    with_ids, twice, bare = (inserts(schema=NUMBERED) for _ in range(3))
    for n, column in enumerate(with_ids.schema.columns):
        column.id = n
    twice.schema.columns.append(twice.schema.columns[2])
    bare.ClearField("schema")
    requests = [with_ids, twice, bare, inserts(schema=wider(NUMBERED, "n")), inserts(schema=Schema((key, value))),
                inserts(schema=Schema((key, number, replace(value, type=INT64)))),
                inserts(schema=Schema((key, number, replace(value, nullable=False)))),
                inserts((1,), schema=Schema((key, number))), inserts((1, 5, "x"), schema=NUMBERED),
                *[write_request([(RowOp.UPSERT, (1, n, "x"))], NUMBERED) for n in (..., -1, 20)],
                inserts((1,), schema=NUMBERED, propagated_timestamp=(1 << 63) + 5),
                inserts((1,), schema=NUMBERED, txn_id=1), inserts((1,), schema=NUMBERED, external_consistency_mode=2),
                write_request([(RowOp.UPSERT, (1, (1 << 63) - 1))], NUMBERED), inserts((1,), schema=NUMBERED)]
    async with tablet(servers[:1], NUMBERED) as (real,), tablet(servers[1:], NUMBERED) as (ours,):
        for request in requests:
            assert await ours.write(request) == await real.write(request), request
        assert await ours.checksum() == await real.checksum()


@pytest.mark.parametrize(("schema", "part"), [(MIXED, PART), (NUMBERED, WHOLE)], ids=["partition", "numbered"])
@in_loop
async def test_each_follows_whatever_the_other_takes_and_knows_its_request_ids(servers, schema, part):
    rng, client, done = random.Random(2), secrets.token_hex(16), []
    async with tablet(servers, schema, part) as replicas:
        for turn, leader in enumerate(replicas * 2):
            await leader.lead()
            for number in range(100 * turn, 100 * turn + 100):
                attempt = random_write(rng, schema), request_id(number, client=client)
                if (response := await leader.write(*attempt))[0] == "done":
                    done.append((attempt, response))
            before = await leader.checksum()
            for attempt, response in done:
                assert (await leader.write(*attempt))[:2] == response[:2], (turn, attempt[1], attempt[0].row_operations)
            assert [await replica.checksum() for replica in replicas] == [before, before]
        assert before[0]
