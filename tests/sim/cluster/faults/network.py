"""Partitions, slow networks, broken connections and new addresses."""
import itertools
import random
import time
from typing import Any

from kudu_servers.tablet_manager.files import MASTERS_TABLET
from sim.cluster.faults.choices import (
    claim_some,
    log_uniform,
    names,
    one_server,
    outage_s,
    some_servers,
    wait_for_a_bad_moment,
)
from sim.cluster.faults.processes import crash, start_later
from sim.cluster.probes import probe
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.world import LATENCY_S, Host, note

_SLOW_S = 0.05
_POLLS_MAX = 100


def _all_hosts(run: Run) -> list[Host]:
    return [server.host for server in run.cluster.servers] + run.client_hosts


def _some_hosts(run: Run, rng: random.Random) -> list[Host]:
    return run.client_hosts if rng.random() < 0.25 else [server.host for server in some_servers(run, rng)]


def separate(run: Run, rng: random.Random, ones: list[Host], others: list[Host], duration_s: float) -> None:
    """Drop the packets between two groups, sometimes in one direction only."""
    links = [(one, other) for one in ones for other in others if one is not other]
    back = [(other, one) for one, other in links]
    arrow, links = rng.choice((("<->", links + back), ("<->", links + back), ("->", links), ("<-", back)))
    note(f"drop packets: {names(ones)} {arrow} {names(others)}")
    for link in links:
        run.world.cut(*link)
    run.wait(duration_s)
    note(f"reconnect {names(ones)}")
    for link in links:
        run.world.restore(*link)


@fault(weight=2)
def isolate(run: Run, rng: random.Random) -> None:
    """From all hosts, or from the other servers while clients still reach it."""
    server = one_server(run, rng)
    others = [host for host in _all_hosts(run) if host is not server.host]
    if rng.random() < 0.5:
        others = [host for host in others if host not in run.client_hosts]
    wait_for_a_bad_moment(run, rng, [server])
    separate(run, rng, [server.host], others, outage_s(run, rng))


@fault(weight=1.5)
def partition(run: Run, rng: random.Random) -> None:
    """Into two sides. Up to two hosts are on neither, and so form a bridge."""
    hosts = _all_hosts(run)
    hosts = rng.sample(hosts, len(hosts) - rng.choice((0, 0, 1, 2)))
    middle = rng.randint(1, len(hosts) - 1)
    separate(run, rng, hosts[:middle], hosts[middle:], outage_s(run, rng))


@fault()
def cut_off_clients(run: Run, rng: random.Random) -> None:
    separate(run, rng, run.client_hosts, [server.host for server in some_servers(run, rng)], outage_s(run, rng))


@fault()
def flap_links(run: Run, rng: random.Random) -> None:
    """Short partitions in a row, each around a server that may just have become a leader."""
    for _ in range(rng.randint(3, 8)):
        host = one_server(run, rng).host
        others = [other for other in _all_hosts(run) if other is not host and rng.random() < 0.8]
        separate(run, rng, [host], others, run.plan.settings.heartbeat_s * rng.uniform(1, 6))
        if run.is_calm:
            break


@fault()
def silence_connections(run: Run, rng: random.Random) -> None:
    """As when a firewall forgets its state."""
    hosts = _some_hosts(run, rng)
    wait_for_a_bad_moment(run, rng, run.cluster.servers)
    note(f"the connections of {names(hosts)} go silent")
    for one, other in itertools.product(hosts, _all_hosts(run)):
        run.world.blackhole_connections(one, other)


@fault()
def reset_connections(run: Run, rng: random.Random) -> None:
    hosts = _some_hosts(run, rng)
    for _ in range(rng.randint(1, 6)):
        wait_for_a_bad_moment(run, rng, run.cluster.servers)
        note(f"reset the connections of {names(hosts)}")
        for one, other in itertools.product(hosts, _all_hosts(run)):
            run.world.reset_connections(one, other)
        if not run.wait(run.plan.settings.heartbeat_s * log_uniform(rng, 0.01, 5)):
            break


@fault(weight=2)
def lose_ddl_responses(run: Run, rng: random.Random) -> None:
    """The clients' connections to the masters are reset just when the catalog has changed."""
    def catalog_indexes() -> list[int | None]:
        return [probe(master, _catalog_index) for master in run.cluster.masters]

    for host in run.client_hosts:
        host.set_latency(_SLOW_S)
    while not run.is_calm:
        run.ddl_begins.clear()
        if run.ddl_begins.wait(run.plan.settings.heartbeat_s) and rng.random() < 0.7:
            before = catalog_indexes()
            for _ in range(_POLLS_MAX):
                time.sleep(_SLOW_S / 5)
                if catalog_indexes() != before:
                    note("reset the clients' connections to the masters")
                    for host, master in itertools.product(run.client_hosts, run.cluster.masters):
                        run.world.reset_connections(host, master.host)
                    break
    for host in run.client_hosts:
        host.set_latency(LATENCY_S)


def _catalog_index(master: Any) -> int | None:
    status = replica.status() if (replica := master.manager.replicas.get(MASTERS_TABLET)) else None
    return status and status.last.index


@fault()
def slow_network(run: Run, rng: random.Random) -> None:
    hosts, latency_s = _some_hosts(run, rng), run.plan.settings.heartbeat_s * log_uniform(rng, 0.01, 2)
    note(f"packets of {names(hosts)} take up to {latency_s:.3f} s")
    for host in hosts:
        host.set_latency(latency_s)
    run.wait(outage_s(run, rng))
    note(f"the network of {names(hosts)} is fast again")
    for host in hosts:
        host.set_latency(LATENCY_S)


def _readdress(run: Run, rng: random.Random, hosts: list[Host]) -> None:
    """Each gets an unused address, or the one that the next of them had."""
    ips = [host.ip for host in hosts[1:] + hosts[:1]] if len(hosts) > 1 and rng.random() < 0.5 else \
        [run.world.unused_ip() for _ in hosts]
    for host, ip in zip(hosts, ips, strict=True):
        note(f"{host} moves from {host.ip} to {ip}")
        host.set_ip(ip)


@fault()
def change_addresses(run: Run, rng: random.Random) -> None:
    _readdress(run, rng, _some_hosts(run, rng))


@fault()
def reschedule(run: Run, rng: random.Random) -> None:
    """Servers vanish and come back at other addresses, as containers do."""
    with claim_some(run, rng) as servers:
        for server in servers:
            server.host.power_off()
        crash(run, rng, servers, cuts_power=True)
        _readdress(run, rng, [server.host for server in servers])
        start_later(run, rng, servers)
