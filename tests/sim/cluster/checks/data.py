"""Once the cluster has healed, it has the tables and rows of the model, and every kind of client call succeeds."""
import asyncio
import contextlib
import random
from collections.abc import Iterator

import kudu_storage.client as kudu
from kudu_storage.client import aio
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tablet_scan import LATEST
from sim.cluster.model.rows import Read
from sim.cluster.model.tables import Table
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import ddl
from sim.cluster.workloads.raw_rpcs import Unserved, scan_replica
from sim.cluster.workloads.reading import check_rows, read_snapshot, scan_some, scan_with_tokens
from sim.cluster.workloads.users import Placement, Promises, User
from sim.cluster.workloads.writes import use_asyncio_client, use_queue
from sim.cluster.workloads.writing import write_some

_SETTLING_S = 120
_SNAPSHOTS_MAX = 3


@contextlib.contextmanager
def new_user(run: Run) -> Iterator[User]:
    with run.connect() as client:
        yield User(run, random.Random(run.plan.seed), client, is_strict=True)


@check(order=6)
def actions_find_what_they_left(run: Run) -> None:
    for epilogue in run.epilogues:
        with new_user(run) as user:
            epilogue(user)


@check(order=20)
def tables_are_as_in_the_model(run: Run) -> None:
    with new_user(run) as user:
        for table in run.model.tables:
            _wait_until_altered(user, table)
            ddl.check_definition(user, table)
            if table.may_be_dropped:
                continue
            handle = user.open(table)
            row_count = sum(_check_replicas(user, table, handle, placement) for placement in user.tablets(handle))
            if (counted := handle.count()) != row_count:
                raise Violation(f"a count differs from a scan\n{table}: {counted} instead of {row_count}")
            for snapshot in user.rng.sample(table.snapshots, min(len(table.snapshots), _SNAPSHOTS_MAX)):
                read_snapshot(user, table, handle, snapshot)


def _wait_until_altered(user: User, table: Table) -> None:
    """An alteration whose client has timed out goes on, and the master returns the old schema until it is done."""
    async def wait() -> None:
        await user.client.cluster.catalog.until_altered(table.id, Deadline(_SETTLING_S))

    with user.call("waiting for an alteration").judged(), contextlib.suppress(kudu.KuduNotFound):
        user.client.run(wait())


def _check_replicas(user: User, table: Table, handle: kudu.Table, placement: Placement) -> int:
    """All replicas come to have the same rows, with all that was ever acknowledged or read. Returns their number."""
    (tablet, holds), columns = placement, handle.schema.names
    read = Read("final scan", dict(table.rows.known), holds)
    found: dict[str, list[tuple]] = {}

    def problem() -> object:
        try:
            for server in tablet.replicas:
                found[server.address.host] = sorted(scan_replica(handle, tablet, server, columns, read_mode=LATEST))
        except Unserved as error:
            return error
        if all(rows == next(iter(found.values())) for rows in found.values()):
            return None
        value = columns.index("value")
        return tablet.id, {host: {row[0]: row[value] for row in rows} for host, rows in found.items()}

    user.run.eventually("the replicas of a tablet do not serve the same rows", problem, _SETTLING_S)
    rows = next(iter(found.values()))
    check_rows(user, table, read, columns, rows)
    user.run.counts["replicas compared"] += len(found)
    return len(rows)


@check(order=30)
def old_clients_still_work(run: Run) -> None:
    for user in run.survivors:
        user.is_strict = True
        if set(run.cluster.master_addresses) <= set(user.client.master_addrs):      # else it may not find the leader
            run.start_thread(user.host, _make_each_kind_of_call, user).join()
        run.start_thread(user.host, user.client.close).join()


def _make_each_kind_of_call(user: User) -> None:
    calls = [ddl.drop_missing_table, write_some, scan_some,
             lambda *given: ddl.change_table(*given, ddl.create_taken_name),
             lambda *given: scan_with_tokens(*given, user.client)]
    if user.table is not None and user.table.has_ids and user.table.is_live:
        use_queue(user, user.table, user.open(user.table))
        user.table = None
    table = user.choose_table()
    for call in user.rng.sample(calls, len(calls)):
        call(user, table, user.open(table))


@check(order=40)
def every_table_can_be_written_and_altered(run: Run) -> None:
    with new_user(run) as user:
        for table in run.model.live_tables():
            (use_queue if table.has_ids else write_some)(user, table, user.open(table))
        table = user.create_table() if user.rng.random() < 0.3 else user.choose_table()
        with asyncio.Runner() as runner:
            client = aio.connect(run.cluster.master_addresses)
            use_asyncio_client(user, runner, client, table, Promises())
            runner.run(client.close())
        change = user.rng.choice((ddl.add_column, ddl.rename, ddl.soft_delete_and_recall, ddl.drop))
        ddl.change_table(user, table, user.open(table), change)
