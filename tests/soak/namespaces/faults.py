"""What goes wrong during the soak. Each fault passes by itself, at the latest when its round ends."""
import contextlib
import random
import shutil
import signal
from collections.abc import Iterator

from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.world import note

from soak.harness import paused
from soak.namespaces.servers import Server


def _last(run: Run, rng: random.Random) -> None:
    """From less than an election timeout to longer than it takes to evict a replica."""
    run.wait(rng.choice((1, 4, 10, 25)))


def _isolatable(run: Run) -> list[Server]:
    """Not Kudu's tablet server, which serves stale snapshots once it is deposed without knowing it (KUDU-1188)."""
    return [server for server in run.cluster.servers if not (server.kudu and server.kind == "tserver")]


@contextlib.contextmanager
def _down(run: Run, rng: random.Random, signal_number: signal.Signals) -> Iterator[list[Server]]:
    with run.claim(rng, [server for server in run.cluster.servers if not server.is_spared]) as servers:
        for server in servers:
            note(f"{server} gets {signal_number.name}")
            server.end(signal_number)
        yield servers
        for server in servers:
            note(f"{server} starts at {server.host.ip}")
            server.start()


@fault(weight=2)
def restart_process(run: Run, rng: random.Random) -> None:
    with _down(run, rng, rng.choice((signal.SIGKILL, signal.SIGKILL, signal.SIGTERM))):
        _last(run, rng)


@fault()
def replace_container(run: Run, rng: random.Random) -> None:
    """The server comes back with the same name and files at another address."""
    with _down(run, rng, signal.SIGKILL) as servers:
        for server in servers:
            run.world.give_new_ip(server.host)


@fault()
def lose_directory(run: Run, rng: random.Random) -> None:
    """A node comes back empty. That happens at most once in a round, at whose end it must have refilled itself.

    The group must be whole before: a table that was created while a node was down has no copy to spare.
    """
    if not run.redundancy.acquire(blocking=False):
        return
    nodes = run.cluster.servers
    with run.claim(rng, nodes, len(nodes)) as claimed:
        if len(claimed) < len(nodes) or run.cluster.status_problem():
            run.redundancy.release()
            return
        node = next(node for node in claimed if not node.is_spared)
        note(f"{node} loses its directory")
        node.end(signal.SIGKILL)
        shutil.rmtree(node.root)
        run.counts["directories lost"] += 1
        _last(run, rng)
        note(f"{node} starts at {node.host.ip}")
        node.start()


@fault()
def pause_process(run: Run, rng: random.Random) -> None:
    with run.claim(rng, _isolatable(run)) as servers:
        for server in servers:
            note(f"{server} is paused")
            with paused([server.process.pid] if server.process.is_alive else []):
                _last(run, rng)
            note(f"{server} continues")


@fault(weight=2)
def drop_packets(run: Run, rng: random.Random) -> None:
    """Between one server and some or all other hosts, in one direction or both, all packets or a few."""
    network, server = run.world, rng.choice(_isolatable(run))
    others = [network.own_host, *(other.host for other in run.cluster.servers if other is not server)]
    others, percent = rng.sample(others, rng.choice((1, 3, len(others), len(others)))), rng.choice((100, 100, 10))
    inbound, outbound = [(server.host, others)], [(host, [server.host]) for host in others]
    direction, cuts = rng.choice((("from", inbound), ("to", outbound), ("from and to", inbound + outbound)))
    note(f"{server} loses {percent} % of the packets {direction} {', '.join(host.name for host in others)}")
    tables = [(host, network.drop_packets(host, senders, percent)) for host, senders in cuts]
    _last(run, rng)
    for host, table in tables:
        network.pass_packets(host, table)
    note(f"{server} no longer loses those packets")
