"""What a master's first page makes of heartbeats, mostly those of simulated tablet servers."""
import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest
from support.ports import reserve_address
from support.servers.master_calls import SimulatedServer
from support.servers.web_pages import MARKUP, Document, crawl, json_at, text_at
from support.waiting import in_loop, until, until_result

import kudu_storage.client as kudu
from consensus.member._native import LogMarks
from consensus.member.peer_lag import lag
from consensus.raft.progress import Progress
from consensus.raft.status import PeerStatus
from kudu_servers.base.heartbeat_extras import LAGS_MAX, Lag, Vitals, put_vitals, vitals_of
from kudu_servers.master import Master
from kudu_servers.master.state import load_history, tservers
from kudu_servers.master.views import overview  # noqa: F401  # It copies a constant that the tests patch.
from kudu_servers.tserver.server import TabletServer
from kudu_storage._native.base import Durations
from kudu_storage.client import aio
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError

ANY_PORT = "--rpc_bind_addresses=127.0.0.1:0"
STEADY = "--leader_failure_max_missed_heartbeat_periods=40"
NO_CALLS = tuple(Durations().counts)
IDLE = Vitals(0, 1000, 0, 0, 100, 30, 40, 0, NO_CALLS, NO_CALLS)


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Simulated servers send heartbeats only when told to, and tests take the samples."""
    monkeypatch.setattr(tservers, "UNRESPONSIVE_AFTER_S", 3600)
    monkeypatch.setattr(load_history.History, "run", lambda _: asyncio.Event().wait())


@asynccontextmanager
async def simulated(directory):
    """A master, and three servers that have the one tablet of a table. The first of them leads it."""
    async with AsyncExitStack() as stack:
        master = await stack.enter_async_context(Master(ANY_PORT, fs_wal_dir=directory))
        await master.ready()
        servers = [await stack.enter_async_context(SimulatedServer(master.address)) for _ in range(3)]
        await servers[0].master.create("orders")
        await until(lambda: all(server.replicas for server in servers))
        for server in servers:
            await server.beat()
        yield master, sorted(servers, key=lambda one: replica_of(one).consensus_state.leader_uuid != one.uuid.decode())


def replica_of(server):
    return next(iter(server.replicas.values()))


def trouble_in(page):
    return [(row["kind"], row["health"]) for row in page["trouble"]]


@in_loop
async def test_a_replica_that_is_not_running_degrades_its_table_until_it_runs(tmp_path):
    async def report(server, state, data_state="TABLET_DATA_READY"):
        replica_of(server).MergeFrom(pb.ReportedTabletPB(state=state, tablet_data_state=data_state))
        await server.beat()
        return await json_at(master, "")

    async with simulated(tmp_path) as (master, (leader, second, third)):
        first = await report(second, "BOOTSTRAPPING")
        assert (first["health"]["state"], trouble_in(first)) == ("DEGRADED", [("table", "UNDER_REPLICATED")])
        page = await report(second, "INITIALIZED", "TABLET_DATA_COPYING")
        assert trouble_in(page) == [("table", "RECOVERING")] and page["cluster"]["under_replicated"] == 1
        assert page["health"]["since_at"] == first["health"]["since_at"] > 0
        page = await report(leader, "BOOTSTRAPPING")
        assert page["health"]["state"] == "UNAVAILABLE" and page["cluster"]["unavailable"] == 1
        assert trouble_in(page) == [("table", "RECOVERING")]       # as ksck says during a copy, even without a majority
        await report(leader, "RUNNING")     # which differs from its last report in nothing else
        assert (await report(second, "RUNNING"))["health"]["state"] == "HEALTHY"
        assert (await report(third, "STOPPED"))["health"]["since_at"] > first["health"]["since_at"]


@in_loop
async def test_a_frozen_server_is_shown_before_it_is_presumed_dead_unless_it_beats_rarely(tmp_path, monkeypatch):
    async with simulated(tmp_path) as (master, servers):
        for server in servers[1:]:
            master.tservers.by_uuid[server.uuid].vitals = IDLE._replace(heartbeat_interval_ms=3_600_000)
        monkeypatch.setattr(tservers, "UNRESPONSIVE_AFTER_S", 0)
        page = await json_at(master, "")
        assert trouble_in(page) == [("tablet server", "UNAVAILABLE"), ("table", "UNDER_REPLICATED")]
        assert "frozen" in page["trouble"][0]["error"] and page["cluster"]["dead_tablet_servers"] == 0


@in_loop
async def test_a_server_that_a_restarted_master_has_never_seen_is_named(tmp_path):
    async with simulated(tmp_path) as (master, servers):
        gone = master.tservers.by_uuid.pop(servers[2].uuid)
        page = await json_at(master, "")
        assert trouble_in(page) == [("tablet server", "UNAVAILABLE"), ("table", "UNDER_REPLICATED")]
        assert page["trouble"][0]["name"] in str(gone) and gone.uuid.decode() in page["trouble"][0]["error"]
        assert page["cluster"]["unmeasured_tablet_servers"] == 2        # they send no vitals, like Kudu's
        assert "do not report them" in await text_at(master.pages_url)


@pytest.mark.slow
@in_loop
async def test_lag_and_a_full_disk_are_warnings_and_what_servers_claim_stays_text(tmp_path):
    async with simulated(tmp_path) as (master, (leader, second, third)):
        markup = MARKUP.encode()[:32]
        registered = master.tservers.by_uuid[third.uuid]
        registered.registration.rpc_addresses[0].host = registered.registration.software_version = MARKUP
        registered.registration.http_addresses.add(host=MARKUP, port=1)
        registered.lacks_space, registered.vitals = True, IDLE._replace(
            disk_free_bytes=1, lags=(Lag(markup, markup, 2**64 - 1, 2**64 - 1, 2**64 - 1, 1000),))
        for server, age_ms in ((leader, 90_000), (second, 2000)):
            master.tservers.by_uuid[server.uuid].vitals = IDLE._replace(
                lags=(Lag(third.uuid, replica_of(server).tablet_id, 2, 10, 100, age_ms),))
        pages = await crawl(master.pages_url)
        page = json.loads(pages["?format=json"])
        assert (page["health"]["state"], trouble_in(page)) == ("HEALTHY", [("tablet server", "WARNING")] * 2)
        assert page["lag"][0].items() >= {"uuid": third.uuid.decode(), "replicas": 4, "lag_ops": 20, "lag_seconds": 90,
                                          "table_name": "orders"}.items()
        assert page["cluster"]["fullest_free_bytes"] == 1 and MARKUP in page["cluster"]["fullest_address"]
        assert markup.decode() in Document(pages[""]).texts


@pytest.mark.slow
@in_loop
async def test_the_largest_numbers_that_a_heartbeat_can_carry_break_no_page(tmp_path):
    most = 2**64 - 1
    async with simulated(tmp_path) as (master, (leader, second, _)):
        for number in (1, most):
            calls = (number,) * len(NO_CALLS)
            master.tservers.by_uuid[leader.uuid].vitals = Vitals(
                *[number] * 6, 1, number, calls, calls, (Lag(second.uuid, b"\xff", *[number] * 4),))
            master._history.sample()
        page = json.loads((await crawl(master.pages_url))["?format=json"])
        assert trouble_in(page) == [("tablet server", "WARNING")]
        assert (await json_at(master, "history"))["samples"][-1]["memory_bytes"] == most


@in_loop
async def test_a_single_master_is_healthy_at_an_address_that_it_cannot_reach_until_its_catalog_fails(tmp_path):
    async with Master(ANY_PORT, fs_wal_dir=tmp_path, rpc_advertised_addresses=reserve_address()) as master:
        await master.ready()
        page = await json_at(master, "")
        assert (page["health"]["state"], page["masters"][0]["role"]) == ("HEALTHY", "LEADER")
        master.catalog_manager.tablet.fail(CorruptionError("a bad checksum"))
        (row,) = (await until_result(lambda: json_at(master, ""), lambda page: page["trouble"]))["trouble"]
        assert row["table_name"] == "sys.catalog" and "a bad checksum" in row["error"]


def test_the_lag_of_a_peer_that_a_new_leader_has_not_heard_counts_from_the_election():
    marks = LogMarks()
    for index, at_s in ((1, 0), (2, 10), (3, 1000)):
        marks.note(index, 50, at_s)
    progress = Progress("b", 3, 0)
    progress.sent(1, 3, 50)
    peer = PeerStatus("b", progress.sending, 0, 4, 3, 1, 50, 0, None, presumed_index=progress.presumed_index)
    found = lag(peer, marks, 1005, None, 1)
    assert (found.lag_bytes, found.lag_s) == (50, 5)
    progress.match_index = 1
    assert progress.presumed_index == 1


def test_vitals_pass_through_a_heartbeat_and_malformed_ones_are_ignored():
    one = Lag(b"a" * 32, b"short", 1, 2, 3, 4)
    for count in (0, 1, LAGS_MAX + 1):
        sent = IDLE._replace(rows_written=2**63, scan_latency=tuple(range(len(NO_CALLS))), lags=(one,) * count)
        put_vitals(heartbeat := pb.TSHeartbeatRequestPB(), sent)
        assert vitals_of(heartbeat) == sent._replace(lags=sent.lags[:LAGS_MAX])
    for field in (b"", b"\x92\x7d\x00", b"\x92\x7d\x03abc", b"\x90\x7d\x01"):
        assert vitals_of(pb.TSHeartbeatRequestPB.FromString(field)) is None


def test_history_has_rates_by_the_servers_clocks_and_keeps_an_hour():
    class Server:
        vitals = IDLE

    def sample(**changes):
        server.vitals = server.vitals._replace(**changes)
        history.sample()
        return history.samples[-1]

    server, calls = Server(), Durations()
    for seconds in [0.001] * 95 + [0.5] * 5:
        calls.add(seconds)
    servers = SimpleNamespace(by_uuid={1: server, 2: Server()}, is_responsive=lambda _: True)
    history = load_history.History(servers)
    assert (sample().rows_written_per_second, sample().memory_bytes) == (None, 200)
    busy = sample(uptime_ms=5000, rows_written=500, write_latency=tuple(calls.counts))
    assert (busy.rows_written_per_second, busy.rows_scanned_per_second, busy.scan_p99_seconds) == (100, 0, None)
    assert 0.0005 < busy.write_p50_seconds < 0.002 and 0.25 < busy.write_p99_seconds < 1
    assert sample()[1:] == busy[1:]     # the server has not measured again
    server = servers.by_uuid[1] = Server()      # it has restarted
    assert sample().rows_written_per_second is None
    servers.is_responsive = lambda _: False
    for _ in range(400):
        assert set(sample()[1:]) == {None}
    assert len(history.samples) * load_history.INTERVAL_S == 3600 and not history.loads


@pytest.mark.slow
@in_loop
async def test_each_master_learns_load_disks_and_lag_from_real_heartbeats(tmp_path):
    def totals(master):
        found = [server.vitals for server in master.tservers.by_uuid.values() if server.vitals]
        return sum(one.rows_written for one in found), sum(one.rows_scanned for one in found)

    async def insert(keys):
        await asyncio.gather(*(table.insert({"id": key}) for key in keys))

    async with AsyncExitStack() as stack:
        addresses = [reserve_address() for _ in range(2)]
        masters = [await stack.enter_async_context(Master(
            STEADY, fs_wal_dir=tmp_path / str(at), rpc_bind_addresses=address, master_addresses=addresses))
            for at, address in enumerate(addresses)]
        servers = [await stack.enter_async_context(TabletServer(
            ANY_PORT, STEADY, fs_wal_dir=tmp_path / name, tserver_master_addrs=addresses, heartbeat_interval_ms=100,
            update_tablet_stats_interval_ms=50)) for name in "abc"]
        await asyncio.gather(*(server.ready() for server in servers))
        client, builder = await stack.enter_async_context(aio.connect(addresses)), kudu.schema_builder()
        builder.add_column("id", kudu.int64, nullable=False).primary_key()
        await client.create_table("orders", builder.build(), kudu.Partitioning().set_range_partition_columns([]),
                                  n_replicas=3)
        table = await client.table("orders")
        await insert([0])
        await until(lambda: all(totals(master) == (1, 0) for master in masters))
        for master in masters:
            master._history.sample()
        await insert(range(1, 50))
        assert len(await table.scanner().set_read_mode("snapshot").to_tuples()) == 50
        await until(lambda: all(totals(master) == (50, 50) for master in masters), "each row to count once")
        for master in masters:
            master._history.sample()
            latest = (await json_at(master, "history"))["samples"][-1]
            assert all(value > 0 for name, value in latest.items() if name != "lag_seconds"), latest

        follower = await until(lambda: next((one for one in masters if one.leader is None), None))
        page = await until_result(lambda: json_at(follower, ""), lambda page: page["health"]["leader_url"])
        assert page["health"]["state"] == "UNKNOWN" and page["health"]["leader_url"] != follower.pages_url
        assert all(0 < row["disk_free_bytes"] <= row["disk_capacity_bytes"] for row in page["tablet_servers"])
        assert [one["table_name"] for one in (await json_at(follower, "dump-entities"))["tables"]] == ["orders"]

        behind = next(server for server in servers if not server.manager.tablets()[0].is_leader)
        await behind.stop()
        servers.remove(behind)
        for key in range(100, 110):
            await insert([key])
            for server in servers:
                server.manager.tablets()[0].update_log_retention()      # as after each few megabytes
        page = await until_result(lambda: json_at(follower, ""), lambda page: any(
            row["lag_ops"] >= 10 for row in page["lag"]))
        (row,) = page["lag"]
        assert (page["health"]["state"], row["address"], row["replicas"]) == ("DEGRADED", behind.address, 1)
        assert 0 < row["lag_bytes"] < min(server.manager.tablets()[0].member.marks.total_bytes for server in servers), \
            "the leader must remember where in its log the follower is"
        assert behind.address in await text_at(row["leader_url"])
