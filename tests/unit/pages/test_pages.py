"""A tablet server's pages, metrics and traces, read over HTTP from servers in this process."""
import asyncio
import gc
import json
import logging
import random
import socket
import ssl
import struct
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from urllib.parse import quote

import pytest
import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
from support.ports import reserve_address, reserve_port
from support.rpc.authority import Authority
from support.servers.tablet_calls import COLUMNS, Caller, code, tablet_id
from support.servers.web_pages import (
    MARKUP,
    MARKUP_SHOWN,
    Document,
    crawl,
    fetch,
    json_at,
    samples_at,
    text_at,
    value_of,
)
from support.waiting import in_loop, until_result

from kudu_servers.pages.app import WAITING_MAX
from kudu_servers.pages.metrics import HELP
from kudu_servers.tserver.server import TabletServer
from kudu_storage.errors import ConnectionLost, Contradiction, InvalidArgument, MissingExtra, Unsupported

ROOT = Path(__file__).resolve().parents[3]
ALONE = ("--tserver_master_addrs=", "--rpc_bind_addresses=127.0.0.1:0")
ONE = tablet_id(1).decode()
SECRET = 1357924680
MARKED = {"table_name": MARKUP, "schema": {"columns": [
    *({**column, "id": at} for at, column in enumerate(COLUMNS)),
    {"name": MARKUP, "type": "INT64", "id": 2, "comment": MARKUP,
     **dict.fromkeys(("read_default_value", "write_default_value"), struct.pack("<q", SECRET))}]}}


@asynccontextmanager
async def served(directory, **flags):
    async with TabletServer(*ALONE, fs_wal_dir=directory, **flags) as server:
        caller = Caller(server.address, server.uuid)
        try:
            yield server, caller
        finally:
            await caller.channel.close()


async def flush(server):
    await asyncio.to_thread(server.manager.find(ONE).store.maintenance.flush_memory)


# -- what is shown -----------------------------------------------------------------------------------------------------
@pytest.mark.slow
@pytest.mark.parametrize(("redact", "error"), [
    *((redact, "the row with key {key} is live in two rowsets") for redact in ("all", "log", "none")),
    ("all", "the rows of a rowset are not in key order at key {key}")])
@in_loop
async def test_names_stay_text_and_rows_and_sensitive_flags_follow_redact(tmp_path, redact, error):
    async with served(tmp_path, redact=redact, user_acl=f"u{SECRET}",
                      rpc_authentication="optional") as (server, caller):
        for number in (1, 2, 3):
            assert await caller.create(number, **MARKED) is None
            await caller.write(number, range(SECRET, SECRET + 3))
        await flush(server)
        assert await caller.delete(2) is None
        assert error in (ROOT / "kudu_storage/_native/columns/merge.pyx").read_text()
        server.manager.find(tablet_id(3).decode()).fail(Contradiction(error.format(key=SECRET)))

        pages = await crawl(server.pages_url)
        assert Document(pages[f"tablet?id={ONE}"]).texts.count(MARKUP_SHOWN) == 3
        assert [(row["table_name"], row["state"]) for row in json.loads(pages["tablets?format=json"])["replicas"]] == [
            (MARKUP, "RUNNING"), (MARKUP, "STOPPED"), (MARKUP, "FAILED")]
        assert value_of(await samples_at(server), "kudu_tablet_rowsets", table_name=MARKUP) == 1
        revealing = {path for path, text in pages.items() if str(SECRET) in text}
        assert not revealing if redact == "all" else revealing >= {"", "varz", f"tablet?id={ONE}"}
        (rowset,) = (await json_at(server, f"tablet?id={ONE}"))["rowsets"]
        assert rowset["first_key"] == ("<redacted>" if redact == "all" else f"(int64 key={SECRET})")
        (flag,) = (await caller.call("GetFlags", tags=["sensitive"])).flags
        assert flag.value == (f"u{SECRET}" if redact == "none" else "<redacted>")


@pytest.mark.slow
@in_loop
async def test_anchors_say_who_holds_which_segments_and_a_collection_frees_just_those(tmp_path):
    async with served(tmp_path, enable_maintenance_manager=False, log_segment_size_mb=1,
                      log_compression_codec="none") as (server, caller):
        await caller.create(1)
        await caller.write(1, range(10))
        await flush(server)
        for first in range(0, 160_000, 20_000):
            await caller.write(1, range(first, first + 20_000))
        tablet = server.manager.find(ONE)
        await asyncio.to_thread(tablet.store.log.flush)
        held = await asyncio.to_thread(tablet.hold_files, "copy for a peer")
        page = await json_at(server, f"log-anchors?id={ONE}")
        anchors, closed = {row["owner"]: row for row in page["anchors"]}, page["segments"][:-1]
        deltas = anchors["store 0/0"]
        assert (deltas["rowset"], deltas["store"], deltas["index"]) == (0, 0, 3)
        assert "deltas of rowset 0, but the maintenance manager is disabled" in deltas["released_by"]
        assert "end of the tablet copy" in anchors["copy for a peer"]["released_by"]
        assert deltas["held_bytes"] == sum(row["size_bytes"] for row in closed) > 2 << 20
        assert all({"store 0/0", "memrowset 1", "copy for a peer"} <= set(row["kept_by"]) for row in closed)
        assert value_of(await samples_at(server), "kudu_tablet_log_anchored_bytes") == deltas["held_bytes"]

        held.release()
        await flush(server)
        await asyncio.to_thread(tablet.store.maintenance.flush_deltas, 0)
        page = await json_at(server, f"log-anchors?id={ONE}")
        assert {row["owner"] for row in page["anchors"]} - {"peers that lag"} == {"operations in flight"}
        promised = sum(row["size_bytes"] for row in page["segments"] if row["collectable"])
        assert await asyncio.to_thread(tablet.store.kept.collect_log) == promised > 0


@in_loop
async def test_a_write_without_a_majority_shows_where_it_waits_and_which_peer_lags(tmp_path):
    async with AsyncExitStack() as stack:
        leader, caller = await stack.enter_async_context(served(
            tmp_path / "a", raft_heartbeat_interval_ms=50, leader_failure_max_missed_heartbeat_periods=10_000,
            rpc_duration_too_long_ms=0))
        patient = {"leader_failure_max_missed_heartbeat_periods": 1000, "rpc_bind_addresses": reserve_address()}
        follower, other = await stack.enter_async_context(served(tmp_path / "b", **patient))
        await other.call("Quiesce", quiesce=True)       # it stands in no election
        for one in (other, caller):
            await one.create(1, [caller, other])
        await caller.lead(1)
        await caller.write(1, range(5))
        await follower.stop()
        write = asyncio.create_task(caller.try_write(1, range(5)))

        def steps(calls):
            return [[step["step"] for step in call["trace"]] for call in calls if call["tablet_id"] == ONE]

        await until_result(lambda: json_at(leader, "rpcz"),
                           lambda page: steps(page["running"]) == [["proposed", "logged"]])
        (peer,) = (await until_result(lambda: json_at(leader, f"tablet-consensus-status?id={ONE}"),
                                      lambda page: page["followers"][0]["failing"]))["followers"]
        assert (peer["peer"], peer["lag_ops"]) == (follower.uuid, 1) and peer["lag_bytes"] and peer["last_error"]
        assert peer["address"] == follower.address
        assert f"{follower.address} ({follower.uuid})" in (await json_at(leader, ""))["trouble"][0]["error"]
        assert value_of(await samples_at(leader), "kudu_peer_lag_ops", tablet_id=ONE, peer=follower.uuid) == 1

        await stack.enter_async_context(served(tmp_path / "b", **patient))
        assert code(await write) is None
        page = await json_at(leader, "rpcz?q=write")
        assert not page["running"] and steps(page["slow"])[0] == ["proposed", "logged", "committed"]
        assert value_of(await samples_at(leader), "kudu_stage_seconds_sum", stage="replicate") > peer["lag_seconds"]


@in_loop
async def test_each_stage_counts_its_batches_and_no_count_falls_when_a_replica_leaves(tmp_path):
    async def counts(query="", **labels):
        samples = await samples_at(server, query)
        return {stage: value_of(samples, "kudu_stage_seconds_bucket", stage=stage, le="+Inf", **labels)
                for stage in ("queue", "append", "sync", "replicate", "apply")}

    async with served(tmp_path) as (server, caller):
        for number in (1, 2):
            await caller.create(number)
            for key in range(5):
                await caller.write(number, range(key, key + 2))
        before, of_one = await counts(table_name="numbers"), await counts("stages=tablet", tablet_id=ONE)
        assert before["queue"] == before["replicate"] == min(before.values()) == 2 * of_one["queue"] == 10
        assert await json_at(server, f"metrics?names=own&types=tablet&ids={ONE}&metrics=s_inserted,s_updated") == [{
            "type": "tablet", "id": ONE, "attributes": {"tablet_id": ONE, "table_name": "numbers"},
            "metrics": [{"name": "rows_inserted_total", "value": 6}, {"name": "rows_updated_total", "value": 4}]}]
        assert (await text_at(server.pages_url + "metrics", Accept="text/plain;version=0.0.4")).startswith("# HELP")
        await caller.delete(2, "DELETED")
        await caller.write(1, range(1))
        assert all(count > before[stage] for stage, count in (await counts()).items())


@in_loop
async def test_open_and_finished_scans_and_what_maintenance_did_are_listed(tmp_path):
    async with served(tmp_path, flush_threshold_mb=0, flush_threshold_secs=0) as (server, caller):
        await caller.create(1)
        await caller.write(1, range(100))
        opened = await caller.call("Scan", batch_size_bytes=0,
                                   new_scan_request={"tablet_id": tablet_id(1), "projected_columns": COLUMNS})
        (scanner,) = (await json_at(server, "scans"))["open_scanners"]
        assert scanner["tablet_id"] == ONE and opened.scanner_id.decode() not in str(scanner)
        await caller.call("Scan", scanner_id=opened.scanner_id, batch_size_bytes=0, close_scanner=True)
        await caller.call("Scan", new_scan_request={"tablet_id": tablet_id(1), "projected_columns": COLUMNS})
        assert [(scan["tablet_id"], scan["outcome"], scan["rows"])
                for scan in (await json_at(server, "scans"))["finished_scans"]] == [
            (ONE, "COMPLETE", 100), (ONE, "CLOSED", 0)]
        page = await until_result(lambda: json_at(server, "maintenance-manager?q=flush_memrowset"),
                                  lambda page: page["recent"])
        assert (page["recent"][0]["tablet_id"], page["recent"][0]["outcome"]) == (ONE, "done")
        assert value_of(await samples_at(server), "kudu_maintenance_done_total", kind="flush_memrowset") == 1


def test_the_manual_names_every_metric():
    lines = (ROOT / "docs/reference/metrics.md").read_text().splitlines()
    for kind, names in HELP.items():
        (line,) = [line for line in lines if line.startswith(f"| `kudu_{kind}_`")]
        assert not [name for name in names if f"`{name}`" not in line]


# -- how it is served --------------------------------------------------------------------------------------------------
@in_loop
async def test_a_host_mounts_the_pages_under_a_prefix_in_the_servers_own_loop(tmp_path):
    with pytest.raises(InvalidArgument, match="started"):
        TabletServer(*ALONE, fs_wal_dir=tmp_path).pages()
    async with served(tmp_path, webserver_enabled=False) as (server, caller):
        assert server.pages_url is None and not (await caller.call("GetStatus")).status.bound_http_addresses
        await caller.create(1)
        await caller.write(1, range(3))
        host = uvicorn.Server(uvicorn.Config(Starlette(routes=[Mount("/ops/kudu", server.pages())]), log_config=None))
        with socket.create_server(("127.0.0.1", 0)) as listening:
            root = f"http://127.0.0.1:{listening.getsockname()[1]}/ops/kudu/"
            serving = asyncio.create_task(host.serve([listening]))
            assert {"pages.css", f"log-anchors?id={ONE}&format=json"} <= (await crawl(root)).keys()
            await server.stop()
            assert [(await fetch(root + path))[0] for path in ("healthz", "tablets", "metrics")] == [503] * 3
            host.should_exit = True
            await serving


@in_loop
async def test_a_page_that_waits_for_a_lock_holds_up_neither_the_server_nor_other_pages(tmp_path):
    async def status_line():
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /log-anchors HTTP/1.0\r\n\r\n")
        response = await reader.read()
        writer.close()
        return int(response.split()[1])

    async with served(tmp_path, webserver_port=reserve_port()) as (server, caller):
        for number in (1, 2):
            await caller.create(number)
            await caller.write(number, range(3))
        port = (await caller.call("GetStatus")).status.bound_http_addresses[0].port
        thresholds = gc.get_threshold()
        with server.manager.find(ONE).rows.applying:
            waiting = [asyncio.create_task(status_line()) for _ in range(WAITING_MAX + 1)]
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            await caller.write(2, range(3))
            await until_result(lambda: json_at(server, "stacks?q=anchor_rows"), lambda page: page["threads"])
            assert await text_at(server.pages_url + "healthz") == "OK"
            assert gc.get_threshold() > thresholds
        assert sorted(await asyncio.gather(*waiting)) == [200] * WAITING_MAX + [503]
        assert gc.get_threshold() == thresholds
    assert "kudu-storage pages" not in [thread.name for thread in threading.enumerate()]
    async with served(tmp_path, webserver_port=port) as (again, _):
        assert again.pages_url == server.pages_url


@in_loop
async def test_idle_connections_are_evicted_for_new_ones(tmp_path, monkeypatch):
    monkeypatch.setattr("kudu_servers.base.web.CONNECTIONS_MAX", 4)
    async with served(tmp_path, webserver_port=(port := reserve_port())) as (server, _):
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(4)]
        assert await text_at(server.pages_url + "healthz") == "OK"
        assert await silent[0][0].read() == b""
        for _, writer in silent:
            writer.close()


@pytest.mark.slow
@in_loop
async def test_pages_respond_while_their_replica_is_deleted(tmp_path):
    async def come_and_go():
        for number in range(1, 5):
            await caller.create(number)
            await caller.write(number, range(100))
            await asyncio.to_thread(server.manager.tablets()[0].store.maintenance.flush_memory)
            assert await caller.delete(number, "DELETED") is None

    async def read(path, *statuses):
        while not changing.done():
            status, text, _ = await fetch(server.pages_url + path.format(next(iter(server.manager.replicas), ONE)))
            assert status in statuses, (path, text)

    async with served(tmp_path) as (server, caller):
        await text_at(server.pages_url)
        changing = asyncio.create_task(come_and_go())
        await asyncio.gather(changing, *(read(path, 200) for path in ("metrics", "memz", "log-anchors")),
                             *(read(path + "?id={}", 200, 404, 503) for path in ("tablet", "log-anchors")))


@pytest.mark.slow
@in_loop
async def test_bad_requests_are_refused_and_none_fails_a_page(tmp_path):
    async with served(tmp_path) as (server, caller):
        await caller.create(1)
        for path, status in {"tablet": 400, "tablet?id=1": 404, "tablets?format=xml": 400, "metrics?stages=row": 400,
                             "nothing": 404, "?q=" + "x" * 5000: 414}.items():
            assert (await fetch(server.pages_url + path))[0] == status, path
        assert (await fetch(server.pages_url + "varz", method="POST"))[0] == 405
        luck = random.Random(1)
        for _ in range(100):
            query = "&".join(luck.choice(["id", "q", "format", "ids", "get", "self", "%ff"]) + "=" + luck.choice(
                ["", ONE, "json", "%", "%ed%a0%80", quote(MARKUP), quote(luck.randbytes(5))]) for _ in range(3))
            path = luck.choice(["", "tablet", "log-anchors", "tablet-consensus-status", "metrics"])
            status, text, headers = await fetch(f"{server.pages_url}{path}?{query}")
            assert status in (200, 400, 404), (path, query)
            assert headers.get_content_type() != "text/html" or not Document(text).tags & {"script", "img"}


@pytest.mark.real_time
@in_loop
async def test_pages_are_served_by_https_alone_with_a_certificate(tmp_path):
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("localhost")
    flags = {"webserver_certificate_file": certificate, "webserver_advertised_addresses": "localhost"}
    with pytest.raises(InvalidArgument, match="HTTPS"):
        await TabletServer(*ALONE, fs_wal_dir=tmp_path / "a", webserver_private_key_file=certificate, **flags).start()
    async with served(tmp_path / "a", webserver_private_key_file=key, webserver_tls_min_protocol="TLSv1.3",
                      **flags) as (server, _):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(cadata=authority.pem)
        assert str(key) not in await text_at(server.pages_url + "varz", tls=tls)
        assert 'source="webserver_certificate_file"' in await text_at(server.pages_url + "metrics_prometheus", tls=tls)
        with pytest.raises(OSError):
            await fetch(server.pages_url.replace("https", "http"))
        tls.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(OSError):
            await fetch(server.pages_url, tls=tls)


@pytest.mark.parametrize(("flag", "error"), [
    ("--webserver_require_spnego", Unsupported), ("--webserver_password_file=secret", Unsupported),
    ("--webserver_private_key_password_cmd=echo secret", Unsupported), ("--redact=some", InvalidArgument),
    ("--webserver_private_key_file=secret", InvalidArgument), ("--webserver_hsts_max_age_seconds=1", Unsupported)])
def test_flags_that_demand_what_pages_lack_are_refused(tmp_path, flag, error):
    with pytest.raises(error, match=flag.partition("=")[0]) as refused:
        TabletServer(*ALONE, flag, fs_wal_dir=tmp_path)
    assert "secret" not in str(refused.value)


@in_loop
async def test_a_port_in_use_stops_the_start_and_missing_libraries_do_not(tmp_path, monkeypatch, caplog):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConnectionLost, match="--webserver_port"):
            await TabletServer(*ALONE, fs_wal_dir=tmp_path, webserver_port=port).start()
        monkeypatch.setitem(sys.modules, "jinja2", None)
        with caplog.at_level(logging.WARNING):
            async with served(tmp_path, webserver_port=port) as (server, caller):
                assert server.pages_url is None and await caller.create(1) is None
                with pytest.raises(MissingExtra):
                    server.pages()
    assert caplog.text.count("kudu-storage[pages]") == 1


_FRESH_PROCESS = """
import asyncio, sys
from kudu_servers.tserver.server import TabletServer
from support.servers.tablet_calls import Caller
from support.waiting import until

async def main():
    async with TabletServer(*sys.argv[1:], rpc_duration_too_long_ms=0) as server:
        caller = Caller(server.address, server.uuid)
        await caller.create(1)
        await caller.write(1, range(3))
        print(server.pages_url[:17], *sys.modules.keys() & {
            "kudu_servers.pages", "jinja2", "opentelemetry", "prometheus_client", "starlette", "uvicorn"})

        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider, export
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
        provider, spans = TracerProvider(), InMemorySpanExporter()
        provider.add_span_processor(export.SimpleSpanProcessor(spans))
        trace.set_tracer_provider(provider)
        await caller.write(1, range(3))
        (span,) = await until(spans.get_finished_spans)
        print(span.name, span.attributes["kudu.tablet_id"],
              *(event.name for event in span.events if span.start_time <= event.timestamp <= span.end_time))
        await caller.channel.close()

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_server_loads_no_library_unasked_and_gives_spans_to_a_hosts_provider(tmp_path):
    done = subprocess.run([sys.executable, "-c", f"import sys; sys.path[:] = {sys.path!r}\n{_FRESH_PROCESS}", *ALONE,
                           f"--fs_wal_dir={tmp_path}"], capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout.splitlines() == [
        "http://127.0.0.1:", f"kudu.tserver.TabletServerService/Write {ONE} proposed logged committed"], done.stderr
