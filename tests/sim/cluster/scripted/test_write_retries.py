"""Writes that the client retries because their leader or its responses are lost."""
import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pytest
from support.servers.counters import create_counter

from kudu_storage.client import arrow_writes
from kudu_storage.client.cluster.deadlines import Deadline


def increments_with_lost_responses(cluster, client, count):
    """Return the sum or the error of each increment."""
    table = create_counter(client)
    leader = cluster.leader(table)
    world = leader.machines.world
    world.cut(leader.host, world.own_host)
    with ThreadPoolExecutor(count) as pool:
        calls = [pool.submit(table.increment, 0, {"n": 1}, timeout=60) for _ in range(count)]
        time.sleep(0.5)     # The leader commits them, which this host cannot see.
        cluster.kill(leader)
    return {call.exception() or call.result()["n"] for call in calls}


@pytest.mark.slow
def test_an_increment_whose_response_is_lost_is_applied_once(cluster, client):
    assert increments_with_lost_responses(cluster, client, 1) == {1}


@pytest.mark.slow
def test_concurrent_increments_of_one_client_are_each_applied_once(cluster, client):
    assert increments_with_lost_responses(cluster, client, 3) == {1, 2, 3}


@pytest.mark.slow
def test_the_retried_batches_of_a_frame_keep_their_order(cluster, client, monkeypatch):
    monkeypatch.setattr(arrow_writes, "WRITE_ROWS_MAX", 1)
    table = create_counter(client)
    for key in range(1, 5):
        cluster.kill(cluster.leader(table))
        table.apply_arrow(pyarrow.table({"id": [key] * 3, "n": [1, 2, 3]}), "upsert")
        assert table.get(key)["n"] == 3
        cluster.restore()


@pytest.mark.slow
def test_a_lookup_that_outlives_its_caller_leaves_no_connection_after_close(cluster, client):
    info, core, master = create_counter(client).info, client.cluster, cluster.masters[0]

    async def look_up_and_disconnect():
        lookup = asyncio.create_task(core.locations.map_of(info, Deadline(60), newer_than=core.time()))
        await asyncio.sleep(0.1)
        lookup.cancel()
        await asyncio.sleep(0.1)
        await core.disconnect(0.1)
        await asyncio.sleep(1)
        return core.servers._channels

    cluster.pause(master)
    assert not client.run(look_up_and_disconnect())
