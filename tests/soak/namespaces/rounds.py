"""One round of the soak: a run of the simulation's workloads and checks, on a cluster that outlives it."""
import contextlib
import importlib
import itertools
import math
import pkgutil
import random
import threading
import time
from collections.abc import Callable
from typing import NoReturn

import sim.cluster.checks.data
import sim.cluster.checks.logs
import sim.cluster.workloads
from sim.cluster import registry
from sim.cluster.kernel import kernel
from sim.cluster.plan import Plan, Step
from sim.cluster.run import Run, Violation
from sim.cluster.world import EPOCH_S, note

import soak.namespaces.faults  # noqa: F401
from soak.namespaces import node_program
from soak.namespaces.ballast import NAME, Ballast
from soak.namespaces.network import Host, Network
from soak.namespaces.servers import Cluster

HEALING_TIMEOUT_S = 300
WORKLOADS_PER_MINUTE, FAULTS_PER_MINUTE = 8, 4
_NUMBERS = itertools.count(1)       # a late request of one round must not find its table's name in the next


def load_actions() -> None:
    """Registers the simulation's workloads, and gives them the real clock. Importing this module did the rest."""
    kernel.now_ns = lambda: time.time_ns() - EPOCH_S * 10**9
    for module in pkgutil.iter_modules(sim.cluster.workloads.__path__, "sim.cluster.workloads."):
        importlib.import_module(module.name)


def draw_round(seed: int, duration_s: float, cluster: Cluster) -> Plan:
    rng, steps = random.Random(seed), []
    for are_faults, per_minute in ((False, WORKLOADS_PER_MINUTE), (True, FAULTS_PER_MINUTE)):
        weights = {name: action.weight for name, action in sorted(registry.ACTIONS.items())
                   if action.is_fault == are_faults and name not in cluster.unfit_actions}
        names = rng.choices(list(weights), list(weights.values()), k=max(2, round(per_minute * duration_s / 60)))
        latest_s = duration_s * (0.9 if are_faults else 0.5)
        steps += [Step(rng.uniform(0, latest_s), name, rng.getrandbits(32)) for name in names]
    steps.sort(key=lambda step: step.at_s)
    return Plan(seed, duration_s, cluster.settings, tuple(steps))


class _Abandoned(BaseException):
    """Ends the action or check that met a violation. The soak goes on, so that one violation does not cost hours."""


class Round(Run):
    """Attributes:
        violations: All that were met in this round.
    """

    def __init__(self, plan: Plan, network: Network, cluster: Cluster) -> None:
        self.world, self.cluster, self.client_hosts = network, cluster, [network.own_host]
        self.kudu_hosts = frozenset(server.host.name for server in cluster.servers if server.kudu)
        self.violations: list[str] = []
        logs = [cluster.directory / "timeline", *(server.log_path for server in cluster.servers if not server.kudu)]
        self._log_offsets = {path: path.stat().st_size if path.exists() else 0 for path in logs}
        super().__init__(plan, cluster.directory, self._abandon)
        self.model.numbers = _NUMBERS

    def _set_up_hosts(self) -> None:
        """They exist already."""

    def _recovery_s(self) -> float:
        """A real machine may stall at any time, so a fault excuses timeouts for the rest of its round."""
        return math.inf

    def _abandon(self, violation: str) -> NoReturn:
        self.violations.append(violation)
        raise _Abandoned

    def _guarded(self, function: Callable[..., object], *arguments: object) -> None:
        with contextlib.suppress(_Abandoned):
            super()._guarded(function, *arguments)

    def start_thread(self, host: Host, function: Callable[..., object], *arguments: object) -> threading.Thread:
        thread = threading.Thread(target=self._guarded, args=(function, *arguments), name=function.__name__,
                                  daemon=True)
        thread.start()
        return thread

    def timeline(self) -> str:
        """What the clients and our servers have logged in this round, as one event for each file."""
        return "".join(f"0.000000 {path.name} {path.read_bytes()[offset:].decode(errors='replace')}\n"
                       for path, offset in self._log_offsets.items())

    def start_cluster(self) -> None:
        for server in self.cluster.servers:
            server.start()
        self.eventually("the cluster does not come up", self._missing_tservers, HEALING_TIMEOUT_S)

    def play(self, ballast: Ballast) -> None:
        """Leaves no table behind but the ballast and that of the nodes' program."""
        overwriting = self.start_thread(self.world.own_host, ballast.overwrite, self, random.Random(self.plan.seed))
        self._guarded(self._perform_steps)
        overwriting.join()
        shared_checks = [check for _, check in registry.CHECKS]
        for check in (_no_server_has_exited, _cluster_heals, ballast.check_ballast, *shared_checks, _clear):
            note(f"check of the {self.cluster.name}: {check.__name__}")
            self._guarded(check, self)


def _no_server_has_exited(run: Run) -> None:
    if exited := [server for server in run.cluster.servers if not server.is_running]:
        details = [f"{server} with status {server.process.returncode}; see {server.log_path}" for server in exited]
        for server in exited:
            server.start()
        raise Violation("\n".join(["a server has exited by itself", *details]))


def _cluster_heals(run: Run) -> None:
    run.eventually("the cluster does not become healthy", run.cluster.health_problem, HEALING_TIMEOUT_S)


def _clear(run: Run) -> None:
    with run.connect() as client:
        for name in {*client.list_tables(), *client.list_soft_deleted_tables()} - {NAME, node_program.TABLE}:
            client.soft_delete_table(name, 0)
