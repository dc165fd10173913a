"""Kudu's flags that inject latency and faults. A latency of an hour stands for "does not respond"."""
import asyncio
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import pytest
from support.servers.flagged_servers import Operator, master, tablet_server
from support.servers.secured import SERVICE, introduced, opened, running_realm, showing, signing_key, token, visit
from support.servers.tablet_calls import COLUMNS, code, tablet_id
from support.waiting import in_loop, until

from kudu_servers.base.common_flags import FAULT_FLAGS, negotiation_faults
from kudu_servers.base.flags import Flags
from kudu_storage.errors import AuthenticationRefused, NegotiationFailed, RemoteError
from kudu_storage.rpc import ConnectionOptions, RpcCode
from kudu_storage.rpc.options import this_user

HOUR_MS = 3_600_000


async def held_up(operator: Operator, call: Awaitable[Any]) -> asyncio.Future[Any]:
    """Starts the call, and checks that it is still pending after the server has served many others."""
    pending = asyncio.ensure_future(call)
    for _ in range(100):
        await operator.call("GetStatus")
    assert not pending.done()
    return pending


@in_loop
async def test_scans_are_delayed_for_each_batch_of_rows(tmp_path: Path) -> None:
    flag = "scanner_inject_latency_on_each_batch_ms"
    async with tablet_server(tmp_path, 1000, **{flag: HOUR_MS}) as server:
        (await held_up(server, server.scan(1))).cancel()
        await server.set(flag, 1, force=True)
        assert (await server.scan(1)).data.num_rows == 128
        await server.set(flag, 0, force=True)
        assert (await server.scan(1)).data.num_rows == 1000


@in_loop
async def test_only_lookups_of_locations_are_delayed(tmp_path: Path) -> None:
    async with master(tmp_path, master_inject_latency_on_tablet_lookups_ms=HOUR_MS) as (operator, caller):
        (await held_up(operator, caller.call("GetTabletLocations"))).cancel()
        (await held_up(operator, caller.call("GetTableLocations", table={"table_name": "t"}))).cancel()
        assert await caller.names() == []


@in_loop
async def test_writes_wait_for_a_slow_log_until_the_latency_is_turned_off(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, 10, log_inject_latency_ms_mean=HOUR_MS) as server:
        await server.set("log_inject_latency", True)
        write = await held_up(server, server.try_write(1, [10]))
        await server.set("log_inject_latency", False)
        assert code(await write) is None

        await server.set("log_inject_latency_ms_mean", 2)
        await server.set("log_inject_latency_ms_stddev", 2)
        await server.set("log_inject_latency", True)
        responses = await asyncio.gather(*(server.try_write(1, [key]) for key in range(11, 50)))
        assert not any(map(code, responses))
        await server.has_rows(1, 50)


@in_loop
async def test_only_new_connections_wait_for_a_delayed_negotiation(tmp_path: Path) -> None:
    async with tablet_server(tmp_path, rpc_negotiation_timeout_ms=HOUR_MS) as server:
        await server.set("rpc_negotiation_inject_delay_ms", HOUR_MS, force=True)
        newcomer = Operator(server.server)
        (await held_up(server, newcomer.call("GetStatus"))).cancel()
        await newcomer.channel.close()

        await server.set("rpc_negotiation_inject_delay_ms", 1, force=True)
        newcomer = Operator(server.server)
        await newcomer.call("GetStatus")
        await newcomer.channel.close()


@pytest.mark.slow
@in_loop
async def test_valid_authorization_tokens_are_rejected_so_that_clients_renew_them(tmp_path: Path) -> None:
    signed = token(authz={"username": this_user(), "table_privilege": {"table_id": "a" * 32, "scan_privilege": True}})
    async with tablet_server(tmp_path, 10) as server:
        await server.set("tserver_enforce_access_control", True)
        await until(lambda: server.server.keyring.tokens)
        server.server.keyring.add_signing_keys([signing_key().published])
        assert (await server.scan(1, authz_token=signed)).data.num_rows == 10
        await server.set("tserver_inject_invalid_authz_token_ratio", 1, force=True)
        with pytest.raises(RemoteError, match="INJECTED FAILURE") as raised:
            await server.call("Scan", new_scan_request={"tablet_id": tablet_id(1), "projected_columns": COLUMNS,
                                                        "authz_token": signed})
        assert raised.value.code == RpcCode.ERROR_INVALID_AUTHORIZATION_TOKEN


@pytest.mark.slow
def test_valid_authentication_tokens_are_rejected_so_that_clients_renew_them() -> None:
    keyring, options = introduced(), ConnectionOptions(credentials=showing(token(authn={"username": "alice"})))
    assert visit(keyring, options)[0].user == "alice"
    keyring.terms.faults = negotiation_faults(Flags(FAULT_FLAGS, ["--rpc_inject_invalid_authn_token_ratio=1"]))
    with pytest.raises(AuthenticationRefused, match="injected") as raised:
        visit(keyring, options)
    assert raised.value.code == RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN


@pytest.mark.real_time
def test_a_client_rejects_corrupt_or_missing_channel_bindings(tmp_path: Path) -> None:
    with running_realm(tmp_path) as realm:
        realm.log_in()
        keyring = opened(rpc_authentication="required", keytab_file=str(realm.servers), principal=SERVICE)
        assert visit(keyring)[0].user == "alice"
        for argument in ("--rpc_inject_invalid_channel_bindings_ratio=1.0", "--rpc_send_channel_bindings=false"):
            keyring.terms.faults = negotiation_faults(Flags(FAULT_FLAGS, [argument]))
            with pytest.raises(NegotiationFailed):
                visit(keyring)
