"""Another client changes a table between the execution of a DDL request and its retry."""
import contextlib
import random
import time

from kudu_servers.local.tables import create_table
from sim.cluster.messages import BROKEN_CONNECTION, Rule, disturbed_by
from sim.cluster.registry import fault
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.users import User, connected

_COLUMNS = {"id": "int64 key"}
_HOLD_S = 1


def _give_name_up(user: User, name: str) -> None:
    with user.call("giving a name up").judged():
        if user.rng.random() < 0.6:
            user.client.delete_table(name)
        else:
            user.client.new_table_alterer(user.client.table(name)).rename(f"{name}_old").alter()


@fault(weight=2)
def race_ddl(run: Run, rng: random.Random) -> None:
    """A table is dropped or renamed, and a rival takes its name at once. The retry must spare the rival's table."""
    name = f"contested{next(run.model.numbers)}"
    rules = [Rule(method, BROKEN_CONNECTION, 0.7, None, _HOLD_S) for method in ("DeleteTable", "AlterTable")]
    with connected(run, random.Random(rng.random())) as user, connected(run, rng) as rival, \
            rival.call("taking a name").judged(), contextlib.ExitStack() as stack:
        create_table(user.client, name, _COLUMNS, replicas=3)
        stack.enter_context(disturbed_by(rules))
        stack.callback((thread := run.start_thread(user.host, _give_name_up, user, name)).join)
        time.sleep(_HOLD_S / 2)
        if not rival.client.table_exists(name):
            create_table(rival.client, name, _COLUMNS, replicas=3)
            thread.join()
            if not rival.client.table_exists(name):
                raise Violation(f"a retry of DDL changes another table of the same name\n{name}")
