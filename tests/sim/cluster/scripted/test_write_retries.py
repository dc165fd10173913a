"""Writes that the client retries because the leader has applied them and its responses are lost."""
from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.servers.counters import create_counter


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
