"""One tablet server is away for long, while users and operators go on."""
import random

from sim.cluster.admin import flag_of
from sim.cluster.faults import operators_replicas, operators_servers
from sim.cluster.faults.processes import crash, start
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.users import connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

_OPERATIONS = (operators_replicas.contend_for_leadership, operators_replicas.step_down_tablet_leaders,
               operators_replicas.move_replicas, operators_replicas.add_replica, operators_servers.add_tserver,
               operators_replicas.change_replication_factor)


def fill_logs(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user:
        for number, (table, handle) in enumerate(user.rounds()):
            write_some(user, table, handle, is_bulky=number % 2 == 0)
            if rng.random() < 0.4:
                ddl.alter_somehow(user, table, handle)


@fault(weight=10)
def work_during_outage(run: Run, rng: random.Random) -> None:
    """It returns to alterations, config changes and log GC that it has missed. Often it has been given up."""
    with run.claim(rng, run.cluster.tservers) as servers:
        for server in servers:
            process, is_paused = server.process, rng.random() < 0.3
            note(f"{server} is away")
            process.set_paused(True) if is_paused else crash(run, rng, [server], cuts_power=rng.random() < 0.5)
            threads = [run.start_thread(run.world.own_host, work, run, random.Random(rng.random()))
                       for work in (fill_logs, rng.choice(_OPERATIONS))]
            run.wait(rng.uniform(0.3, 2) * flag_of(run, "tserver", "follower_unavailable_considered_failed_sec"))
            note(f"{server} returns")
            process.set_paused(False) if is_paused else start(server)
            for thread in threads:
                thread.join()
