"""One run of a plan: the cluster comes up, the steps act on it, the faults end, and the checks follow."""
import contextlib
import math
import random
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import kudu_storage.client as kudu
from sim.cluster import registry
from sim.cluster.cluster import Cluster, Server
from sim.cluster.kernel import kernel
from sim.cluster.model import Model
from sim.cluster.plan import Plan, Step
from sim.cluster.processes import Launcher
from sim.cluster.trouble import Trouble
from sim.cluster.violation import Violation
from sim.cluster.world import Host, World, note, now

if TYPE_CHECKING:
    from sim.cluster.workloads.users import User

CLIENT_HOST_COUNT = 3
START_TIMEOUT_S = 120
_EXITS_WHEN_CALM_MAX = 30
_UNAIDED_HEARTBEATS = 25        # In most seeds, a replica is given up sooner.
ACTIONS_END_TIMEOUT_S = 3600


class Run:
    """What actions and checks work with.

    Attributes:
        client_hosts: Workloads run on these. Faults may cut them off, but do not kill them.
        survivors: Clients that the workloads leave open, for the check that they still work at the end.
        epilogues: The actions' own last checks. Each gets a new client of the healed cluster.
        counts: How often notable things happened. A search adds them up, to show what the seeds exercise.
        acknowledged: Workloads set it after each acknowledged write, so that a fault can strike right then.
        ddl_begins: Likewise, before each call that changes the catalog.
        redundancy: Held by the one action at a time that destroys or removes copies of data.
        damaged_hosts: The names of the hosts on which a fault has removed or corrupted files.
        forgetful: The UUIDs of the servers whose replicas may have forgotten their votes or operations.
    """

    kudu_hosts: frozenset[str] = frozenset()    # These run servers of Apache Kudu, which only the soak has.

    def __init__(self, plan: Plan, directory: Path, end: Callable[[str | None], NoReturn]) -> None:
        """end: is called with the first violation, or with None if there was none."""
        self.plan, self.directory, self._end = plan, directory, end
        self._set_up_hosts()
        self.model = Model()
        self.trouble = Trouble(self._recovery_s())
        self.survivors: list[User] = []
        self.epilogues: list[Callable[[User], None]] = []
        self.counts: Counter[str] = Counter()
        self.acknowledged, self.ddl_begins = threading.Event(), threading.Event()
        self.redundancy = threading.Lock()
        self.damaged_hosts: set[str] = set()
        self.forgetful: set[str] = set()
        self._claimed: list[Server] = []
        self._calm = threading.Event()

    def _set_up_hosts(self) -> None:
        """tests/soak/namespaces overrides this, to run the workloads on real processes."""
        self.world = World(self.directory / "hosts")
        self.cluster = Cluster(self.world, Launcher(self.directory / "processes"), self.plan.settings, self.fail)
        self.client_hosts = [self.world.add_host(f"client{number + 1}") for number in range(CLIENT_HOST_COUNT)]

    def _recovery_s(self) -> float:
        """The time for a few elections, and for the longest backoff of a server and of a client."""
        return 20 * self.plan.settings.heartbeat_s + 20

    # -- for actions and checks ----------------------------------------------------------------------------------------
    def fail(self, message: str) -> NoReturn:
        """End the run with a violation. Raising Violation in an action or a check does the same."""
        note(f"VIOLATION: {message}")
        self._end(message)

    @property
    def is_calm(self) -> bool:
        """Whether the plan's duration is over, so that faults must end and workloads finish."""
        return self._calm.is_set()

    def wait(self, seconds: float) -> bool:
        """Sleep, but not beyond the plan's duration. Returns whether the action may go on."""
        return not self._calm.wait(seconds)

    def elapsed_s(self) -> float:
        """The simulation's time without what was skipped. Deadlines that a skip must not expire are measured by it."""
        return now() - self.world.skipped_s

    def eventually(self, what: str, problem: Callable[[], object], timeout_s: float) -> None:
        """Wait until `problem` returns something false. `what` is the violation if it does not in time."""
        deadline_s, interval_s = self.elapsed_s() + timeout_s, 0.25
        while found := problem():
            if self.elapsed_s() > deadline_s:
                raise Violation(f"{what}\nafter {timeout_s:.0f} s: {found}")
            time.sleep(interval_s)
            interval_s = min(2 * interval_s, timeout_s / 10)

    @contextlib.contextmanager
    def claim(self, rng: random.Random, candidates: Sequence[Server], count: int = 1) -> Iterator[list[Server]]:
        """Up to `count` servers that no other fault is stopping, starting or pausing, for the length of the block."""
        servers = [server for server in rng.sample(candidates, len(candidates)) if server not in self._claimed][:count]
        self._claimed += servers
        try:
            yield servers
        finally:
            self._claimed = [server for server in self._claimed if server not in servers]

    def start_thread(self, host: Host, function: Callable[..., object], *arguments: object) -> threading.Thread:
        """The thread has the host's clock and address. An exception that ends it is a violation."""
        def run() -> None:
            kernel.move_thread(host.index)
            self._guarded(function, *arguments)

        thread = threading.Thread(target=run, name=function.__name__, daemon=True)
        thread.start()
        return thread

    def connect(self, **options: object) -> kudu.Client:
        """A new client on the calling thread's host."""
        return kudu.connect(self.cluster.master_addresses, **options)

    def timeline(self) -> str:
        """All that the processes have written to their standard error so far. timeline.py parses it."""
        return (self.directory / "timeline").read_text(errors="replace")

    # -- the course of a run -------------------------------------------------------------------------------------------
    def execute(self) -> NoReturn:
        self._guarded(self._execute)
        self._end(None)

    def _guarded(self, function: Callable[..., object], *arguments: object) -> None:
        try:
            function(*arguments)
        except Violation as violation:
            self.fail(str(violation))
        except Exception as error:
            self.fail(f"{function.__name__} raised {type(error).__name__}\n{traceback.format_exc()}")

    def _execute(self) -> None:
        for server in self.cluster.servers:
            server.start()
        self.eventually("the cluster does not come up", self._missing_tservers, START_TIMEOUT_S)
        note("the cluster is up")
        self._perform_steps()
        for _, check in registry.CHECKS:
            note(f"check: {check.__name__}")
            self._guarded(check, self)

    def _perform_steps(self) -> None:
        self._perform([step for step in self.plan.steps if not step.is_unaided], self.plan.duration_s)
        if unaided := [step for step in self.plan.steps if step.is_unaided]:
            note("the clients have ended, and further faults follow")
            self._calm.clear()
            self.cluster.exits_left = math.inf
            self._perform(unaided, unaided[-1].at_s + _UNAIDED_HEARTBEATS * self.plan.settings.heartbeat_s)

    def _perform(self, steps: Sequence[Step], duration_s: float) -> None:
        began_s, threads = self.elapsed_s(), []
        for step in steps:
            self._sleep_until(began_s + step.at_s)
            threads.append(self._begin(step))
        self._sleep_until(began_s + duration_s)
        note("all faults end")
        self._calm.set()
        self.cluster.exits_left = _EXITS_WHEN_CALM_MAX
        for thread in threads:
            deadline_s = self.elapsed_s() + ACTIONS_END_TIMEOUT_S
            while thread.is_alive() and (left_s := deadline_s - self.elapsed_s()) > 0:      # time may be skipped
                thread.join(left_s)
            if thread.is_alive():
                raise Violation(f"{thread.name} does not end")

    def _missing_tservers(self) -> object:
        try:
            with self.connect() as client:
                return len(self.cluster.tservers) - len(client.list_tablet_servers())
        except kudu.KuduBadStatus as error:
            return error

    def _sleep_until(self, elapsed_s: float) -> None:
        while (left_s := elapsed_s - self.elapsed_s()) > 0:
            time.sleep(left_s)

    def _begin(self, step: Step) -> threading.Thread:
        action, rng = registry.ACTIONS[step.action], random.Random(step.seed)
        self.counts[step.action] += 1
        if not action.is_fault:
            return self.start_thread(rng.choice(self.client_hosts), action.function, self, rng)
        return self.start_thread(self.world.own_host, self.trouble.lasting()(action.function), self, rng)
