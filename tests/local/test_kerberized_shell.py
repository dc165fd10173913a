"""`test mini_cluster` with Kerberos: the realm, users and requests that Kudu's test harnesses expect."""
import json
import os
import subprocess
import sys

import pytest
from support.servers.secured import kerberos_home

from kudu_servers.local.kdc import MiniKdc
from kudu_storage.client import connect
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotAuthorized, NotFound


def test_a_kerberized_cluster_admits_the_harnesses_users_only(tmp_path, monkeypatch):
    def ask(**request):
        print(json.dumps(request), file=shell.stdin, flush=True)
        return json.loads(shell.stdout.readline())

    def tables():
        with connect(address["host"], address["port"], sasl_protocol_name="oryx") as client:
            return client.list_tables()

    pytest.importorskip("gssapi", reason="needs the package gssapi; run .ci/fetch-kerberos")
    monkeypatch.setenv("KRB5_DIR", kerberos_home())
    root = tmp_path / "root"
    kdc, master = {"id": {"type": "KDC"}}, {"id": {"type": "MASTER", "index": 0}}
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "test", "mini_cluster"], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE, text=True) as shell:
        created = ask(create_cluster={"enableKerberos": True, "principal": "oryx", "clusterRoot": str(root)})
        if created.get("error", {}).get("code") == "NOT_FOUND":
            pytest.skip(created["error"]["message"])
        assert created == ask(start_cluster={}) == {}
        address = ask(get_masters={})["getMasters"]["masters"][0]["boundRpcAddress"]
        for name, value in ask(get_kdc_env_vars={})["getKdcEnvVars"]["envVars"].items():
            monkeypatch.setenv(name, value)
        assert tables() == []

        assert ask(kinit={"username": "joe-interloper"}) == {}
        with pytest.raises(ClusterError, match="unauthorized access"):
            tables()
        assert ask(kdestroy={}) == {}
        with pytest.raises(KuduNotAuthorized, match="ticket"):
            tables()
        assert ask(set_daemon_flag={**master, "flag": "v", "value": "0"}) == {}     # The shell has a login of its own.

        assert ask(kinit={"username": "mallory"})["error"]["code"] == "NOT_FOUND"
        assert ask(stop_daemon=kdc) == {}
        assert "error" in ask(kinit={"username": "test-user"})
        assert ask(start_daemon=kdc) == ask(kinit={"username": "test-user"}) == {}
        assert tables() == []
    assert shell.returncode == 0 and os.listdir(tmp_path) == []


def test_a_lifetime_cannot_add_lines_to_the_configuration(tmp_path):
    with pytest.raises(InvalidArgument, match="not a Kerberos duration"):
        MiniKdc(tmp_path, ticket_lifetime="1h\n[realms]")
    assert os.listdir(tmp_path) == []


def test_a_missing_installation_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    with pytest.raises(NotFound, match="krb5kdc of MIT Kerberos"):
        MiniKdc(tmp_path)
