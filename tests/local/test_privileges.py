"""A policy file on running masters: what clients may do, its reloading, and the signs that it is not in effect."""
from __future__ import annotations

import asyncio
import dataclasses
import enum
import json
import re

import pytest
from support.commands import refusal, run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.servers.roles import POLICY, as_user, cluster_with_policy
from support.servers.web_pages import text_at
from support.waiting import in_loop, wait_until

from kudu_servers.local import engines
from kudu_servers.local.tables import create_table
from kudu_servers.master import Master
from kudu_storage.changes import Upserted
from kudu_storage.errors import ClusterError, InvalidArgument, KuduNotAuthorized, KuduNotFound

pytestmark = pytest.mark.slow
FULL_POLICY = POLICY + """
[grants.some_columns]
users = ["analyst", "editor"]
tables = ["db.*"]
actions = ["select"]
columns = ["id", "n*"]

[grants.edit]
users = ["editor"]
tables = ["db.*"]
actions = ["update"]

[grants.load]
users = ["loader"]
tables = ["db.*"]
actions = ["insert"]

[grants.give_away]
owner = true
tables = ["*"]
actions = ["delegate_admin"]
"""
ENFORCES = "tserver_enforce_access_control"


@pytest.fixture(scope="module")
def policy(tmp_path_factory):
    (path := tmp_path_factory.mktemp("files") / "policy.toml").write_text(FULL_POLICY)
    return path


@pytest.fixture(scope="module")
def cluster(policy):
    with cluster_with_policy(policy, master_flags={"authz_token_validity_seconds": 3}, web=True) as started:
        yield started


@pytest.fixture
def table(cluster, policy):
    with connect(cluster, "owner") as client:
        yield fill_table(client)
    policy.write_text(FULL_POLICY)
    succeeds("master", "authz_cache", "refresh", cluster.master_addresses)
    succeeds("table", "delete", cluster.master_addresses, "db.t")


def connect(cluster, user):
    with as_user(user):
        return cluster.connect()


def fill_table(client):
    table = create_table(client, "db.t", {"id": "int64 key", "n": "int64", "salary": "int64"}, buckets=2)
    for key in range(4):
        write(table, table.new_insert((key, key, 100 - key)))
    return table


def write(table, operation):
    session = table.client.new_session(timeout_ms=60_000)
    session.apply(operation)
    try:
        session.flush()
    except ClusterError as error:
        error.add_note(str([str(one) for one in session.get_pending_errors()[0]]))
        raise


def is_refused(action):
    try:
        action()
    except Exception as error:      # DuckDB wraps the client's errors
        assert "Not authorized" in f"{error} {getattr(error, '__notes__', '')}"
        return True
    return False


def metric(master, name):
    lines = asyncio.run(text_at(f"{master.url}metrics_prometheus")).splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"kudu_{name}"))


def doctor(cluster):
    done = run_ours("cluster", "doctor", cluster.master_addresses)
    return done.returncode, " ".join(done.stdout.split())


@pytest.mark.parametrize("remedy", ["write", "alter"])
def test_a_user_who_may_not_alter_writes_objects_once_their_enums_are_recorded_as_advised(cluster, table, remedy):
    level = enum.Enum("Level", "LOW HIGH")
    entry = dataclasses.make_dataclass("Entry", [("id", int), ("n", level)])
    with connect(cluster, "loader") as client:
        with pytest.raises(KuduNotAuthorized, match="have a user who may alter the table write one") as refused:
            (loading := client.table("db.t")).insert(entry(10, level.HIGH))
        assert table.get(10) is None
        if remedy == "write":
            table.insert(entry(11, level.LOW))
        else:
            alterer = table.client.new_table_alterer(table)
            eval("alterer." + re.search(r"alter_column\(.*\)", refused.value.advice)[0])
            alterer.alter()
        loading.insert(entry(10, level.HIGH))
    assert table.get_object(entry, 10).n is level.HIGH


def test_a_user_of_some_columns_reads_those_and_no_others(cluster, table, tmp_path):
    with connect(cluster, "analyst") as client:
        seen = client.table("db.t")
        assert table.scan(table["id"] == 1, ["salary"]).read_all_tuples() == [(99,)]    # the server caches this plan
        assert seen.scan(seen["id"] == 1, ["n"]).read_all_tuples() == [(1,)]
        assert client.sql('SELECT sum(n), count(id) FROM "db.t"').fetchall() == [(6, 4)]
        assert client.sql('SELECT id FROM "db.t" WHERE n > 0 ORDER BY n DESC LIMIT 1').fetchall() == [(3,)]
        for query in ('* FROM "db.t"', 'count(*) FROM "db.t"', 'max(salary) FROM "db.t"',
                      'id FROM "db.t" WHERE salary > 1000', 'id FROM "db.t" ORDER BY salary LIMIT 1'):
            assert is_refused(lambda query=query: client.sql(f"SELECT {query}").fetchall()), query
        for action in (seen.scan(seen["id"] == 1, ["salary"]).read_all_tuples, lambda: seen.get(1), seen.count,
                       lambda: seen.get_many([1, 2]), lambda: list(seen.changes(follow=False))):
            assert is_refused(action)
    with as_user("analyst"):
        exported = succeeds("table", "export", cluster.master_addresses, "db.t", "--columns=n")
        assert sorted(exported.split()) == ["0", "1", "2", "3", "n"]
        assert "column 'salary'" in refusal("table", "backup", cluster.master_addresses, "db.t", str(tmp_path))
        assert not list(tmp_path.rglob("*.parquet"))


def test_a_refusal_names_what_its_user_lacks(cluster, table):
    with connect(cluster, "analyst") as analyst, connect(cluster, "loader") as loader:
        with pytest.raises(ClusterError, match=r"such as count\(\*\), counts as reading all columns.* 'salary'"):
            analyst.table("db.t").count()
        seen = loader.table("db.t")
        for operation, text in ((seen.new_upsert((1, 1, 1)), "but the user lacks UPDATE"),
                                (seen.new_delete({"id": 1}), "lacks the privilege DELETE")):
            with pytest.raises(ClusterError) as raised:
                write(seen, operation)
            assert text in str(raised.value.__notes__)
    with as_user("owner"):
        for command in (("cluster", "ksck"), ("cluster", "rebalance"), ("cluster", "moves", "list")):
            assert "administrator privileges" in refusal(*command, cluster.master_addresses), command


def test_an_added_or_renamed_column_has_the_grants_of_its_new_name(cluster, table):
    with connect(cluster, "analyst") as client:
        alterer = table.client.new_table_alterer(table)
        alterer.alter_column("n", "rank")
        alterer.add_column("number", "int64", default=7)
        alterer.alter()
        seen = client.table("db.t")
        assert seen.scan(None, ["number"]).read_all_tuples() == [(7,)] * 4
        assert is_refused(seen.scan(None, ["rank"]).read_all_tuples)


def test_writes_that_return_stored_values_need_select_too(cluster, table):
    table.client.new_table_alterer(table).set_version_column("n").alter()
    with connect(cluster, "writer") as writer, connect(cluster, "reader") as reader:
        for seen in (reader.table("db.t"), writer.table("db.t")):
            assert is_refused(lambda seen=seen: seen.increment(1, {"salary": 1}))
            assert is_refused(lambda seen=seen: write(seen, seen.new_delete({"id": 1}, expect={"salary": 99})))
        for row in ((2, 9, 50), (2, 8, 60)):
            write(seen, seen.new_upsert(row))
    assert table.increment(1, {"salary": 1}) == {"salary": 100} and table.get(2)["salary"] == 50


def test_a_statement_needs_select_only_on_the_columns_that_it_reads(cluster, table, monkeypatch):
    with connect(cluster, "editor") as editor:
        seen = editor.table("db.t")
        assert seen.update_where(seen["n"] < 2, {"salary": 1}) == 2
        # The server checks the write by itself, here after another user's scan.
        monkeypatch.setattr(type(seen), "_scan_keys", lambda _, change, timeout: table.scan(None, change.read.names))
        assert is_refused(lambda: seen.update_where(seen["salary"] > 0, {"n": 9}))


def test_lists_and_errors_reveal_only_what_the_user_may_see(cluster, table):
    def listed(user):
        with as_user(user):
            return succeeds("table", "list", cluster.master_addresses, "--show_table_info").split()

    wait_until(lambda: "live_row_count:4" in listed("reader"), "the row count")
    assert "live_row_count:0" in listed("analyst") and not listed("none")
    with as_user("none"):
        for *command, after in (("table", "describe", ()), ("privileges", "check", ("select",))):
            used, free = (run_ours(*command, cluster.master_addresses, *after, name) for name in ("db.t", "db.u"))
            assert used.returncode == 1 and str(used) == str(free).replace("db.u", "db.t")
    with pytest.raises(KuduNotFound):
        table.client.table("db.u")


def test_an_owner_who_gives_a_table_away_learns_that_it_was_altered(cluster, table):
    with pytest.raises(KuduNotAuthorized, match="the table was altered"):
        table.client.new_table_alterer(table).set_owner("heir").alter()
    assert succeeds("privileges", "check", cluster.master_addresses, "drop", "db.t", "--user=heir").splitlines() == [
        "Allowed: user 'heir' has the privilege drop on table 'db.t'.",
        "  Grant 'own' gives all to the table's owner, which implies drop.", "  The table's owner is 'heir'."]
    assert "no column 'x'" in refusal("privileges", "check", cluster.master_addresses, "select", "db.t", "x")


def test_a_revocation_ends_lookups_and_streams_once_their_token_expires(cluster, policy, table):
    with connect(cluster, "reader") as client, (seen := client.table("db.t")).changes() as stream:
        assert seen.get(1)["salary"] == 99 and any(isinstance(event, Upserted) for event in stream)
        policy.write_text(FULL_POLICY.replace('["reader"]', "[]"))
        wait_until(lambda: is_refused(lambda: seen.get(1)), "the revocation")
        write(table, table.new_insert((9, 9, 9)))
        with pytest.raises(KuduNotAuthorized):
            for event in stream:
                assert not isinstance(event, Upserted) or (9, 9, 9) not in event.rows.tuples()


def test_a_broken_file_keeps_the_last_good_policy_and_is_reported(cluster, policy, table):
    masters, (master,) = cluster.master_addresses, cluster.masters
    assert f"checksum {metric(master, 'policy_checksum'):.0f}." in succeeds("privileges", "validate", str(policy))
    policy.write_text(FULL_POLICY.replace("columns =", "column ="))
    assert "unknown key 'column'" in refusal("master", "authz_cache", "refresh", masters)
    wait_until(lambda: metric(master, "reload_failed") == 1, "the metric")
    done = run_ours("privileges", "check", masters, "select", "db.t", "n", "--user=analyst")
    assert done.returncode == 0 and "unknown key 'column'" in done.stderr
    code, report = doctor(cluster)
    assert code == 1 and "cannot reload its policy file" in report

    policy.write_text("[grants]")
    succeeds("master", "authz_cache", "refresh", masters)
    assert table.client.list_tables() == [] and metric(master, "reload_failed") == 0
    code, report = doctor(cluster)
    assert code == 0 and "lacks the privileges" not in report and "The web pages of" in report


def test_a_tablet_server_that_does_not_enforce_the_policy_is_reported(cluster):
    (master,), (tserver,) = cluster.masters, cluster.tservers
    cluster.set_flag(tserver, ENFORCES, False)
    wait_until(lambda: metric(master, "policy_unenforcing_servers") == 1, "the metric")
    warning = f"({tserver.address}) does not enforce the policy"
    assert warning in str(json.loads(asyncio.run(text_at(f"{master.url}?format=json")))["trouble"])
    assert warning in asyncio.run(text_at(master.url))
    code, report = doctor(cluster)
    assert code == 1 and f"not enforced on {tserver.address}" in report
    assert master.log_path.read_text().count(warning) == 1
    cluster.set_flag(tserver, ENFORCES, True)
    wait_until(lambda: metric(master, "policy_unenforcing_servers") == 0, "the metric")


def test_the_policy_outlasts_a_failover_and_a_master_without_it_is_reported(policy):
    with cluster_with_policy(policy, masters=3) as cluster, connect(cluster, "owner") as owner:
        fill_table(owner)
        former = cluster.kill_leader()
        with connect(cluster, "none") as client:
            assert client.list_tables() == [] and owner.list_tables() == ["db.t"]
        cluster.restart(former, flags={"authz_policy_file": ""})
        wait_until(lambda: f"with the leader: none on {former.address}" in doctor(cluster)[1], "the finding")


@pytest.mark.interop
def test_kudus_tablet_server_and_tool_follow_the_policy(policy, monkeypatch):
    kudu = require_kudu()
    monkeypatch.setenv("KUDU_BIN_DIR", str(kudu.home))
    real = engines.find_engine("real")
    mixed = engines.Engine({**real.commands, "master": ["master"]}, real.environment)
    monkeypatch.setattr("kudu_servers.local.cluster.find_engine", lambda _: mixed)
    with cluster_with_policy(policy, web=True, tserver_flags={ENFORCES: True}) as cluster, \
            connect(cluster, "owner") as owner:
        fill_table(owner)
        with as_user("analyst"):
            scan = ("table", "scan", cluster.master_addresses, "db.t")
            assert "Total count 4" in kudu.run(*scan, "--columns=n").stdout
            assert "Not authorized" in kudu.run(*scan, "--columns=salary").stderr
            assert "privilege DROP" in kudu.run("table", "delete", cluster.master_addresses, "db.t").stderr
        assert metric(cluster.masters[0], "policy_unverified_servers") == 1 and "not enforced" not in doctor(cluster)[1]
        cluster.set_flag(cluster.tservers[0], ENFORCES, False)
        assert "not enforced" in doctor(cluster)[1]


@pytest.mark.parametrize(("flag", "text", "more", "cause"), [
    ("authz_policy_file", "", {}, "no grants"), ("authz_policy_file", None, {}, "No such file"),
    ("authz_policy_file", "[grants]", {"superuser_acl": "*"}, "no effect"),
    ("webserver_admin_password_file", "\n", {}, "at least 16")])
@in_loop
async def test_a_master_does_not_start_unprotected(tmp_path, flag, text, more, cause):
    path = tmp_path / "file"
    if text is not None:
        path.touch(0o600)
        path.write_text(text)
    with pytest.raises(InvalidArgument, match=cause):
        await Master(fs_wal_dir=tmp_path / "master", rpc_bind_addresses="127.0.0.1:0", rpc_authentication="optional",
                     **{flag: path}, **more).start()
