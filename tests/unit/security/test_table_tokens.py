"""A tablet server that enforces access control, called with tokens as a master with fine-grained rules gives them."""
import asyncio
from functools import wraps

import pytest
from support.servers.secured import signing_key, token
from support.tablet.write_requests import SCHEMA, TABLET, fill_config, write_request

from kudu_servers.tserver.server import TabletServer
from kudu_servers.tserver.services import ADMIN, DATA
from kudu_storage.errors import RemoteError
from kudu_storage.rpc import ConnectionOptions, Proxy, RpcCode, connect
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.schema.row_codec import RowOp

RENEW, FINAL = RpcCode.ERROR_INVALID_AUTHORIZATION_TOKEN, RpcCode.FATAL_UNAUTHORIZED
ALL = ("scan", "insert", "update", "delete")
K, V = {"name": "k", "type": "INT64"}, {"name": "v", "type": "STRING", "is_nullable": True}


def allowing(*privileges, user="alice", table="t", columns=(), life_s=3600):
    return token(life_s, authz={"username": user, "table_privilege": {
        "table_id": table, "column_privileges": {number: {"scan_privilege": True} for number in columns},
        **{f"{name}_privilege": True for name in privileges}}})


class Calls:
    """Each gives the code of its refusal, or None."""

    def __init__(self, address):
        self.port = int(address.rpartition(":")[2])

    async def call(self, method, message=None, user="alice", service=DATA, **fields):
        connection = await connect("127.0.0.1", self.port, ConnectionOptions(user))
        try:
            message = message or typed_method(service, method).request_type(**fields)
            self.response = (await Proxy(connection, service).call(method, message)).message
        except RemoteError as error:
            self.refusal = str(error)
            return error.code
        finally:
            await connection.close()
        return str(getattr(self.response, "error", "")) or None

    async def write(self, signed, *operations):
        return await self.call("Write", write_request([(op, (1, ...)) for op in operations], authz_token=signed))

    async def read(self, method, signed, user="alice", **fields):
        asked = {"tablet_id": TABLET.encode(), "authz_token": signed, **fields}
        where = {"Scan": {"new_scan_request": asked}, "Checksum": {"new_request": asked},
                 "SplitKeyRange": {**asked, "target_chunk_size_bytes": 1000}}
        return await self.call(method, user=user, **where[method])


@pytest.fixture
def server(tmp_path):
    return TabletServer(fs_wal_dir=tmp_path, tserver_master_addrs="", rpc_bind_addresses="127.0.0.1:0",
                        webserver_port=0, tserver_enforce_access_control=True, superuser_acl="admin",
                        rpc_authentication="optional")


def with_a_tablet(test):
    async def run(server):
        async with server, asyncio.timeout(120):
            server.keyring.add_signing_keys([signing_key().published])
            calls = Calls(server.address)
            create = typed_method(ADMIN, "CreateTablet").request_type(table_id=b"t", table_name="t",
                                                                      tablet_id=TABLET.encode())
            SCHEMA.to_pb(create.schema)
            fill_config(create.config, {server.uuid: server.address})
            assert await calls.call("CreateTablet", create, "admin", ADMIN) is None
            while await calls.write(allowing(*ALL)):        # until it leads
                await asyncio.sleep(0.02)
            await test(calls)

    return wraps(test)(lambda server: asyncio.run(run(server)))


@pytest.mark.slow
@with_a_tablet
async def test_only_a_live_token_of_this_user_and_table_opens_rows(server):
    raised = allowing()
    raised.token_data = allowing(*ALL).token_data
    wrong = (None, raised, allowing(*ALL, user="bob"), allowing(*ALL, table="u"), allowing(*ALL, life_s=-5),
             token(authn={"username": "alice"}))
    for signed, code in ((allowing(*ALL), None), (allowing(), FINAL), *((each, RENEW) for each in wrong)):
        assert await server.write(signed, RowOp.UPSERT) == code
        for method in ("Scan", "Checksum", "SplitKeyRange"):
            assert await server.read(method, signed) == code
    assert "TABLET_NOT_FOUND" in await server.read("Scan", None, tablet_id=b"other")


@pytest.mark.slow
@with_a_tablet
async def test_each_operation_needs_its_privileges_and_a_refused_write_leaves_nothing(server):
    assert await server.write(allowing("insert"), RowOp.INSERT, RowOp.UPDATE) == FINAL
    assert await server.read("Checksum", allowing("scan")) is None and server.response.rows_checksummed == 0
    for verb, needs in {"INSERT": {"insert"}, "UPDATE": {"update"}, "DELETE": {"delete"},
                        "UPSERT": {"insert", "update"}}.items():
        for operation in (RowOp[verb], RowOp[f"{verb}_IGNORE"]):
            assert await server.write(allowing(*needs), operation) is None
            for missing in needs:
                assert await server.write(allowing(*set(ALL) - {missing}), operation) == FINAL
                assert f"not authorized to {missing.upper()}: " in server.refusal


@pytest.mark.slow
@with_a_tablet
async def test_column_without_a_privilege_is_not_read_in_any_way(server):
    only_v, key = allowing(columns=[1]), bytes(8)
    for method in ("Scan", "Checksum"):
        assert await server.read(method, only_v, projected_columns=[V]) is None
        for fields in ({"projected_columns": []}, {"projected_columns": [K]}, {"order_mode": "ORDERED"},
                       {"projected_columns": [{**V, "type": "IS_DELETED"}]}, {"projected_columns": [{**V, "id": 0}]},
                       {"start_primary_key": key}, {"stop_primary_key": key}, {"last_primary_key": key},
                       {"column_predicates": [{"column": "k", "equality": {"value": key}}]},
                       {"DEPRECATED_range_predicates": [{"column": K, "lower_bound": key}]}):
            assert await server.read(method, only_v, **{"projected_columns": [V], **fields}) == FINAL, fields
    for fields, reason in (({"projected_columns": [K]}, "Scan: the user lacks"), ({}, "such as count(*)"),
                           ({"projected_columns": [V], "order_mode": "ORDERED"}, "reads the key")):
        await server.read("Scan", only_v, **fields)
        assert reason in server.refusal and "SELECT on column 'k'" in server.refusal
    assert await server.read("Scan", allowing(columns=[0, 1])) is None
    for fields in ({}, {"columns": [V]}, {"columns": [K]}, {"stop_primary_key": key}):      # it responds with keys
        assert await server.read("SplitKeyRange", only_v, **fields) == FINAL
    for fields, code in (({"columns": [K]}, None), ({"columns": [V]}, FINAL)):
        assert await server.read("SplitKeyRange", allowing(columns=[0]), **fields) == code


@with_a_tablet
async def test_superuser_lists_and_checksums_without_a_token_but_reads_no_rows(server):
    assert await server.call("ListTablets") == RpcCode.ERROR_APPLICATION
    assert await server.call("ListTablets", user="admin") is None
    assert await server.read("Checksum", None, "admin") is None
    assert await server.read("Scan", None, "admin") == RENEW


@with_a_tablet
async def test_only_a_reader_of_all_columns_learns_when_a_tablet_has_changed(server):
    async def watch(signed, **fields):
        return await server.call("WatchTablets", service="kudu_storage.ChangeService",
                                 **{"tablet_ids": [TABLET.encode()], "since": 1, "authz_token": signed, **fields})

    for signed, code in ((None, RENEW), (allowing(*ALL, user="bob"), RENEW), (allowing(*ALL, table="u"), RENEW),
                         (allowing("insert"), FINAL), (allowing(columns=[1]), FINAL), (allowing(columns=[0, 1]), None)):
        assert await watch(signed) == code
    [last], now, unknown = server.response.last_changes, server.response.timestamp, 2**64 - 1
    for fields, expected in (({"until": now}, [last]), ({"until": unknown}, [unknown]), ({"wait_ms": 1}, [last]),
                             ({"tablet_ids": [b"\xff", TABLET.encode()]}, [unknown, last])):
        assert await watch(allowing("scan"), **{"since": last + 1, "wait_ms": 10_000, **fields}) is None
        assert server.response.last_changes == expected
    assert await watch(allowing("scan"), tablet_ids=[]) == RpcCode.ERROR_INVALID_REQUEST
