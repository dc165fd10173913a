"""Whom a fault strikes, when, and for how long."""
import contextlib
import math
import random
from collections.abc import Iterable, Iterator

from sim.cluster.cluster import Server
from sim.cluster.replication import Census
from sim.cluster.run import Run


def log_uniform(rng: random.Random, least: float, most: float) -> float:
    return math.exp(rng.uniform(math.log(least), math.log(most)))


def names(things: Iterable[object]) -> str:
    return ", ".join(map(str, things))


def outage_s(run: Run, rng: random.Random) -> float:
    """Shorter than an election timeout, or longer than it, or long enough for a replica to be given up."""
    least, most = rng.choice(((0.01, 3), (3, 12), (12, 60)))
    settings = run.plan.settings
    return settings.heartbeat_s * min(log_uniform(rng, least, most), settings.outage_heartbeats_max)


def one_server(run: Run, rng: random.Random) -> Server:
    """Often the leader of a tablet or of the masters."""
    if rng.random() < 0.6 and (census := Census(run.cluster)).tablets:
        leader = rng.choice(list(census.tablets.values())).leader
        if leader in census.servers:
            return census.servers[leader]
    return rng.choice(run.cluster.servers)


def some_servers(run: Run, rng: random.Random) -> list[Server]:
    """One server half of the time. Otherwise several, all of one kind, or all."""
    cluster = run.cluster
    if rng.random() < 0.5:
        return [one_server(run, rng)]
    several = rng.sample(cluster.servers, rng.randint(2, len(cluster.servers)))
    return list(rng.choice((several, several[:2], cluster.masters, cluster.tservers, cluster.servers)))


@contextlib.contextmanager
def claim_some(run: Run, rng: random.Random) -> Iterator[list[Server]]:
    """If other faults have all the chosen servers, it chooses again. Otherwise most dense faults would do nothing."""
    while True:
        chosen = some_servers(run, rng)
        with run.claim(rng, chosen, len(chosen)) as servers:
            if servers or not run.wait(run.plan.settings.heartbeat_s):
                yield servers
                return


def wait_for_a_bad_moment(run: Run, rng: random.Random, servers: list[Server]) -> None:
    """Return at once, or right after an acknowledged write, or while one of the servers changes its files."""
    timeout_s, choice = 10 * run.plan.settings.heartbeat_s, rng.random()
    if not servers or choice < 0.3:
        return
    if choice < 0.65:
        run.acknowledged.clear()
        run.acknowledged.wait(timeout_s)
    else:
        rng.choice(rng.choice(servers).host.disks).wait_for_names(round(log_uniform(rng, 1, 20)), timeout_s)
