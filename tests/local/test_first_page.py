"""The master's first page beside ksck and in a browser, and the routes that scripts read beside a real server's."""
from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
import urllib.request
from functools import partial
from types import SimpleNamespace

import pytest
from support.commands import run_ours
from support.ports import reserve_port
from support.real_kudu.oracle import MiniCluster, require_kudu, wait_for
from support.servers.web_pages import MARKUP, MARKUP_SHOWN, Document

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.protos import pb


def get(server, path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(server.url + path, timeout=60) as response:
        return response.read().decode()


def add_tables(cluster):
    with cluster.connect() as client:
        create_table(client, MARKUP, {"id": "int64 key"}, buckets=2, replicas=min(3, len(cluster.tservers)))
        create_table(client, "single", {"id": "int64 key"}, replicas=1)


@pytest.fixture(scope="module")
def shared():
    with LocalCluster(3, web=True, tserver_flags={"heartbeat_interval_ms": 200}) as cluster:
        add_tables(cluster)
        yield cluster


@pytest.fixture
def cluster(shared):
    yield shared
    shared.restore()


def page_once_it_agrees_with_ksck(cluster, state):
    """Wait until the page has this state, and finds the same servers and tables unhealthy as ksck, in the same way."""
    def agreed():
        page = json.loads(get(cluster.masters[0], "?format=json"))
        if page["health"]["state"] != state:
            return None
        done = run_ours("cluster", "ksck", cluster.master_addresses, "--ksck_format=json_compact")
        report = json.loads(done.stdout)
        found = {(one["address"], one["health"]) for one in report.get("tserver_summaries", ())} | {
            (one["name"], one["health"]) for one in report.get("table_summaries", ())}
        shown = {(row["name"], row["health"]) for row in page["trouble"]}
        is_same = shown == {pair for pair in found if pair[1] != "HEALTHY"}
        return page if is_same and (done.returncode == 0) == (state == "HEALTHY") else None

    return wait_for(f"the first page to say {state} and agree with ksck", agreed)


def test_the_first_page_agrees_with_ksck_while_servers_die_and_return(cluster):
    master, holder = cluster.masters[0], cluster.leader("single")
    first, second = (server for server in cluster.tservers if server is not holder)
    assert page_once_it_agrees_with_ksck(cluster, "HEALTHY")["health"]["since_at"] is None

    cluster.kill(first)
    server, table = page_once_it_agrees_with_ksck(cluster, "DEGRADED")["trouble"]
    assert (server["name"], table["name"], table["health"]) == (first.address, MARKUP, "UNDER_REPLICATED")
    assert first.address in table["error"] and table["since_at"] == server["since_at"] <= time.time()
    assert first.uuid in get(master, server["link"]) and "LOST" in get(master, table["link"])

    cluster.kill(second)
    page = page_once_it_agrees_with_ksck(cluster, "UNAVAILABLE")
    since = {row["name"]: row["since_at"] for row in page["trouble"]}
    # These are the last heartbeats, which may be in either order if both servers died within one interval.
    earlier, later = sorted((since[first.address], since[second.address]))
    assert page["health"]["since_at"] == since[MARKUP] == later > earlier

    cluster.restart(first, second)
    page_once_it_agrees_with_ksck(cluster, "HEALTHY")


@pytest.mark.interop
def test_the_first_page_agrees_with_ksck_on_real_tablet_servers_and_says_that_they_send_no_numbers(tmp_path):
    port = reserve_port()
    with MiniCluster(require_kudu(), tmp_path, 2, ours=1, our_master=True,
                     master_flags=[f"--webserver_port={port}"]) as mixed, kudu.Client(mixed.master_address) as client:
        cluster = SimpleNamespace(masters=[SimpleNamespace(url=f"http://127.0.0.1:{port}/")],
                                  master_addresses=mixed.master_address)
        create_table(client, "orders", {"id": "int64 key"}, buckets=2, replicas=3)
        assert page_once_it_agrees_with_ksck(cluster, "HEALTHY")["cluster"]["unmeasured_tablet_servers"] == 2
        mixed.tservers[0].kill()
        page_once_it_agrees_with_ksck(cluster, "DEGRADED")
        mixed.start()
        page_once_it_agrees_with_ksck(cluster, "HEALTHY")


def test_a_browser_draws_the_graphs_and_keeps_names_as_text(cluster, tmp_path):
    browser = shutil.which("chromium")
    if browser is None:
        pytest.skip("chromium is not installed")
    cluster.kill(cluster.tservers[0])
    wait_for("the table to be named", lambda: MARKUP_SHOWN in Document(get(cluster.masters[0], "")).texts or None)
    done = subprocess.run(
        [browser, "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--no-proxy-server",
         "--disable-component-update", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
         f"--user-data-dir={tmp_path}", "--enable-logging=stderr", "--virtual-time-budget=3000", "--dump-dom",
         cluster.masters[0].url], capture_output=True, text=True, timeout=240, check=True)
    assert not re.findall(r".*:CONSOLE.*", done.stderr)     # errors of scripts, and blocked requests
    document = Document(done.stdout)
    assert MARKUP_SHOWN in document.texts and not document.tags & {"script", "img"}
    assert done.stdout.count("<canvas") == done.stdout.count("<figure") == 6
    assert re.search(r'<p id="stale"[^>]* hidden', done.stdout)


def shape(value):
    """The keys in their order, and the types, of a JSON value. Text counts by its form, if it has a known one."""
    if isinstance(value, dict):
        return [(key, shape(inner)) for key, inner in value.items()]
    if isinstance(value, list):
        return sorted({repr(shape(inner)) for inner in value})
    forms = (r"[0-9a-f]{32}", r"[\d.]+:\d+", r"http://[\d.]+:\d+", r"[\d-]{10} [\d:]{8} \S+")
    if isinstance(value, str):
        return value if value.isupper() and value.isalpha() else [bool(re.fullmatch(form, value)) for form in forms]
    return value if isinstance(value, bool) else type(value)


@pytest.mark.interop
def test_routes_for_scripts_respond_as_those_of_real_servers_do(cluster, monkeypatch):
    monkeypatch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
    with LocalCluster(1, engine="real", web=True, flags=["never_fsync"]) as real:
        add_tables(real)
        assert "table?id=" in get(real.masters[0], "tables")        # it has found its templates

        def dump_with_leaders(one):
            dump = json.loads(get(one.masters[0], "dump-entities"))
            return dump if all("leader" in tablet for tablet in dump["tablets"]) else None

        ours, theirs = (wait_for("leaders", partial(dump_with_leaders, one)) for one in (cluster, real))
        assert shape(ours) == shape(theirs)
        for dump, one in ((ours, cluster), (theirs, real)):
            assert sorted(table["table_name"] for table in dump["tables"]) == [MARKUP, "single"]
            ids = [tablet["tablet_id"] for tablet in dump["tablets"]]
            assert len(ids) == 3 and ids == sorted(ids)
            assert {(server["uuid"], *server["rpc_addrs"], *server["http_addrs"])
                    for server in dump["masters"] + dump["tablet_servers"]} == {
                (server.uuid, server.address, server.url.rstrip("/")) for server in one.servers}

        for server in (cluster.masters[0], cluster.tservers[0], *real.servers):
            version = json.loads(get(server, "version"))["version_info"]
            assert re.fullmatch(r"\d+\.\d+\.\d+", version["version_string"])
            assert version.keys() <= set(pb.VersionInfoPB.DESCRIPTOR.fields_by_name)
            changed, every = re.fullmatch(r"Non-default Command-line Flags(--.*\n)\nAll Command-line Flags(--.*\n)\n",
                                          get(server, "varz?raw"), re.DOTALL).groups()
            assert f"--fs_wal_dir={server.folder}" in changed.splitlines()
            assert "--redact=all" in set(every.splitlines()) - set(changed.splitlines())
