"""Masters in this process: when they make keys, whom they give tokens and certificates, and what outlasts a leader."""
import asyncio
import errno
import ssl
import time
from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.ports import reserve_address
from support.rpc.authority import Authority
from support.servers.master_stage import ask, takes_tokens
from support.servers.secured import DAY, opened
from support.waiting import until, until_result

from kudu_servers.master import Master, security
from kudu_servers.master.state.sys_catalog import Entry
from kudu_servers.security import own_certificate
from kudu_servers.security.certificates import server_key, signing_request
from kudu_storage.errors import BadFormat, RemoteError
from kudu_storage.rpc import ConnectionOptions, Credentials
from kudu_storage.rpc.negotiation import Identity

pytestmark = pytest.mark.simulated


def master_in(directory, address="127.0.0.1:0", **flags):
    return Master(fs_wal_dir=directory, rpc_bind_addresses=address, webserver_enabled=False, **flags)


async def token_of(master):
    credentials = Credentials()
    assert credentials.adopt((await ask(master))[0])
    return credentials


async def giver_of_a_token(masters, credentials):
    """The leader, whose token the credentials have then; None during an election."""
    for master in masters:
        response, _ = await ask(master)
        if response.HasField("authn_token"):
            assert response.role == 1 and credentials.adopt(response)   # LEADER
            return master
    return None


async def heartbeat(master, csr, latest=-1, **options):
    fields = {"common": {"ts_instance": {"permanent_uuid": b"a" * 32, "instance_seqno": 1}}, "csr_der": csr,
              "latest_tsk_seq_num": latest}
    return (await ask(master, "TSHeartbeat", fields, **options))[0]


def test_keys_are_made_for_the_first_server_that_asks_and_certify_only_servers(tmp_path):
    async def run():
        async with master_in(tmp_path) as master:
            await master.ready()
            await heartbeat(master, None, security.NO_KEYS_WANTED)
            assert not (await ask(master))[0].ca_cert_der and not await master.leader.rows.read(Entry.TSK)
            server = opened()
            await heartbeat(master, server.request)
            await takes_tokens(master)
            alices = signing_request(server_key(), Identity("alice", ""), "host")
            for csr, options in ((b"none", {}), (alices, {}), (alices, {"user": "alice"}),
                                 (server.request, {"credentials": await token_of(master)})):
                with pytest.raises(RemoteError, match="Not authorized"):
                    await heartbeat(master, csr, **options)
            server.take_heartbeat(response := await heartbeat(master, server.request))
            assert ssl.PEM_cert_to_DER_cert(await master.catalog_manager.keys.ca_pem()) == response.ca_cert_der[0]
            assert (await ask(master, credentials=server.calling(ConnectionOptions()).credentials))[1] == "certificate"
            assert not (await heartbeat(master, None, server.tokens.latest)).tsks

    asyncio.run(run())


def test_a_server_without_file_descriptors_asks_for_its_certificate_again(tmp_path, monkeypatch, caplog):
    async def run():
        async with master_in(tmp_path) as master:
            await master.ready()
            server = opened()
            await heartbeat(master, server.request)
            await takes_tokens(master)
            response = await heartbeat(master, server.request)
            with monkeypatch.context() as patch:
                patch.setattr(own_certificate, "create_memory_file", Mock(side_effect=OSError(errno.EMFILE, "none")))
                server.take_heartbeat(response)
            assert server.request and "cannot use a certificate" in caplog.text
            server.take_heartbeat(response)
            assert not server.request

    asyncio.run(run())


def test_token_fits_the_operators_ca_and_is_given_neither_for_a_token_nor_in_the_clear(tmp_path):
    ca = Authority(tmp_path / "ca")
    certificate, key = ca.issue()

    async def run():
        async with master_in(tmp_path / "m", rpc_encrypt_loopback_connections=True, rpc_certificate_file=certificate,
                             rpc_private_key_file=key, rpc_ca_certificate_file=ca.certificate_path) as master:
            await takes_tokens(master)
            for way, options in (("token", {"credentials": await token_of(master)}), ("plain", {"offer_tls": False})):
                response, known_by = await ask(master, **options)
                assert known_by == way and response.ca_cert_der and not response.HasField("authn_token")

    asyncio.run(run())


def test_keys_rotate_and_expired_ones_leave_the_catalog(tmp_path, monkeypatch):
    async def run():
        async with master_in(tmp_path, rpc_encryption="required") as master:
            await takes_tokens(master)
            for days, stored, signer in ((1.1, [0, 1], 0), (2.2, [0, 1, 2], 1), (30, [3], 3)):
                monkeypatch.setattr(security, "time", SimpleNamespace(time=lambda days=days: time.time() + days * DAY))
                await until(lambda stored=stored: master.base.keyring.tokens.latest == stored[-1])
                entries = await master.leader.rows.read(Entry.TSK)
                assert sorted(entry.tsk.key_seq_num for entry in entries.values()) == stored
                assert (await ask(master))[0].authn_token.signing_key_seq_num == signer

    asyncio.run(run())


def test_followers_take_tokens_and_the_next_leader_keeps_the_keys(tmp_path):
    async def run():
        addresses = [reserve_address() for _ in range(3)]
        async with AsyncExitStack() as stack:
            masters = [await stack.enter_async_context(master_in(
                tmp_path / str(number), address, master_addresses=addresses, rpc_encrypt_loopback_connections=True))
                for number, address in enumerate(addresses)]
            await takes_tokens(*masters)
            given = []
            for _ in range(2):
                given.append(Credentials())
                leader = await until_result(lambda: giver_of_a_token(masters, given[-1]))
                assert {(await ask(master, credentials=each))[1] for master in masters for each in given} == {"token"}
                masters.remove(leader)
                await leader.stop()
            assert given[0].held.ca_certificates == given[1].held.ca_certificates

    asyncio.run(run())


def test_master_with_a_wrong_password_ends_and_leaves_the_keys_alone(tmp_path):
    async def ca_with(password):
        async with master_in(tmp_path, ipki_private_key_password_cmd=f"echo {password}") as master:
            await master.ready()
            return await master.catalog_manager.keys.ca_pem()

    first = asyncio.run(ca_with("right"))
    with pytest.raises(BadFormat, match="password_cmd"):
        asyncio.run(ca_with("wrong"))
    assert "CERTIFICATE" in first and asyncio.run(ca_with("right")) == first
