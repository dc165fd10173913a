"""The nodes of a group run concurrent statements while the table's leader is lost."""
import contextlib
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.effort import tries
from support.models.ladder import COLUMNS, Climber, Ladder

from kudu_storage import schema_of
from sim.cluster.scripted.test_nodes_changes import kill, partition
from sim.cluster.scripted.test_nodes_way_out import Scene


def table_of(node):
    return node.table("ladder", create=schema_of(COLUMNS), timeout=60)


def leader_name(node):
    (tablet,) = table_of(node).scan_token_builder().build()
    return next(replica.ts().hostname() for replica in tablet.tablet().replicas() if replica.is_leader())


def climb(node, seed):
    def work(rng):
        climber = Climber(table_of(node), rng, lambda *values: reports.append(values), timeout=30)
        for _ in range(25):
            with contextlib.suppress(TimeoutError):
                climber.step()

    reports = []
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, [random.Random(f"{seed} {number}") for number in range(2)]))
    return reports


def check(node, ladder):
    ladder.check(table_of(node))


@pytest.mark.slow
@pytest.mark.parametrize("fault", [kill, partition])
@pytest.mark.parametrize("seed", range(tries(2)))
def test_statements_on_nodes_are_neither_lost_nor_repeated(fault, seed):
    scene, ladder = Scene(), Ladder()
    leader = scene[scene.members[0].call(leader_name)]
    with ThreadPoolExecutor(2) as pool:
        running = [pool.submit(node.call, climb, f"{seed} {node}") for node in scene.members if node is not leader]
        time.sleep(random.Random(seed).uniform(0.02, 0.1))
        assert not any(future.done() for future in running)
        fault(scene, leader)
    for values in (values for future in running for values in future.result()):
        ladder.report(*values)
    assert ladder.least > 10
    scene.other(leader).call(check, ladder)
