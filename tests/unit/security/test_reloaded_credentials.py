"""A running server follows its credential files."""
import asyncio
import json
import ssl
import time
from pathlib import Path

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from support.rpc.dated_certificates import dated, rpc_flags
from support.servers.master_stage import Stage
from support.servers.secured import DAY, SERVICE, opened, running_realm, visit
from support.servers.web_pages import text_at
from support.waiting import in_loop, until

from kudu_servers.security.certificates import server_key
from kudu_storage.errors import AuthenticationRefused, InvalidArgument
from kudu_storage.rpc import ConnectionOptions


def in_days(days):
    return int(time.time()) + days * DAY


@pytest.mark.parametrize("flag", ["rpc_certificate_file", "rpc_private_key_file", "rpc_ca_certificate_file"])
def test_a_pem_file_is_read_as_editors_save_it_or_the_cause_is_named(tmp_path, flag):
    authority = dated("company", in_days(99))
    flags = rpc_flags(tmp_path, own := dated("server", in_days(99), authority), authority)
    text = (path := Path(flags[flag])).read_text()
    for data in (text.encode("utf-8-sig"), text.replace("\n", "\r\n").encode(), f"# Grüße\n{text.strip()}".encode()):
        path.write_bytes(data)
        assert opened(**flags).terms.tls.certificate == own.der
    for data, cause in ((text.encode("utf-16"), "UTF-16"), (text[:99].encode(), "truncated"), (own.der, "not in PEM")):
        path.write_bytes(data)
        with pytest.raises(InvalidArgument, match=f"--{flag} .*{cause}"):
            opened(**flags)


@pytest.mark.parametrize("flag", ["rpc_certificate_file", "rpc_ca_certificate_file"])
def test_a_file_that_ends_within_its_second_certificate_is_not_reloaded(tmp_path, flag):
    authority = dated("company", in_days(99))
    flags = rpc_flags(tmp_path, dated("server", in_days(99), authority), authority)
    text = (path := Path(flags[flag])).read_text()
    path.write_text(text + text[:99])
    keyring = opened(**flags)
    with pytest.raises(InvalidArgument, match=f"--{flag} is truncated"):
        keyring.load_certificate()


@pytest.mark.real_time
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@in_loop
async def test_the_web_server_presents_the_last_good_certificate(tmp_path, version):
    async def presented(name):
        _, writer = await asyncio.open_connection(*base.web.bound[0], ssl=tls, server_hostname=name)
        certificate = writer.get_extra_info("ssl_object").getpeercert(True)
        writer.transport.abort()
        return certificate

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode, tls.maximum_version = False, ssl.CERT_NONE, version
    first, second = dated("first", in_days(50)), dated("second", expires_at := in_days(99))
    files = rpc_flags(tmp_path, first)
    async with Stage(tmp_path) as stage:
        master = await stage.master(webserver_enabled=True, webserver_certificate_file=files["rpc_certificate_file"],
                                    webserver_private_key_file=files["rpc_private_key_file"])
        [watch] = (base := master.base).reloader.watches
        for bad, cause in ((second._replace(key=first.key), "MISMATCH"), (dated("old", in_days(-1)), "expired"),
                           (dated("early", 2**33, first_year=2200), "not yet valid"),
                           (dated("unusual", expires_at, curve=ec.SECP256K1), "handshake fails")):
            rpc_flags(tmp_path, bad)
            master.reload_files()
            await until(lambda cause=cause: cause in str(watch.failure))
            assert await presented("") == first.der
        rpc_flags(tmp_path, second)
        await until(lambda: watch.failure is None)
        assert await presented("") == await presented("localhost") == second.der
        assert base.keyring.expiries.first.expires_at == expires_at
        assert "kudu_reload_failed" in await text_at(master.pages_url + "metrics_prometheus", tls=tls)


@in_loop
async def test_a_new_jwks_file_replaces_the_keys_before_their_scheduled_update(tmp_path):
    def publish_key():
        public = jwt.algorithms.ECAlgorithm.to_jwk((key := server_key()).public_key(), as_dict=True)
        (tmp_path / "keys").write_text(json.dumps({"keys": [{**public, "kid": "1"}]}))
        return jwt.encode({"sub": "alice"}, jwt.Key.load(key, "ES256"), "ES256", {"kid": "1"}).encode()

    old = publish_key()
    async with Stage(tmp_path) as stage:
        terms = (await stage.tserver("1", tserver_master_addrs="", enable_jwt_token_auth=True,
                                     jwks_file_path=tmp_path / "keys", jwks_update_frequency_s=DAY)).keyring.terms
        before, new = terms.check_jwt, publish_key()
        await until(lambda: terms.check_jwt is not before)
        assert terms.check_jwt(new) == "alice"
        with pytest.raises(AuthenticationRefused):
            terms.check_jwt(old)


@pytest.mark.real_time
def test_kerberos_reads_new_keys_from_the_keytab_by_itself(tmp_path):
    with running_realm(tmp_path) as realm:
        server = opened(rpc_authentication="required", keytab_file=str(realm.servers), principal=SERVICE)
        for _ in range(2):
            realm.log_in()
            assert visit(server, ConnectionOptions())[0][:2] == ("alice", "kerberos")
            realm.kdc._run("kadmin.local", "ktadd", "-k", str(tmp_path / "next"), SERVICE)      # changes the keys
            (tmp_path / "next").replace(realm.servers)
