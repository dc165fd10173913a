"""Programs that write rows, and now and then read them back."""
import asyncio
import functools
import random
from collections import defaultdict
from collections.abc import Sequence

import kudu_storage.client as kudu
from kudu_storage.client import aio
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.errors import ClusterError, RowError
from sim.cluster.model.rows import Operation, Outcome, Read
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run
from sim.cluster.workloads import raw_rpcs
from sim.cluster.workloads.excuses import Call
from sim.cluster.workloads.reading import check_rows, draw_scan, scan_some
from sim.cluster.workloads.users import Promises, User, connected
from sim.cluster.workloads.writing import (
    ROW_ERRORS,
    WAYS,
    draw_operations,
    outcome_of_row_error,
    record_of,
    send_with_session,
    some_keys,
    write,
    write_some,
)
from sim.cluster.world import note

_BULKY_ROUNDS_MAX = 4
_CONTINUOUS_WRITES = 80


@workload(weight=3)
def write_rows(run: Run, rng: random.Random) -> None:
    way = rng.choice(WAYS)
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            write_some(user, table, handle, way)
            if rng.random() < 0.5:
                scan_some(user, table, handle)


@workload()
def write_continuously(run: Run, rng: random.Random) -> None:
    """So that every fault meets writes in flight."""
    pause_s, way = run.plan.duration_s / _CONTINUOUS_WRITES, rng.choice(("manual", "frame"))
    with connected(run, rng) as user:
        while run.wait(rng.expovariate(1 / pause_s)):
            if (table := user.choose_table()) and (handle := user.open(table)) is not None:
                write_some(user, table, handle, way, is_bulky=rng.random() < 0.02)
                if rng.random() < 0.2:
                    scan_some(user, table, handle)


@workload()
def write_large_cells(run: Run, rng: random.Random) -> None:
    """Enough to roll log segments, so that flushes let the log be collected."""
    with connected(run, rng) as user:
        for number, (table, handle) in enumerate(user.rounds()):
            write_some(user, table, handle, is_bulky=number < _BULKY_ROUNDS_MAX)


@workload()
def write_with_asyncio(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user, asyncio.Runner() as runner:
        client, promises = aio.connect(run.cluster.master_addresses), defaultdict(Promises)
        for table, _ in user.rounds():
            use_asyncio_client(user, runner, client, table, promises[table.id])
        runner.run(client.close())


def use_asyncio_client(user: User, runner: asyncio.Runner, client: aio.Client, table: Table,
                       promises: Promises) -> None:
    async def open_table() -> aio.Table:
        await client.start()
        return aio.Table(client, await client.cluster.open_table(table.name, Deadline(30), table_id=table.id))

    async def send(call: Call, operations: Sequence[Operation]) -> list[Outcome]:
        writes = [getattr(handle, one.kind)(record_of(table, handle, one)) for one in operations]
        return [_outcome(call, error) for error in await asyncio.gather(*writes, return_exceptions=True)]

    with user.call("opening a table with asyncio", table).judged() as opening:
        handle = runner.run(open_table())
    if opening.has_failed:
        return
    with some_keys(user, table) as keys:
        operations = draw_operations(user, handle, keys + keys[:2], ("insert", "upsert", "update", "delete"))
        write(user, table, handle, operations, "an asyncio write", lambda *given: runner.run(send(*given)),
              cluster=client.cluster, promises=promises)
    with user.call("an asyncio scan", table, handle).judged() as call:
        scanner = handle.scanner()
        read, _ = draw_scan(user, table, scanner, promises, call)
        rows = runner.run(scanner.to_tuples())
        promises.read.lift(check_rows(user, table, read, scanner._spec.columns.names, rows))


def _outcome(call: Call, error: BaseException | None) -> Outcome:
    if isinstance(error, ClusterError):
        call.judge(error.code, str(error))
        return Outcome.UNKNOWN
    if error is not None and not isinstance(error, RowError):
        raise error
    return outcome_of_row_error(call, error)


@workload()
def write_with_commit_wait(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            write_one_with_commit_wait(user, table, handle)
            write_some(user, table, handle)
            scan_some(user, table, handle)


def write_one_with_commit_wait(user: User, table: Table, handle: kudu.Table) -> None:
    led = []
    with user.call("finding tablets", table).judged():
        led = [placement for placement in user.tablets(handle) if placement.tablet.leader]
    if not led:
        return
    tablet, holds = user.rng.choice(led)
    with some_keys(user, table, holds) as keys:
        if not (operations := draw_operations(user, handle, keys[:3])):
            return
        table.rows.begin(operations)
        try:
            response = raw_rpcs.write_with_commit_wait(handle, tablet, tablet.leader, [
                getattr(handle, f"new_{one.kind}")(record_of(table, handle, one)) for one in operations])
        except raw_rpcs.Unserved as error:
            note(f"a COMMIT_WAIT write fails: {error}")
            return
        errors = {error.row_index: ROW_ERRORS[error.error.code] for error in response.per_row_errors}
        outcomes = [errors.get(index, Outcome.APPLIED) for index in range(len(operations))]
        table.commit_waited.lift(table.rows.end(operations, outcomes, until=response.timestamp))
        user.run.counts["calls: a COMMIT_WAIT write"] += 1


@workload()
def write_with_auto_incrementing_ids(run: Run, rng: random.Random) -> None:
    """Like a queue: rows are inserted, read and deleted, so that the highest id is often that of a deleted row."""
    bulky_round = rng.randrange(8)
    with connected(run, rng) as user:
        for number, (table, handle) in enumerate(user.rounds(has_ids=True)):
            use_queue(user, table, handle, is_bulky=number == bulky_round)


def use_queue(user: User, table: Table, handle: kudu.Table, *, is_bulky: bool = False) -> None:
    rng, promises = user.rng, user.promises[table.id]
    send = functools.partial(send_with_session, user, table, handle, "manual")
    keys = [next(user.run.model.numbers) for _ in range(20 if is_bulky else rng.randint(1, 5))]
    write(user, table, handle, draw_operations(user, handle, keys, ["insert"], is_bulky=is_bulky), "an insert", send)
    with user.call("a scan", table, handle).judged():
        columns = [*handle.schema.primary_keys(), "value"]
        scanner = handle.scanner().set_read_mode("read_your_writes").set_projected_column_names(columns)
        check_rows(user, table, Read("scan of a queue", dict(promises.written)), columns, scanner.read_all_tuples())
    if doomed := [key for key in keys[rng.randrange(3):] if key in table.ids and table.rows.is_present(key)]:
        write(user, table, handle, draw_operations(user, handle, doomed, ["delete"]), "a delete", send)
        user.run.counts["auto-incrementing ids deleted"] += len(doomed)
