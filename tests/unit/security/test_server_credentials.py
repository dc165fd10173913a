"""No credential outlives the one that it was exchanged for, expired ones are replaced, and files honor --umask."""
import json
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import jwt
import pytest
from support.ports import reserve_address
from support.servers.master_stage import Stage, ask, takes_tokens
from support.servers.secured import DAY, authority, introduced, opened, visit
from support.waiting import in_loop, until

from kudu_servers.security import certificates
from kudu_storage.errors import RemoteError
from kudu_storage.rpc import ConnectionOptions, Credentials
from kudu_storage.rpc.options import this_user

pytestmark = pytest.mark.simulated


@in_loop
async def test_a_jwt_is_not_exchanged_for_an_authentication_token(tmp_path: Path) -> None:
    key = certificates.server_key()
    public = jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
    (tmp_path / "keys").write_text(json.dumps({"keys": [{**public, "kid": "1"}]}))
    async with Stage(tmp_path) as stage:
        master = await stage.master(enable_jwt_token_auth=True, jwks_file_path=tmp_path / "keys")
        await takes_tokens(master)
        credentials = Credentials(jwt=jwt.encode({"sub": "alice"}, jwt.Key.load(key, "ES256"), "ES256", {"kid": "1"}),
                                  trusted_certificates=[await master.catalog_manager.keys.ca_pem()])
        response, authentication = await ask(master, credentials=credentials)
        assert authentication == "jwt" and response.ca_cert_der and not response.HasField("authn_token")


@pytest.mark.parametrize("superusers", ["admin", "*"])
@in_loop
async def test_only_the_service_user_may_send_heartbeats(superusers: str, tmp_path: Path) -> None:
    heartbeat = {"common": {"ts_instance": {"permanent_uuid": b"f" * 32, "instance_seqno": 1}}}
    async with Stage(tmp_path) as stage:
        master = await stage.master(superuser_acl=superusers, rpc_authentication="optional")
        assert (await ask(master, "TSHeartbeat", heartbeat, user=this_user()))[0].needs_reregister
        with pytest.raises(RemoteError, match="unauthorized access"):
            await ask(master, "TSHeartbeat", heartbeat, user="admin")


@in_loop
async def test_a_server_stops_presenting_its_expired_certificate_and_gets_a_new_one(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master(rpc_encryption="optional", ipki_server_cert_expiration_seconds=DAY)
        keyring = (await stage.tserver("1", rpc_encryption="optional")).keyring
        credentials = keyring.calling(ConnectionOptions()).credentials
        await until(lambda: credentials.held.certified)
        await master.stop()
        with monkeypatch.context() as patch:
            later = time.time() + 2 * DAY
            patch.setattr(time, "time", lambda: later)
            await until(lambda: credentials.held.certified is None and not keyring.terms.tls.is_signed)
        await stage.master(rpc_encryption="optional")
        await until(lambda: credentials.held.certified and keyring.terms.tls.is_signed)


@in_loop
async def test_a_master_renews_its_ca_and_the_servers_follow(tmp_path: Path) -> None:
    async with Stage(tmp_path) as stage:
        master = await stage.master(rpc_encryption="optional", ipki_ca_cert_expiration_seconds=DAY)
        keyring = (await stage.tserver("1", rpc_encryption="optional")).keyring
        first = await until(lambda: keyring.cluster_ca.certificate)
        await master.stop()
        master = await stage.master(rpc_encryption="optional", ipki_ca_cert_expiration_seconds=3 * DAY)
        await until(lambda: keyring.cluster_ca.certificate != first)
        response, authentication = await ask(master, credentials=keyring.calling(ConnectionOptions()).credentials)
        assert authentication == "certificate" and response.ca_cert_der == [keyring.cluster_ca.certificate]


def test_a_certificate_expires_with_its_ca(monkeypatch: pytest.MonkeyPatch) -> None:
    server, later = opened(), time.time() + 2 * DAY
    server.certify(authority().sign(server.request, server.identity, 100 * DAY), [authority().certificate])
    peer = introduced()
    monkeypatch.setattr(time, "time", lambda: later)
    server.drop_expired_certificate()
    assert visit(peer, server.calling(ConnectionOptions()))[0].authentication == "plain"


def test_an_expired_certificate_is_not_presented_even_before_the_next_heartbeat(monkeypatch) -> None:
    server, peer, later = introduced(), introduced(), time.time() + 2 * DAY
    assert visit(server, peer.calling(ConnectionOptions()))[0].authentication == "certificate"
    monkeypatch.setattr(time, "time", lambda: later)
    assert visit(server, peer.calling(ConnectionOptions()))[0].authentication == "plain"


def test_a_ca_that_was_made_while_the_clock_was_ahead_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    tomorrow = SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(days=1))
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "datetime", SimpleNamespace(datetime=tomorrow, timedelta=timedelta, UTC=UTC))
        ca = certificates.CertificateAuthority.new(DAY)
    server = opened()
    server.certify(ca.sign(server.request, server.identity, DAY), [ca.certificate])
    assert server.terms.tls.is_signed


@pytest.mark.parametrize("has_log", [False, True])
@pytest.mark.real_time
def test_the_command_applies_the_umask_to_every_file(has_log: bool, tmp_path: Path) -> None:
    if has_log:
        (tmp_path / "master.log").touch()
        (tmp_path / "master.log").chmod(0o666)
    own = reserve_address()
    subprocess.run(     # it exits by itself, because the other master never starts
        [sys.executable, "-m", "kudu_storage", "master", "run", f"--fs_wal_dir={tmp_path / 'm'}", "--umask=027",
         f"--log_dir={tmp_path}", f"--server_dump_info_path={tmp_path / 'info'}", "--nowebserver_enabled",
         f"--rpc_bind_addresses={own}", f"--master_addresses={reserve_address()},{own}",
         "--raft_get_node_instance_timeout_ms=50"], capture_output=True, timeout=120, check=False, umask=0)
    assert (tmp_path / "master.log").stat().st_size and (tmp_path / "info").exists()
    assert [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o027] == []
