"""A group of nodes is an ordinary cluster for the doctor, SQL, change streams and backups, also under TLS."""
import pytest
from support.commands import run_ours, succeeds
from support.rpc.authority import Authority
from support.servers.roles import POLICY, send

from kudu_storage import Tls, changes
from kudu_storage.errors import RemoteError

pytestmark = pytest.mark.slow


@pytest.fixture
def certify(tmp_path, monkeypatch):
    """A function that gives the commands a certificate with some name, and returns it. That of the nodes is `db`."""
    authority = Authority(tmp_path / "ca")

    def certify(name):
        certificate, key = authority.issue(name)
        arguments = {"certificate": certificate, "key": key, "ca": authority.certificate_path, "members": "db"}
        for argument, value in arguments.items():
            monkeypatch.setenv(f"KUDU_STORAGE_TLS_{argument.upper()}", str(value))
        return Tls(**arguments)

    return certify


@pytest.fixture(params=["plain", "tls"])
def table(request, nodes):
    return nodes.found(tls=request.getfixturevalue("certify")("db") if request.param == "tls" else None)


def test_the_doctor_says_which_certificate_it_needs(nodes, certify):
    nodes.found(tls=certify("db"))
    certify("operator")
    done = run_ours("cluster", "doctor", nodes["a"].masters)
    assert done.returncode == 1 and "a member's certificate" in " ".join(done.stdout.split())


def test_any_user_may_ask_for_a_description_but_only_servers_announce_addresses(nodes):
    nodes.found("a")
    assert b'"table": "t"' in send(nodes["a"].masters, "stranger", "kudu_storage.NodeService", "Describe", b"")
    with pytest.raises(RemoteError, match=r"(?i)not.authorized"):
        send(nodes["a"].masters, "stranger", "kudu_storage.RelocationService", "AnnounceAddress", b"")


def test_a_description_does_not_name_the_tables_that_a_policy_hides(nodes, tmp_path):
    (policy := tmp_path / "policy.toml").write_text(POLICY)
    nodes.found("a", flags={"authz_policy_file": policy, "rpc_authentication": "optional"})
    nodes.healthy_status("a")
    with pytest.raises(RemoteError, match=r"(?i)not.authorized"):
        send(nodes["a"].masters, "stranger", "kudu_storage.NodeService", "Describe", b"")


def test_the_doctor_is_content(table, nodes):
    done = run_ours("cluster", "doctor", nodes["a"].masters)
    assert (done.returncode, done.stdout) == (0, "The cluster is healthy.\n"), done.stdout


def test_sql_writes_and_a_change_stream_follows(table, nodes):
    pytest.importorskip("duckdb")

    def upserted(since):
        with nodes["c"].table("t").changes(since=since, follow=False) as stream:
            events = list(stream)
        rows = [row for event in events if isinstance(event, changes.Upserted) for row in event.rows.tuples()]
        return sorted(rows), events[-1]

    rows, checkpoint = upserted(None)
    assert rows == [(key, "first") for key in range(3)]
    nodes["b"].client.sql("UPDATE t SET value = 'second' WHERE id = 1; CREATE TABLE u (id BIGINT PRIMARY KEY);"
                          "INSERT INTO u SELECT id FROM t WHERE value = 'first'", writable=True)
    assert nodes["a"].client.sql("SELECT id FROM u ORDER BY id").fetchall() == [(0,), (2,)]
    assert upserted(checkpoint)[0] == [(1, "second")]


def test_a_table_is_backed_up_and_restored(table, nodes, tmp_path):
    pytest.importorskip("pyarrow")
    masters, backups = nodes["a"].masters, str(tmp_path / "backups")
    succeeds("table", "backup", masters, "t", backups)
    table.delete(1)
    assert "incremental" in succeeds("table", "backup", masters, "t", backups)
    succeeds("table", "restore", backups, masters, "--new_table_name", "restored")
    assert nodes["b"].table("restored").get_many(range(3)) == [(0, "first"), None, (2, "first")]
