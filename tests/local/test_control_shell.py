"""`test mini_cluster`. Upstream's own harnesses drive it in tests/upstream."""
import contextlib
import io
import json
import os
import random
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kudu_servers.local.control_shell import MESSAGE_BYTES_MAX, serve
from kudu_servers.local.issuer import Issuer
from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.web_tokens import JwtVerifier
from kudu_storage.client import connect
from kudu_storage.errors import AuthenticationRefused, InvalidArgument


def served(data: bytes, *, is_json: bool) -> bytes:
    responses = io.BytesIO()
    serve(io.BytesIO(data), responses, is_json=is_json, engine="ours")
    return responses.getvalue()


def test_a_cluster_obeys_and_takes_only_its_own_files_with_it(tmp_path: Path) -> None:
    def ask(**request: Any) -> Any:
        print(json.dumps(request), file=shell.stdin, flush=True)
        return json.loads(shell.stdout.readline())

    (tmp_path / "mine").touch()
    master = {"id": {"type": "MASTER", "index": 0}}
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "test", "mini_cluster"], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE, text=True) as shell:
        assert ask(create_cluster={"numTservers": 2, "clusterRoot": str(tmp_path)}) == ask(startCluster={}) == {}
        (described,) = ask(get_masters={})["getMasters"]["masters"]
        address = described["boundRpcAddress"]["host"], described["boundRpcAddress"]["port"]
        assert described["id"] == master["id"] and len(ask(get_tservers={})["getTservers"]["tservers"]) == 2
        assert ask(pause_daemon=master) == ask(resume_daemon=master) == {}
        assert ask(set_daemon_flag={**master, "flag": "v", "value": "x"})["error"]["code"] == "REMOTE_ERROR"
        for stop, start, which in (("stop_daemon", "start_daemon", master), ("stop_cluster", "start_cluster", {})):
            assert ask(**{stop: which}) == {}
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(address)
            assert ask(**{start: which}) == {}
            with connect(*address) as client:
                assert client.list_tables() == []
    assert shell.returncode == 0 and os.listdir(tmp_path) == ["mine"]


def test_a_wrong_request_gets_an_error_and_the_next_is_served() -> None:
    talk = [('{"startCluster": {}}', "NOT_FOUND"), ("{}", "INVALID_ARGUMENT"), ("3", "INVALID_ARGUMENT"),
            ('{"\\ud800": 1}', "INVALID_ARGUMENT"), ("[" * 9999, "INVALID_ARGUMENT"),
            ('{"createCluster": {"numMasters": -1}}', "INVALID_ARGUMENT"),
            ('{"createCluster": {"clusterRoot": "\\u0000"}}', "INVALID_ARGUMENT"),
            ('{"createCluster": {"enableRanger": "true"}}', "NOT_SUPPORTED"),
            ('{"createCluster": {}}', None), ('{"createCluster": {}}', "INVALID_ARGUMENT"),
            ('{"stopDaemon": {}}', "INVALID_ARGUMENT"), ('{"kinit": {}}', "NOT_FOUND"),
            ('{"stopDaemon": {"id": {"type": "TSERVER", "index": 9}}}', "NOT_FOUND"),
            ('{"destroyCluster": {}}', None), ('{"getMasters": {}}', "NOT_FOUND")]
    lines = served("".join(f"{request}\n" for request, _ in talk).encode(), is_json=True).splitlines()
    assert [json.loads(line).get("error", {}).get("code") for line in lines] == [code for _, code in talk]


@pytest.mark.parametrize(("flags", "code"), [
    ([], None), (["--rpc-authentication=disabled"], "NOT_SUPPORTED"),
    (["--rpc_authentication=disabled", "--rpc_authentication=optional"], None)])
def test_oidc_options_enable_jwts_unless_the_test_disables_security(flags: list[str], code: str | None) -> None:
    talk = [{"createCluster": {"numTservers": 0, "miniOidcOptions": {}, "extraMasterFlags": flags}},
            {"startCluster": {}}, {"createJwt": {"accountId": "account", "subject": "ada"}}]
    lines = served("".join(f"{json.dumps(request)}\n" for request in talk).encode(), is_json=True).splitlines()
    assert [json.loads(line).get("error", {}).get("code") for line in lines] == [None, None, code]


def test_a_server_takes_only_the_valid_token() -> None:
    with contextlib.closing(Issuer()) as issuer:
        verifier = JwtVerifier(SecurityOptions(jwks_file_path=issuer.flags[1].partition("=")[2]))
        assert verifier.user_of(issuer.token("account", "ada", is_valid=True).encode()) == "ada"
        with pytest.raises(AuthenticationRefused, match="failed to verify signature"):
            verifier.user_of(issuer.token("account", "ada", is_valid=False).encode())


def test_protobuf_messages_are_length_prefixed() -> None:
    create, get_masters = b"\0\0\0\x04\x0a\x02\x08\x03", b"\0\0\0\x02\x3a\x00"
    assert served(create + get_masters + create[:-1], is_json=False) == b"\0\0\0\0" + b"\0\0\0\x02\x12\x00"


@pytest.mark.parametrize("is_json", [True, False])
def test_corrupt_requests_get_a_response_and_long_ones_are_refused(is_json: bool) -> None:
    luck = random.Random(1)
    good = (b'{"setDaemonFlag": {"id": {"type": 1, "index": 0}, "flag": "v"}}' if is_json
            else b"\x62\x09\x0a\x04\x08\x01\x10\x00\x12\x01v")
    for _ in range(500):
        data = bytearray(good)
        data[luck.randrange(len(data))] = luck.choice([luck.randrange(256), luck.choice(good)])
        assert served(data if is_json else len(data).to_bytes(4, "big") + data, is_json=is_json)
    with pytest.raises(InvalidArgument, match=str(MESSAGE_BYTES_MAX)):
        served(b"x" * (MESSAGE_BYTES_MAX + 1), is_json=is_json)
