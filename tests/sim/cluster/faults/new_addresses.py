"""Tablet servers that return at another advertised address. In network.py only the IP address behind a name changes."""
import itertools
import random

from sim.cluster.faults.choices import names, wait_for_a_bad_moment
from sim.cluster.faults.processes import crash, start_later
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.world import note

_PORTS = range(7100, 7104)      # few, so that a server also returns to an address that it had before


@fault()
def move_tservers(run: Run, rng: random.Random) -> None:
    """One, several or all of them go down, and return at other ports or on each other's hosts."""
    tservers = run.cluster.tservers
    with run.claim(rng, tservers, rng.choice((1, 2, rng.randint(1, len(tservers)), len(tservers)))) as servers:
        wait_for_a_bad_moment(run, rng, servers)
        crash(run, rng, servers, cuts_power=rng.random() < 0.5)
        if len(servers) > 1 and rng.random() < 0.5:
            note(f"each of {names(servers)} gets the disks of another")
            for one, other in itertools.pairwise(servers):
                one.swap_places(other)
            if run.damaged_hosts & (hosts := {server.host.name for server in servers}):
                run.damaged_hosts |= hosts
        else:
            for server in servers:
                server.port = rng.choice([port for port in _PORTS if port != server.port])
                note(f"{server} moves to {server.address}")
        start_later(run, rng, servers)
