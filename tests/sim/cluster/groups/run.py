"""One run of a plan for a group of nodes, and its checks."""
import itertools
import random
from types import SimpleNamespace

from kudu_servers import Node
from kudu_storage.errors import KuduStorageError
from sim.cluster.checks.raft import replicas_keep_their_promises
from sim.cluster.checks.restarts import replicas_fail_only_for_a_reason
from sim.cluster.groups.actions import ACTIONS, PATIENCE_S, Register
from sim.cluster.nodes import SimulatedNode, create_table, rows_of, upsert
from sim.cluster.plan import Step
from sim.cluster.processes import Launcher
from sim.cluster.run import START_TIMEOUT_S, Run
from sim.cluster.violation import Violation
from sim.cluster.world import World, note
from sim.history import History


class GroupRun(Run):
    """What the actions of actions.py work with.

    Attributes:
        members: The nodes that the group has, including one that is being added or removed.
        registers: The rows that are overwritten, each by one writer.
        written: The acknowledged rows that are written only once.
    """

    def _set_up_hosts(self) -> None:
        self.world, self._launcher = World(self.directory / "hosts"), Launcher(self.directory / "processes")
        self._numbers, self.keys = itertools.count(1), itertools.count()
        self.registers: list[Register] = []
        self.written: dict[int, bytes] = {}
        self.members = [self.new_node() for _ in range(self.plan.settings.node_count)]
        self.cluster = SimpleNamespace(servers=self.members)

    def new_node(self) -> SimulatedNode:
        name = f"node{next(self._numbers)}"
        return SimulatedNode(name, self.world.add_host(name), self._launcher,
                             {"insecure": True, "flags": self.plan.settings.flags})

    def start_with_current_peers(self, node: SimulatedNode) -> None:
        """Other starts keep the former `peers`, however outdated."""
        node.options["peers"] = {one.name: one.address for one in self.members}
        node.start()

    def new_register(self) -> Register:
        self.registers.append(Register(next(self.keys), History()))
        return self.registers[-1]

    def _execute(self) -> None:
        for node in self.members:
            self.start_with_current_peers(node)
        self.members[0].call(create_table)
        for node in self.members:
            node.call(Node.ready, START_TIMEOUT_S)
        note("the group is up")
        self._perform_steps()
        for check in (replicas_keep_their_promises, replicas_fail_only_for_a_reason, group_comes_back,
                      reads_are_linearizable, each_node_has_all_rows, group_survives_what_it_promises):
            note(f"check: {check.__name__}")
            self._guarded(check, self)

    def _begin(self, step: Step):
        self.counts[step.action] += 1
        return self.start_thread(self.world.own_host, ACTIONS[step.action].function, self, random.Random(step.seed))


def group_comes_back(run: GroupRun) -> None:
    wanted = {node.name: node.address for node in run.members}, (len(run.members) - 1) // 2, ()

    def problem() -> object:
        statuses = (node.call(Node.status) for node in run.members)
        return next((str(one) for one in statuses if (one.members, one.failures_survived, one.problems) != wanted), "")

    run.eventually("the group does not come back", problem, PATIENCE_S)


def reads_are_linearizable(run: GroupRun) -> None:
    for register in run.registers:
        register.read(run.members[0], 30)
        try:
            register.history.check()
        except AssertionError as error:
            raise Violation(f"a row's history is not linearizable\nrow {register.key}: {error}") from error


def each_node_has_all_rows(run: GroupRun) -> None:
    for node in run.members:
        node.call(Node.ready, PATIENCE_S)
        _check_rows(run, node, "local")


def group_survives_what_it_promises(run: GroupRun) -> None:
    nodes, spare_count = random.Random(run.plan.seed).sample(run.members, len(run.members)), (len(run.members) - 1) // 2
    for node in nodes[:spare_count]:
        node.wipe()
    try:
        nodes[-1].call(upsert, {next(run.keys): b"last"}, PATIENCE_S)
    except KuduStorageError as error:
        raise Violation(f"the group does not survive the failures that its status allows\n{error}") from error
    _check_rows(run, nodes[-1], "linearizable")


def _check_rows(run: GroupRun, node: SimulatedNode, consistency: str) -> None:
    found = node.call(rows_of, list(run.written), consistency)
    if lost := [key for key, value in run.written.items() if found.get(key) != value]:
        raise Violation(f"acknowledged rows are lost\na {consistency} read on {node} lacks {lost[:10]}")
