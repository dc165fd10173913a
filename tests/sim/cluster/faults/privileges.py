"""Users with few privileges (policy.toml). No fault may give them more, or leave them with less once it has passed."""
import contextlib
import os
import random

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.errors import ClusterError
from sim.cluster.admin import command
from sim.cluster.registry import fault
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.users import connected

_USERS = ("reader", "writer", "stranger")
# Each call, and the user who may make it.
_CALLS = {
    "scan the names": (lambda table: table.scan(columns=["id", "name"]).read_all_tuples(), "reader"),
    "scan the salaries": (lambda table: table.scan(columns=["salary"]).read_all_tuples(), None),
    "filter by salary": (lambda table: table.scan(table["salary"] > 0, ["id"]).read_all_tuples(), None),
    "look a row up": (lambda table: table.get(0), None),
    "insert": (lambda table: table.insert_ignore({"id": 0, "salary": 1}), "writer"),
    "upsert": (lambda table: table.upsert({"id": 0, "salary": 2}), None),
    "increment": (lambda table: table.increment(0, {"salary": 1}), None),
    "drop the table": (lambda table: table.client.delete_table(table.name), None),
}


@fault(weight=2, master_flags={"authz_policy_file": "SHARED/policy.toml"},
       tserver_flags={"tserver_enforce_access_control": True})
def restrict_users(run: Run, rng: random.Random) -> None:
    name = f"staff{next(run.model.numbers)}"
    with connected(run, rng) as owner, owner.call("creating a table").judged():
        create_table(owner.client, name, {"id": "int64 key", "name": "string", "salary": "int64"}, replicas=3)
        run.epilogues.append(lambda _: [_try_calls(run, name, user, is_strict=True) for user in _USERS])
        for user in rng.sample(_USERS, len(_USERS)):
            _try_calls(run, name, user, is_strict=False)
            command(run, *rng.choice((("master", "authz_cache", "refresh", "MASTERS"),
                                      ("privileges", "check", "MASTERS", "select", name, f"--user={user}"))))
            if not run.wait(run.plan.settings.heartbeat_s * rng.uniform(0, 10)):
                break


def _try_calls(run: Run, table_name: str, user: str, *, is_strict: bool) -> None:
    """In a process of its own, because the user's name is in the environment."""
    process = run.cluster.launcher.start(run.client_hosts[0], [user, table_name, *run.cluster.master_addresses], _call)
    status, outcomes = process.wait(), process.output().splitlines()
    expected = [f"{what}: {'allowed' if user == allowed else 'denied'}" for what, (_, allowed) in _CALLS.items()]
    if any(outcome.endswith("allowed") and outcome not in expected for outcome in outcomes):
        raise Violation(f"a user has a privilege that the policy does not grant\n{user}: {outcomes}")
    if status or (is_strict and outcomes != expected):
        raise Violation(f"a user lacks a privilege, or gets another error than a denial\n{user}: {outcomes}")
    run.counts["calls denied"] += sum(outcome.endswith("denied") for outcome in outcomes)


def _call(arguments: list[str]) -> None:
    """Print the outcome of each call, until one fails for another reason than a denial."""
    os.environ["KUDU_USER_NAME"], table_name, *masters = arguments
    with contextlib.suppress(ClusterError), kudu.connect(masters) as client:
        for what, (call, _) in _CALLS.items():
            try:
                call(client.table(table_name))
            except ClusterError as error:
                if "Not authorized" not in str(error):
                    print(f"{what}: {error!r}")
                    return
                print(f"{what}: denied")
            else:
                print(f"{what}: allowed")
