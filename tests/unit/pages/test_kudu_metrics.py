"""Metrics under Kudu's names: histograms, query parameters, and the counters that no ordinary workload moves."""
import asyncio
import random
from contextlib import asynccontextmanager
from math import ceil
from pathlib import Path

import pytest
from support.servers.tablet_calls import COLUMNS, Caller, tablet_id
from support.servers.web_pages import fetch, json_at, samples_at, text_at, value_of
from support.waiting import in_loop, until_result

from kudu_servers.pages.kudu_metrics.definitions import DEFINITIONS
from kudu_servers.pages.kudu_metrics.formats import QUANTILES, estimates_s, quantiles_s
from kudu_servers.tserver.server import TabletServer
from kudu_storage._native.base import Durations
from kudu_storage.errors import ServerTooBusy

ONE, TWO = tablet_id(1).decode(), tablet_id(2).decode()


def histogram(samples):
    durations = Durations()
    for seconds in samples:
        durations.add(seconds)
    return durations


@pytest.mark.parametrize("seed", range(20))
def test_quantiles_are_within_a_factor_of_two_and_add_up_to_the_sum(seed):
    luck = random.Random(seed)
    samples = sorted(10 ** luck.uniform(-4, 1) for _ in range(luck.choice([2, 10, 1000])))
    for field, seconds in quantiles_s(histogram(samples)).items():
        assert 0.5 <= seconds / samples[max(ceil(QUANTILES[field] * len(samples)), 1) - 1] <= 2
    assert sum(seconds * count for seconds, count in estimates_s(histogram(samples))) == pytest.approx(sum(samples))


@pytest.mark.parametrize("seconds", [0, 3e-6, 0.0123, 600])
def test_a_single_duration_is_exact_even_beyond_the_buckets(seconds):
    assert list(quantiles_s(histogram([seconds])).values()) == pytest.approx([seconds] * len(QUANTILES))


def test_the_manual_names_every_metric():
    manual = (Path(__file__).resolve().parents[3] / "docs/reference/metrics.md").read_text()
    assert not [name for names in DEFINITIONS.values() for name in names
                if f"`{name}" not in manual and not name.startswith("merged")]


@asynccontextmanager
async def served(directory, **flags):
    """A server whose two tablets have 3 and 4 rows."""
    async with TabletServer("--tserver_master_addrs=", "--rpc_bind_addresses=127.0.0.1:0", fs_wal_dir=directory,
                            **flags) as server:
        caller = Caller(server.address, server.uuid)
        try:
            for number in (1, 2):
                if number not in await caller.states():
                    await caller.create(number)
                    await caller.write(number, range(2 + number))
            yield server, caller
        finally:
            await caller.channel.close()


async def values(server, query):
    """Return the values by the id of their entity and by name."""
    entities = await json_at(server, f"metrics?{query}")
    assert len({(entity["type"], entity["id"]) for entity in entities}) == len(entities)
    return {entity["id"]: {metric["name"]: metric.get("value", metric.get("total_count"))
                           for metric in entity["metrics"]}
            for entity in entities}


async def value(server, name, entity_id=ONE):
    return (await values(server, f"names=kudu&metrics={name}"))[entity_id][name]


@in_loop
async def test_query_parameters_filter_and_merge(tmp_path):
    async with served(tmp_path) as (server, _):
        assert await values(server, f"ids={ONE}&metrics=LIVE_row_count,rows_updated") == {
            ONE: {"live_row_count": 3, "rows_updated": 0, "rows_updated_total": 0}}
        assert (await values(server, "metrics=live_row_count&attributes=none,x,table_name,NUMB")).keys() == {ONE, TWO}
        assert not await values(server, "attributes=table_name,other")
        assert (await values(server, "level=warn&metrics=tablets_num,raft_term")) == {
            "kudu.tabletserver": {"tablets_num_failed": 0}}
        merged = (await values(server, "merge_rules=tablet|table|table_name,malformed"))["numbers"]
        assert [merged[name] for name in ("live_row_count", "raft_term", "state", "replication_duration",
                                          "merged_entities_count_of_tablet")] == [7, 1, "RUNNING", 2, 2]
        for entity in await json_at(server, "metrics?include_schema=true"):
            for metric in entity["metrics"]:
                assert {"label", "type", "unit", "description", "level"} <= metric.keys()
                assert "percentile_99" in metric if metric["type"] == "histogram" else "value" in metric
        for query in ("attributes=table_name", "names=theirs"):
            assert (await fetch(f"{server.pages_url}metrics?{query}"))[0] == 400


@in_loop
async def test_prometheus_gets_kudus_names_only_at_kudus_path(tmp_path):
    async with served(tmp_path) as (server, _):
        samples = await samples_at(server)
        assert value_of(samples, f"kudu_tablet_{TWO}_live_row_count", unit_type="rows") == 4
        assert value_of(samples, "kudu_tserver_tablets_num_running") == 2
        for text in (await text_at(server.pages_url + "metrics", Accept="text/plain;version=0.0.4"),
                     await text_at(server.pages_url + "metrics_prometheus?names=own")):
            assert "kudu_tablet_live_rows" in text and "unit_type" not in text


@in_loop
async def test_a_restart_resets_counters_and_a_tombstone_has_no_entity(tmp_path):
    async with served(tmp_path) as (server, _):
        assert await value(server, "rows_upserted") == 3
    async with served(tmp_path) as (server, caller):
        await caller.has_rows(1, 3)
        await caller.delete(2)
        assert await values(server, "names=kudu&metrics=rows_upserted,live_row_count,tablets_num_stopped") == {
            ONE: {"rows_upserted": 0, "live_row_count": 3}, "kudu.tabletserver": {"tablets_num_stopped": 1}}


@pytest.mark.slow
@in_loop
async def test_writes_rejected_for_memory_are_counted(tmp_path):
    async with served(tmp_path, enable_maintenance_manager=False, memory_limit_hard_bytes=16 << 20) as (server, caller):
        with pytest.raises(ServerTooBusy):
            for first in range(0, 10**7, 10**4):
                await caller.try_write(1, range(first, first + 10**4))
        assert await value(server, "leader_memory_pressure_rejections") == 1
        assert value_of(await samples_at(server), "kudu_tablet_writes_rejected_total", tablet_id=ONE) == 1


@in_loop
async def test_scans_count_their_blocks_in_the_cache_and_their_expiry(tmp_path):
    async def scan(**fields):
        await caller.call("Scan", batch_size_bytes=fields.pop("size", 1 << 20),
                          new_scan_request={"tablet_id": tablet_id(1), "projected_columns": COLUMNS, **fields})
        found = (await values(server, "names=kudu&metrics=block_cache"))["kudu.tabletserver"]
        return {name.removeprefix("block_cache_"): count for name, count in found.items()}

    async with served(tmp_path, scanner_ttl_ms=1, scanner_gc_check_interval_us=1000) as (server, caller):
        assert await value(server, "on_disk_data_size") == 0
        await asyncio.to_thread(server.manager.find(ONE).store.maintenance.flush_memory)
        assert 0 < await value(server, "on_disk_data_size") < await value(server, "on_disk_size")
        sparing, first, second = await scan(cache_blocks=False), await scan(), await scan()
        assert sparing["misses"] > sparing["misses_caching"] == sparing["inserts"]
        assert second["inserts"] == second["misses_caching"] == first["misses_caching"] > sparing["misses_caching"]
        assert second["hits_caching"] > first["hits_caching"]
        assert await value(server, "scanner_bytes_scanned_from_disk") > 0
        assert await value(server, "block_manager_total_bytes_read", "kudu.tabletserver") > 0
        await scan(size=0)
        await until_result(lambda: value(server, "scanners_expired", "kudu.tabletserver"), lambda count: count == 1)
        assert await value(server, "scanner_duration", "kudu.tabletserver") == await value(server, "scans_started") == 4


@in_loop
async def test_expired_history_counts_as_retained_until_it_is_deleted(tmp_path):
    async def undo_bytes():
        found = (await values(server, "metrics=undo_delta_block"))[ONE]
        return found["undo_delta_block_estimated_retained_bytes"], found["undo_delta_block_gc_bytes_deleted"]

    async with served(tmp_path, enable_maintenance_manager=False) as (server, _):
        tablet = server.manager.find(ONE)
        await asyncio.to_thread(tablet.store.maintenance.flush_memory)
        assert await undo_bytes() == (0, 0)
        tablet.store.applier.set_default_history(0)
        retained, _ = await until_result(undo_bytes, any)
        await asyncio.to_thread(tablet.store.maintenance.delete_ancient_undos, 0)
        assert retained and await undo_bytes() == (0, retained)
