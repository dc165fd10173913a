"""Programs that keep a client for a long time, and seldom use it."""
import random

from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.reading import scan_some
from sim.cluster.workloads.users import connected
from sim.cluster.workloads.writing import write_some


@workload()
def idle_between_calls(run: Run, rng: random.Random) -> None:
    """Any kind of call may be the first after a pause, and so meet the dead connections and the expired tokens."""
    with connected(run, rng) as user:
        while not run.is_calm:
            if (table := user.choose_table()) and (handle := user.open(table)) is not None:
                rng.choice((
                    lambda *given: ddl.change_table(*given, ddl.create_taken_name),
                    ddl.drop_missing_table, write_some, write_some, scan_some))(user, table, handle)
            run.wait(rng.uniform(0.1, 0.5) * run.plan.duration_s)
