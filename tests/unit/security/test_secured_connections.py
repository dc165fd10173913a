"""Whom a server with a keyring lets in, and as who: over real sockets, with real TLS and a real KDC."""
from __future__ import annotations

import gc
import http.server
import json
import subprocess
import sys
import threading
import time
from functools import partial

import jwt
import pytest
from support.rpc.authority import Authority, run_openssl
from support.servers.secured import DAY, SERVICE, authority, introduced, opened, running_realm, showing, token, visit

from kudu_servers.local.kdc import REALM
from kudu_servers.security import certificates
from kudu_servers.security.keyring import Keyring
from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.web_tokens import JwtVerifier
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFormat,
    InvalidArgument,
    KerberosUnavailable,
    NegotiationFailed,
    RpcError,
    ServerNotTrusted,
    TlsRequired,
)
from kudu_storage.rpc import ConnectionOptions, Credentials, EncryptionPolicy, RpcCode
from kudu_storage.rpc.connection import ClientConnection
from kudu_storage.rpc.negotiation import Terms
from kudu_storage.rpc.negotiation.kerberos import ByKerberos
from kudu_storage.rpc.server import ServerConnection

ALICE = {"username": "alice"}
ENCRYPTED = ConnectionOptions(encryption_policy=EncryptionPolicy.REQUIRED)


@pytest.mark.parametrize("wrapped", [False, True])
@pytest.mark.parametrize(("excluded", "version"), [("", "TLSv1.3"), ("TLSv1.3", "TLSv1.2")])
def test_each_authentication_method_works_in_both_tls_modes_and_versions(wrapped, excluded, version):
    server = introduced(rpc_encrypt_loopback_connections=wrapped, rpc_tls_excluded_protocols=excluded)
    claims, alices = ConnectionOptions(user="claimed"), showing(token(authn=ALICE))
    for way, user, options in (("plain", "claimed", claims),
                               ("token", "alice", ConnectionOptions("claimed", credentials=alices)),
                               ("certificate", server.identity.user, introduced().calling(claims))):
        assert visit(server, options) == ((user, way, ""), (way, version, wrapped))


@pytest.mark.parametrize("options", [None, ENCRYPTED], ids=["plain", "encrypted"])
def test_both_sides_free_a_closed_connection_without_the_garbage_collector(options):
    def count():
        return sum(type(one) in (ClientConnection, ServerConnection) for one in gc.get_objects())

    server = introduced()
    gc.disable()
    try:
        before = count()
        visit(server, options)
        assert count() <= before
    finally:
        gc.enable()


def test_encryption_that_is_required_or_disabled_holds_in_both_directions():
    required, disabled = opened(rpc_encryption="required"), opened(rpc_encryption="disabled")
    assert visit(opened(), disabled.calling(ConnectionOptions()))[1].tls_version is None
    for server, caller in ((required, disabled), (disabled, required)):
        with pytest.raises(TlsRequired):
            visit(server, caller.calling(ConnectionOptions()))


def test_untrusted_address_needs_both_tls_and_proof():
    server = introduced()
    for options, says in ((ENCRYPTED, "unauthenticated"), (ConnectionOptions(offer_tls=False), "unencrypted")):
        with pytest.raises(AuthenticationRefused, match=says):
            visit(server, options, trusted_subnets=())
    with_token = ConnectionOptions(credentials=showing(token(authn=ALICE)))
    assert visit(server, with_token, trusted_subnets=())[0].user == "alice"


def test_keys_wait_for_the_first_client_that_encrypts():
    server = Keyring(SecurityOptions())
    server.open(may_wait=True)
    assert visit(server)[1].tls_version is None and server.certificate is None
    assert visit(server, ENCRYPTED)[1].is_encrypted


@pytest.mark.slow
def test_unsecured_local_server_does_not_import_cryptography(tmp_path):
    program = """if True:
        import asyncio, sys
        from kudu_servers.tserver.server import TabletServer
        async def run():
            async with TabletServer(fs_wal_dir=sys.argv[1], tserver_master_addrs="", rpc_bind_addresses="127.0.0.1:0",
                                    webserver_port=0):
                assert not {"cryptography", "gssapi", "jwt"} & set(sys.modules)
        asyncio.run(run())"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True, timeout=120)


@pytest.mark.parametrize("flags", [
    {"rpc_authentication": "required"}, {"rpc_encryption": "yes"}, {"rpc_certificate_file": "c"},
    {"rpc_encryption": "disabled", "keytab_file": "k"}, {"rpc_authentication": "disabled", "keytab_file": "k"},
    {"keytab_file": "/none"}, {"enable_jwt_token_auth": True}, {"jwks_url": "file:///keys"},
    {"rpc_tls_ciphers": "none"}, {"rpc_tls_min_protocol": "SSLv3"},
    {"rpc_tls_min_protocol": "TLSv1.3", "rpc_tls_excluded_protocols": "TLSv1.3"}], ids=str)
def test_flags_that_make_no_secure_server_are_refused_by_name(flags):
    with pytest.raises(InvalidArgument, match=f"--{next(iter(flags))}"):
        opened(**flags)


def changed(signed, **fields):
    signed.MergeFrom(type(signed)(**fields))
    return signed


def test_invalid_tokens_are_refused_with_an_actionable_code():
    server, renew = introduced(rpc_encrypt_loopback_connections=True), RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN
    for signed, says, code in (
            (token(-5, authn=ALICE), "token expired", renew),
            (changed(token(authn=ALICE), token_data=token(authn={"username": "kudu"}).token_data), "signature", renew),
            (changed(token(authn=ALICE), signing_key_seq_num=2), "key expired", renew),
            (changed(token(authn=ALICE), signing_key_seq_num=4), "unknown key", RpcCode.ERROR_UNAVAILABLE),
            (token(authz=ALICE), "non-authentication", RpcCode.FATAL_UNAUTHORIZED),
            (token(authn={}), "name", RpcCode.FATAL_UNAUTHORIZED),
            (token(authn=ALICE, incompatible_features=[7]), "incompatible", RpcCode.FATAL_UNAUTHORIZED)):
        with pytest.raises(NegotiationFailed, match=says) as refused:
            visit(server, ConnectionOptions(credentials=showing(signed)))
        assert refused.value.code == code


# -- certificates ------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("wrapped", [False, True])
def test_certificate_of_another_ca_is_refused_at_either_end(wrapped, caplog):
    caplog.set_level("INFO")
    ours, stranger, other = introduced(rpc_encrypt_loopback_connections=wrapped), opened(), authority("other")
    stranger.certify(other.sign(stranger.request, stranger.identity, DAY), [other.certificate])
    with pytest.raises(ServerNotTrusted):
        visit(stranger, ours.calling(ConnectionOptions()))
    context = stranger.certificate.calling
    context.verify_mode = type(context.verify_mode).CERT_NONE
    with pytest.raises(RpcError):
        visit(ours, stranger.calling(ConnectionOptions()))
    assert "certificate is not trusted" in caplog.text


def test_server_keeps_its_certificate_when_it_is_given_a_wrong_one():
    server, ca = opened(), authority()
    before, good = server.terms.tls, ca.sign(server.request, server.identity, DAY)
    for signed, cas in ((good[:-1], [ca.certificate]), (good, []), (good, [b"x"]),
                        (good, [authority("other").certificate]),
                        (ca.sign(server.request, server.identity, -60), [ca.certificate]),
                        (ca.sign(opened().request, server.identity, DAY), [ca.certificate])):
        with pytest.raises(BadFormat):
            server.certify(signed, cas)
        assert server.terms.tls is before and server.request


def test_certificate_is_asked_for_again_at_half_of_its_life(monkeypatch):
    server, later = introduced(), time.time() + 0.6 * DAY
    assert not server.request
    monkeypatch.setattr(time, "time", lambda: later)
    assert server.request


@pytest.mark.slow
def test_operators_files_prove_the_server_and_no_caller(tmp_path):
    ca = Authority(tmp_path / "ca")
    certificate, plain_key = ca.issue()
    key = tmp_path / "key"
    run_openssl("pkey", "-in", plain_key, "-aes128", "-passout", "pass:open sesame", "-out", key)
    flags = {"rpc_certificate_file": certificate, "rpc_private_key_file": key,
             "rpc_ca_certificate_file": ca.certificate_path, "rpc_private_key_password_cmd": "echo open sesame"}
    server = introduced(**flags)
    credentials = Credentials(authn_token=token(authn=ALICE), trusted_certificates=ca.pem)
    assert visit(server, ConnectionOptions(credentials=credentials))[0].user == "alice"
    assert visit(server, introduced().calling(ConnectionOptions()))[0].authentication == "plain"
    old = dict(zip(flags, ca.issue(end="20210101000000Z"), strict=False))
    for wrong in (old, {"rpc_private_key_file": old["rpc_private_key_file"]}, {"rpc_certificate_file": key},
                  {"rpc_ca_certificate_file": Authority(tmp_path / "other").certificate_path},
                  *({"rpc_private_key_password_cmd": command} for command in ("", "echo sesame", "false sesame"))):
        with pytest.raises((InvalidArgument, BadFormat)) as refused:
            opened(**flags | wrong)
        assert "sesame" not in str(refused.value)
    key.chmod(0o644)
    with pytest.raises(InvalidArgument, match="world-readable"):
        opened(**flags)


# -- JSON Web Tokens ---------------------------------------------------------------------------------------------------
def issuer(path):
    key = certificates.server_key()
    public = jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
    path.write_text(json.dumps({"keys": [{**public, "kid": "1"}]}))
    return partial(jwt.encode, key=jwt.Key.load(key, "ES256"), algorithm="ES256", headers={"kid": "1"})


def test_jwt_names_its_subject_only_if_the_issuers_key_has_signed_it(tmp_path):
    issue, alice = issuer(tmp_path / "keys"), {"sub": "alice"}
    server = introduced(enable_jwt_token_auth=True, jwks_file_path=tmp_path / "keys")
    trusted = certificates.x509.load_der_x509_certificate(authority().certificate).public_bytes(certificates.keys.PEM)

    def come_with(text):
        return visit(server, ConnectionOptions(credentials=Credentials(jwt=text, trusted_certificates=trusted)))[0]

    assert come_with(issue(alice)) == ("alice", "jwt", "")
    for wrong in ("x", issue({}), issue({"sub": "\ud800"}), issue({**alice, "exp": 1}),
                  issue(alice, headers={"kid": "2"}), issue(alice, key=None, algorithm="none"),
                  issue(alice, key=jwt.Key.load("k" * 32, "HS256"), algorithm="HS256"),
                  issuer(tmp_path / "other")(alice)):
        with pytest.raises(AuthenticationRefused, match="FATAL_INVALID_JWT"):
            come_with(wrong)


@pytest.mark.real_time
def test_key_set_is_fetched_again_and_outlasts_its_issuers_trouble(tmp_path):
    path, alice = tmp_path / "keys", {"sub": "alice"}
    old = issuer(path)(alice)
    with http.server.HTTPServer(("127.0.0.1", 0), partial(http.server.SimpleHTTPRequestHandler,
                                                          directory=tmp_path)) as web:
        threading.Thread(target=web.serve_forever, args=(0.01,)).start()
        try:
            verifier = JwtVerifier(SecurityOptions(jwks_url=f"http://127.0.0.1:{web.server_port}/keys",
                                                   jwks_update_frequency_s=0))
            path.write_text("[]")
            assert verifier.user_of(old) == verifier.user_of(issuer(path)(alice)) == "alice"
            with pytest.raises(AuthenticationRefused):
                verifier.user_of(old)
        finally:
            web.shutdown()


# -- Kerberos ----------------------------------------------------------------------------------------------------------
@pytest.fixture(scope="module")
def realm(tmp_path_factory):
    with running_realm(tmp_path_factory.mktemp("realm")) as realm:
        yield realm


@pytest.fixture
def kerberos(realm):
    realm.log_in()
    return {"rpc_authentication": "required", "keytab_file": str(realm.servers), "principal": SERVICE}


@pytest.mark.real_time
@pytest.mark.parametrize("options", [{}, {"offer_tls": False}, {"encryption_policy": EncryptionPolicy.REQUIRED}])
def test_ticket_names_the_user_whatever_the_client_claims(kerberos, options):
    assert visit(opened(**kerberos), ConnectionOptions("kudu", **options))[0] == ("alice", "kerberos", f"alice@{REALM}")


@pytest.mark.real_time
def test_servers_know_each_other_by_keytab_and_then_by_certificate(kerberos):
    server = introduced(**kerberos)
    for caller, way in ((opened(**kerberos), "kerberos"), (introduced(**kerberos), "certificate")):
        assert visit(server, caller.calling(ConnectionOptions()))[0] == ("kudu", way, f"{SERVICE}@{REALM}")
    with pytest.raises(AuthenticationRefused, match="requires authentication"):
        visit(opened(), server.calling(ConnectionOptions()))


@pytest.mark.real_time
def test_claimed_name_is_refused_where_authentication_is_required(kerberos, monkeypatch):
    monkeypatch.setattr(Terms, "choose_mechanisms", lambda *_: ["PLAIN"])
    with pytest.raises(AuthenticationRefused, match="expected the mechanism GSSAPI"):
        visit(opened(**kerberos), ConnectionOptions("kudu"))


@pytest.mark.real_time
def test_ticket_for_another_service_is_refused(kerberos, realm):
    realm.keytab("other/127.0.0.1")
    with pytest.raises(AuthenticationRefused, match="Not authorized: Kerberos"):
        visit(opened(**kerberos), ConnectionOptions(sasl_protocol_name="other"))


@pytest.mark.real_time
@pytest.mark.parametrize("sealed", [lambda way: b"", lambda way: b"nonsense",
                                    lambda way: bytes(4) + way._sign(b"old nonce")])
def test_ticket_without_the_fresh_nonce_opens_nothing(kerberos, monkeypatch, sealed):
    monkeypatch.setattr(ByKerberos, "sealed_nonce", sealed)
    with pytest.raises(RpcError):
        visit(opened(**kerberos))


@pytest.mark.real_time
def test_principal_that_the_keytab_lacks_stops_the_start(kerberos):
    with pytest.raises(KerberosUnavailable, match="cannot log in as alice"):
        opened(**kerberos | {"principal": "alice"})


@pytest.mark.real_time
def test_principals_of_other_realms_are_users_only_by_a_rule(kerberos, realm, tmp_path, monkeypatch):
    rule = r"auth_to_local = RULE:[1:$1@$0](.*@FRIEND)s/@.*/-friend/"
    (tmp_path / "conf").write_text((realm.kdc.directory / "krb5.conf").read_text().replace("}", f"{rule}\n}}"))
    monkeypatch.setenv("KRB5_CONFIG", str(tmp_path / "conf"))
    user_of = opened(**kerberos).terms.keytab.user_of
    assert (user_of("bob@FRIEND"), user_of(f"bob/admin@{REALM}")) == ("bob-friend", "bob")
    for stranger in ("kudu/host@OTHER", f"kudu/host@OTHER\\@{REALM}"):
        assert user_of(stranger) == stranger
