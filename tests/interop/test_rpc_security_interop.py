"""Our client against real servers that encrypt, want tokens or JWTs, and refuse what is none."""
import asyncio
import base64
import json
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.real_kudu import oracle
from support.rpc.authority import Authority, run_openssl
from support.rpc.conversation import GENERIC, talk
from support.servers.master_responses import connect_response
from support.waiting import wait_until

from kudu_storage.common.protos import message_class
from kudu_storage.errors import AuthenticationRefused, ServerNotTrusted, TlsRequired, TokenRefused
from kudu_storage.rpc import Channel, ConnectionOptions, Credentials, EncryptionPolicy, Proxy, RpcCode
from kudu_storage.rpc.connection import ClientConnection

INSIDE = ("--rpc_encryption=required", "--rpc_encrypt_loopback_connections")
SignedTokenPB: Any = message_class("kudu.security.SignedTokenPB")


def logged_in(master: oracle.Server, **options: Any) -> Credentials:
    """With a token that the master gave."""
    credentials = Credentials()
    assert credentials.adopt(talk(master, connect_response, **options))
    return credentials


@pytest.fixture(scope="module")
def cluster(kudu: oracle.KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[oracle.MiniCluster]:
    """All its connections are inside of TLS."""
    with oracle.MiniCluster(kudu, tmp_path_factory.mktemp("secure"), master_flags=INSIDE,
                            tserver_flags=INSIDE) as cluster:
        credentials = logged_in(cluster.master)
        wait_until(lambda: talk(cluster.tservers[0], credentials=credentials).authentication == "token",
                        "the tablet server to take tokens")
        yield cluster


@pytest.mark.parametrize(("flags", "version", "is_encrypted"), [
    ((), "TLSv1.3", False),
    (("--rpc_encryption=required",), "TLSv1.3", False),
    (INSIDE, "TLSv1.3", True),
    ((*INSIDE, "--rpc_tls_excluded_protocols=TLSv1.3"), "TLSv1.2", True),
    (("--rpc_tls_excluded_protocols=TLSv1.3",), "TLSv1.2", False),
], ids=lambda value: " ".join(value) if isinstance(value, tuple) else str(value))
def test_the_client_connects_to_a_real_master_in_each_tls_mode(kudu: oracle.KuduBinaries, tmp_path: Path,
                                                               flags: tuple[str, ...], version: str,
                                                               is_encrypted: bool) -> None:
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", flags)
    master.start()
    try:
        assert talk(master) == ("plain", version, is_encrypted)
        credentials = logged_in(master)
        assert talk(master, credentials=credentials) == ("token", version, is_encrypted)
        required = {"encryption_policy": EncryptionPolicy.REQUIRED, "require_authentication": True}
        assert talk(master, credentials=credentials, **required) == ("token", version, True)
        with pytest.raises(AuthenticationRefused, match="requires authentication"):
            talk(master, require_authentication=True)
    finally:
        master.stop()
    # It logs a broken line as a warning, and a connection that was closed in due form not at all.
    assert "recv error" not in master.log_text()


def test_real_master_without_tls_is_refused_where_it_is_required(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master",
                           ["--rpc_encryption=disabled", "--rpc_authentication=disabled"])
    master.start()
    try:
        for policy in (EncryptionPolicy.REQUIRED_REMOTE, EncryptionPolicy.REQUIRED):
            with pytest.raises(TlsRequired, match=policy.name):
                talk(master, encryption_policy=policy)
        assert talk(master) == ("plain", None, False)
    finally:
        master.stop()


def test_token_of_the_master_opens_the_tablet_server(cluster: oracle.MiniCluster) -> None:
    credentials = logged_in(cluster.master)
    assert talk(cluster.tservers[0], credentials=credentials, require_authentication=True) == ("token", "TLSv1.3", True)
    assert talk(cluster.master, connect_response, credentials=credentials).HasField("authn_token") is False
    assert talk(cluster.master, connect_response, credentials=credentials,
                show_token=False).HasField("authn_token") is True


def test_rows_come_whole_through_tls(cluster: oracle.MiniCluster) -> None:
    rows = 40_000
    cluster.loadgen("--keep_auto_table", f"--num_rows_per_thread={rows}", "--num_threads=1", "--string_len=500",
                    "--table_num_replicas=1", "--table_num_hash_partitions=1", "--table_num_range_partitions=1")

    async def scan(connection: ClientConnection) -> tuple[int, int, int]:
        proxy = Proxy(connection, "kudu.tserver.TabletServerService")
        (tablet,) = (await proxy.call("ListTablets")).message.status_and_schema
        request = message_class("kudu.tserver.ScanRequestPB")(call_seq_id=0, batch_size_bytes=8 << 20)
        request.new_scan_request.tablet_id = tablet.tablet_status.tablet_id.encode()
        for column in tablet.schema.columns:
            request.new_scan_request.projected_columns.add().CopyFrom(column)
            request.new_scan_request.projected_columns[-1].ClearField("id")
        found = size = largest = 0
        while True:
            response = await proxy.call("Scan", request)
            assert not response.message.HasField("error"), response.message.error
            found += response.message.data.num_rows
            largest = max(largest, *map(len, response.sidecars))
            size += sum(map(len, response.sidecars))
            if not response.message.has_more_results:
                return found, size, largest
            request = type(request)(scanner_id=response.message.scanner_id or request.scanner_id,
                                    call_seq_id=request.call_seq_id + 1, batch_size_bytes=8 << 20)

    found, size, largest = talk(cluster.tservers[0], scan, credentials=logged_in(cluster.master))
    assert found == rows and size > rows * 500 and largest > 4 << 20


# -- refusals ----------------------------------------------------------------------------------------------------------
def test_real_server_refuses_a_token_that_was_changed(cluster: oracle.MiniCluster) -> None:
    held = logged_in(cluster.master).held
    token = SignedTokenPB.FromString(held.authn_token)
    changed = {
        "its signature": SignedTokenPB(token_data=token.token_data, signature=bytes(len(token.signature)),
                                       signing_key_seq_num=token.signing_key_seq_num),
        "its contents": SignedTokenPB(token_data=b"\xff", signature=token.signature,
                                      signing_key_seq_num=token.signing_key_seq_num),
    }
    for what, garbage in changed.items():
        credentials = Credentials(authn_token=garbage, ca_certificates=held.ca_certificates)
        with pytest.raises(TokenRefused, match="FATAL_INVALID_AUTHENTICATION_TOKEN") as refused:
            talk(cluster.tservers[0], credentials=credentials)
        assert refused.value.code == RpcCode.FATAL_INVALID_AUTHENTICATION_TOKEN and refused.value.retry, what


def test_real_server_refuses_an_expired_token_until_there_is_a_new_one(
        kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", [*INSIDE, "--authn_token_validity_seconds=2"])
    master.start()
    try:
        credentials = logged_in(master)

        def refused() -> TokenRefused | None:
            try:
                talk(master, credentials=credentials)
            except TokenRefused as error:
                return error
            return None

        assert "expired" in str(wait_until(refused, "the token to expire", 30))
        assert credentials.adopt(talk(master, connect_response, credentials=credentials, show_token=False))
        assert talk(master, credentials=credentials).authentication == "token"
    finally:
        master.stop()


def test_real_server_of_another_cluster_never_sees_the_token(cluster: oracle.MiniCluster, tmp_path: Path) -> None:
    held = logged_in(cluster.master).held
    other = Authority(tmp_path / "ca")
    with pytest.raises(ServerNotTrusted, match="no trusted CA"):
        talk(cluster.tservers[0], credentials=Credentials(authn_token=held.authn_token, ca_certificates=[other.der]))


def test_a_real_server_that_requires_authentication_refuses_a_plain_client(kudu: oracle.KuduBinaries,
                                                                           tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("server", key=("rsa:2048",))
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", [
        "--rpc_authentication=required", "--rpc_encryption=required", f"--rpc_certificate_file={certificate}",
        f"--rpc_private_key_file={key}", f"--rpc_ca_certificate_file={authority.certificate_path}"])
    master.start()
    try:
        with pytest.raises(AuthenticationRefused) as refused:
            talk(master)
        assert refused.value.code == RpcCode.FATAL_UNAUTHORIZED
    finally:
        master.stop()


# -- JWTs --------------------------------------------------------------------------------------------------------------
def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """Signs JWTs with a key that servers read from a file."""

    def __init__(self, directory: Path) -> None:
        self.key_path, self.keys_path = directory / "issuer.key", directory / "jwks.json"
        run_openssl("genrsa", "-out", self.key_path, "2048")
        modulus = run_openssl("rsa", "-in", self.key_path, "-noout", "-modulus").partition(b"=")[2].strip()
        key = {"kty": "RSA", "kid": "one", "alg": "RS256", "n": base64url(bytes.fromhex(modulus.decode())), "e": "AQAB"}
        self.keys_path.write_text(json.dumps({"keys": [key]}))

    def jwt(self, user: str, valid_s: int = 3600) -> str:
        head = {"alg": "RS256", "typ": "JWT", "kid": "one"}
        body = {"sub": user, "iss": "test", "exp": int(time.time()) + valid_s}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in (head, body))
        return f"{signed}.{base64url(run_openssl('dgst', '-sha256', '-sign', self.key_path, data=signed.encode()))}"


def test_real_master_takes_a_jwt_and_refuses_a_wrong_one(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    master = oracle.Server(kudu, "kudu-master", tmp_path / "master", [
        *INSIDE, "--enable_jwt_token_auth", f"--jwks_file_path={issuer.keys_path}"])
    master.start()
    try:
        trusted = [ssl.DER_cert_to_PEM_cert(der) for der in talk(master, connect_response).ca_cert_der]
        right = Credentials(jwt=issuer.jwt("alice"), trusted_certificates=trusted)
        assert talk(master, credentials=right, require_authentication=True) == ("jwt", "TLSv1.3", True)
        for wrong in (issuer.jwt("alice", valid_s=-3600), issuer.jwt("alice")[:-9] + "AAAAAAAAA", "no JWT"):
            with pytest.raises(AuthenticationRefused, match="FATAL_INVALID_JWT") as refused:
                talk(master, credentials=Credentials(jwt=wrong, trusted_certificates=trusted))
            assert refused.value.code == RpcCode.FATAL_INVALID_JWT
    finally:
        master.stop()


def test_rpcs_sent_before_the_connection_is_open_get_responses(cluster: oracle.MiniCluster) -> None:
    """They leave right behind the connection context, which a server reads by itself."""
    async def run() -> int:
        assert cluster.master.address is not None
        host, _, port = cluster.master.address.partition(":")
        channel = Channel(host, int(port), ConnectionOptions(encryption_policy=EncryptionPolicy.REQUIRED))
        try:
            calls = [Proxy(channel, GENERIC).call("GetStatus") for _ in range(3)]
            return len(await asyncio.gather(*calls))
        finally:
            await channel.close()

    assert asyncio.run(run()) == 3
