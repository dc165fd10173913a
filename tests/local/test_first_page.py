"""The first page over real tablet servers and in a browser, and the routes for scripts beside a real server's."""
import json
import re
import shutil
import subprocess
import urllib.request
from functools import partial
from types import SimpleNamespace

import pytest
from sim.cluster.scripted.test_first_page import add_tables, page_once_it_agrees_with_ksck
from support.ports import reserve_port
from support.real_kudu.oracle import MiniCluster, require_kudu
from support.servers.web_pages import MARKUP, MARKUP_SHOWN, Document
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.common.protos import pb


def get(server, path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(server.url + path, timeout=60) as response:
        return response.read().decode()


@pytest.fixture(scope="module")
def shared():
    with LocalCluster(3, web=True, tserver_flags={"heartbeat_interval_ms": 200}) as cluster:
        add_tables(cluster)
        yield cluster


@pytest.fixture
def cluster(shared):
    yield shared
    shared.restore()


@pytest.mark.interop
def test_the_first_page_agrees_with_ksck_on_real_tablet_servers_and_says_that_they_send_no_numbers(tmp_path):
    port = reserve_port()
    with MiniCluster(require_kudu(), tmp_path, 2, ours=1, our_master=True,
                     master_flags=[f"--webserver_port={port}"]) as mixed, kudu.Client(mixed.master_address) as client:
        master = SimpleNamespace(page=partial(get, SimpleNamespace(url=f"http://127.0.0.1:{port}/")))
        cluster = SimpleNamespace(masters=[master], master_addresses=mixed.master_address)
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
    wait_until(lambda: MARKUP_SHOWN in Document(get(cluster.masters[0], "")).texts or None, "the table to be named")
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

        ours, theirs = (wait_until(partial(dump_with_leaders, one), "leaders") for one in (cluster, real))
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
