"""What programs, faults and operators do to a group of nodes.

Whatever takes a copy of the data away holds `run.redundancy` until `node ready` or `node remove` has succeeded. Nothing
else protects the rows, so a command that succeeds too early loses them.
"""
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kudu_storage.errors import ClusterError, TabletClosed, Timeout
from sim.cluster.nodes import SimulatedNode, rows_of, upsert
from sim.cluster.processes import ProcessEnded
from sim.cluster.registry import Action
from sim.cluster.violation import Violation
from sim.cluster.world import note, now
from sim.history import History

if TYPE_CHECKING:
    from sim.cluster.groups.run import GroupRun

PATIENCE_S = 120
MEMBERS_MAX = 5
ACTIONS: dict[str, Action] = {}
_UNAVAILABLE = (ClusterError, Timeout, TabletClosed, ProcessEnded)


def _action(weight: float, *, is_fault: bool = True) -> Callable[[Callable], Callable]:
    def register(function: Callable) -> Callable:
        ACTIONS[function.__name__] = Action(function, is_fault, weight, {})
        return function
    return register


# -- workloads ---------------------------------------------------------------------------------------------------------
@dataclass
class Register:
    """A row that counts its writes. It is not written again after an unknown outcome."""

    key: int
    history: History

    def value_on(self, node: SimulatedNode, consistency: str, timeout_s: float) -> int:
        return int(node.call(rows_of, [self.key], consistency, timeout_s).get(self.key, 0))

    def read(self, node: SimulatedNode, timeout_s: float) -> None:
        call = self.history.invoke(False, _now_us())
        self.history.applied(call, self.value_on(node, "linearizable", timeout_s), _now_us())


def _now_us() -> int:
    return round(now() * 1e6)


@_action(1, is_fault=False)
def write_through_nodes(run: GroupRun, rng: random.Random) -> None:
    """Each write raises a register and adds a row. The program that has made it then reads both locally."""
    register, count = run.new_register(), 0
    while run.wait(rng.uniform(0, 0.6)):
        if not (node := rng.choice(run.members)).is_running:
            continue
        process, call = node.process, register.history.invoke(True, _now_us())
        added = {next(run.keys): rng.randbytes(rng.choice((10, 2000, 30_000)))}
        try:
            node.call(upsert, {register.key: b"%d" % (count + 1), **added}, rng.choice((1, 5)))
        except _UNAVAILABLE:
            register, count = run.new_register(), 0
            continue
        register.history.applied(call, count := count + 1, _now_us())
        run.written |= added
        run.counts["writes through nodes"] += 1
        with contextlib.suppress(*_UNAVAILABLE):
            if (found := register.value_on(node, "local", 1)) != count and node.process is process:
                raise Violation(f"a local read misses its program's write\n{node} has {found}, not {count}")


@_action(1, is_fault=False)
def read_through_nodes(run: GroupRun, rng: random.Random) -> None:
    while run.wait(rng.uniform(0, 0.4)):
        if (node := rng.choice(run.members)).is_running and run.registers:
            with contextlib.suppress(*_UNAVAILABLE):
                rng.choice(run.registers[-3:]).read(node, 1)
                run.counts["linearizable reads through nodes"] += 1


# -- faults ------------------------------------------------------------------------------------------------------------
def _outage(run: GroupRun, rng: random.Random) -> None:
    run.wait(rng.choice((0, 1, 3, 10)) * rng.random())


def _crash(run: GroupRun, rng: random.Random, count: int, crash: Callable[[SimulatedNode], None]) -> None:
    with run.claim(rng, run.members, count) as nodes:
        if nodes:       # Files are mostly created and renamed by copies and changes of the configuration.
            nodes[0].disk.wait_for_names(rng.randint(1, 10), 2)
        for node in nodes:
            crash(node)
        for node in nodes:
            _outage(run, rng)
            node.start()


@_action(3)
def kill_nodes(run: GroupRun, rng: random.Random) -> None:
    _crash(run, rng, rng.choice((1, 1, 2)), SimulatedNode.kill)


@_action(3)
def cut_power_of_nodes(run: GroupRun, rng: random.Random) -> None:
    _crash(run, rng, rng.choice((1, 1, MEMBERS_MAX)), lambda node: node.cut_power(rng))


@_action(1)
def restart_node(run: GroupRun, rng: random.Random) -> None:
    _crash(run, rng, 1, SimulatedNode.stop)


@_action(1)
def pause_node(run: GroupRun, rng: random.Random) -> None:
    with run.claim(rng, run.members) as nodes:
        for node in nodes:
            note(f"{node} is paused")
            node.process.set_paused(True)
            _outage(run, rng)
            node.process.set_paused(False)


@_action(3)
def partition_nodes(run: GroupRun, rng: random.Random) -> None:
    node, share = rng.choice(run.members), rng.choice((0.6, 1))
    links = [link for other in run.members if other is not node
             for link in itertools.permutations((node.host, other.host)) if rng.random() < share]
    note(f"these links are cut: {', '.join(f'{one} to {other}' for one, other in links)}")
    for link in links:
        run.world.cut(*link)
    run.wait(rng.uniform(1, 10))
    note("the links are restored")
    for link in links:
        run.world.restore(*link)


@contextlib.contextmanager
def _one(run: GroupRun, rng: random.Random, candidates: list[SimulatedNode]) -> Iterator[SimulatedNode]:
    """Wait for a node that no other action is stopping or starting."""
    while True:
        with run.claim(rng, candidates) as nodes:
            if nodes:
                yield nodes[0]
                return
        time.sleep(0.5)


def _insist(run: GroupRun, node: SimulatedNode, action: str, *arguments: str) -> None:
    """Repeat a `node` command until it succeeds, as it must once the faults are over."""
    said, faulty_s = f"{node} does not run", now()
    while now() < faulty_s + 2 * PATIENCE_S:
        if not run.is_calm:
            faulty_s = now()
        if node.is_running:
            process = node.begin("node", action, node.directory, *arguments, f"--timeout={PATIENCE_S}")
            if process.wait() == 0 or "the group has no node" in process.output():
                return
            note(said := process.output())
            if "Traceback" in said:
                break
        time.sleep(3)
    raise Violation(f"`node {action}` does not succeed\n{said}")


@_action(3)
def wipe_node(run: GroupRun, rng: random.Random) -> None:
    with run.redundancy:
        if len(run.members) >= 3 and not run.is_calm:
            with _one(run, rng, run.members) as node:
                node.wipe()
                _outage(run, rng)
                run.start_with_current_peers(node)
            _insist(run, node, "ready")


# -- operators ---------------------------------------------------------------------------------------------------------
@_action(3)
def add_node(run: GroupRun, rng: random.Random) -> None:
    with run.redundancy:
        if len(run.members) < MEMBERS_MAX and not run.is_calm:
            with _one(run, rng, [run.new_node()]) as node:
                run.members.append(node)
                run.start_with_current_peers(node)
            _insist(run, node, "add")


@_action(2)
def remove_node(run: GroupRun, rng: random.Random) -> None:
    with run.redundancy:
        if len(run.members) > 1 and not run.is_calm:
            node, other = rng.sample(run.members, 2)
            _insist(run, other, "remove", node.name)
            with _one(run, rng, [node]):
                run.members.remove(node)
                node.wipe()


@_action(2)
def move_node(run: GroupRun, rng: random.Random) -> None:
    with run.redundancy:
        if not run.is_calm:
            with _one(run, rng, run.members) as node:
                node.kill()
                node.port += 10
                _outage(run, rng)
                run.start_with_current_peers(node)
            _insist(run, node, "ready")
