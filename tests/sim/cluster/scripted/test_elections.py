"""Which replica may lead a tablet, and leadership transfers that fail."""
from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import run_ours
from support.servers.counters import create_counter, errors_of
from support.servers.raw_writes import RawWrite

from sim.cluster.workloads.raw_rpcs import Unserved


@pytest.mark.slow
def test_a_longer_log_of_an_older_term_does_not_win_an_election(cluster, client):
    table = create_counter(client)
    writes = [RawWrite(table, table.new_insert({"id": key})) for key in range(10, 20)]
    deposed = cluster.leader(table)
    cluster.partition(deposed)
    with ThreadPoolExecutor(len(writes)) as pool:
        attempts = [pool.submit(write.send, deposed.address) for write in writes]
    assert all(isinstance(attempt.exception(), Unserved) for attempt in attempts)
    cluster.kill(deposed)
    table.insert({"id": 1})
    cluster.kill_leader(table)
    cluster.heal()
    cluster.restart(deposed, wait=False)
    assert not errors_of(table, table.new_insert({"id": 2}))
    assert sorted(row["id"] for row in table.to_dicts()) == [0, 1, 2]


@pytest.mark.slow
def test_a_leader_takes_writes_again_after_a_transfer_to_a_dead_peer(cluster, client):
    table = create_counter(client)
    [token], leader = table.scan_token_builder().build(), cluster.leader(table)
    successor = next(server for server in cluster.tservers if server is not leader)
    cluster.kill(successor)
    table.insert({"id": 1})
    run_ours("tablet", "leader_step_down", cluster.master_addresses, token.tablet().id(),
             f"--new_leader_uuid={successor.uuid}")
    assert not errors_of(table, table.new_insert({"id": 2}))
