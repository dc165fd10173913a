"""In a part of the seeds, the run ends with an orderly shutdown."""
import random

from sim.cluster.registry import check
from sim.cluster.run import Run, Violation

_SHUTDOWN_SHARE = 0.25


@check(order=900)
def servers_shut_down_cleanly(run: Run) -> None:
    rng = random.Random(f"shutdown {run.plan.seed}")
    if rng.random() >= _SHUTDOWN_SHARE:
        return
    for server in rng.sample(run.cluster.servers, len(run.cluster.servers)):
        server.stop()
        if status := server.process.wait():
            raise Violation(f"a server exits with status {status} after SIGTERM\n{server}")
        status, output = run.cluster.command("fs", "check", *server.directory_flags(), host=server.host)
        if status:
            raise Violation(f"fs check finds a problem after an orderly shutdown\n{server}: {output}")
    run.counts["orderly shutdowns"] += 1
