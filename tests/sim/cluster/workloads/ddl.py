"""Programs that create, alter and drop tables while others use them."""
import contextlib
import random
import time
from collections.abc import Callable, Collection, Iterator

import kudu_storage.client as kudu
from kudu_storage.client.cluster import statuses
from kudu_storage.errors import ClusterError
from sim.cluster.model.tables import LIVE, RANGE_WIDTH, SOFT_DELETED, Fact, Table, first_name
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.reading import scan_some
from sim.cluster.workloads.users import User, connected, range_bounds, table_schema
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

RESERVE_S = 20 * 365 * 86400       # longer than all the time that a run skips
_RANGES_MAX = 3
Change = Callable[[User, Table, kudu.Table], None]


class _OutcomeUnknown(Exception):
    """The request may still arrive, so the table must get no further DDL."""


@workload()
def alter_columns(run: Run, rng: random.Random) -> None:
    _keep_changing(run, rng, COLUMN_CHANGES)


@workload()
def alter_ranges(run: Run, rng: random.Random) -> None:
    _keep_changing(run, rng, RANGE_CHANGES, needs_ranges=True)


@workload()
def manage_tables(run: Run, rng: random.Random) -> None:
    _keep_changing(run, rng, [rename, soft_delete_and_recall, drop, _replace, create_taken_name, drop_missing_table])


def _keep_changing(run: Run, rng: random.Random, changes: list[Change], **wanted: bool) -> None:
    with connected(run, rng) as user:
        for table, handle in user.rounds(**wanted):
            write_some(user, table, handle)
            change_table(user, table, handle, rng.choice(changes))
            if table.is_live and (handle := user.open(table)) is not None:
                scan_some(user, table, handle)


def change_table(user: User, table: Table, handle: kudu.Table, change: Change) -> None:
    """Unless other DDL on the table is in flight."""
    if table.ddl_lock.acquire(blocking=False):
        with contextlib.suppress(_OutcomeUnknown):
            if table.is_live and handle.name == table.name:     # an alteration names the table as its handle does
                change(user, table, handle)
                check_definition(user, table)
            table.ddl_lock.release()


def check_definition(user: User, table: Table) -> None:
    with user.call("describing a table").judged():
        table.check_definition(_facts(user, table))


def _facts(user: User, table: Table) -> set[Fact]:
    try:
        handle = user.client.open_table(table.name, table.id)
    except kudu.KuduNotFound:
        return set()
    facts = {("name", handle.name), *(("column", name) for name in handle.schema.names)}
    for state, names in ((LIVE, user.client.list_tables), (SOFT_DELETED, user.client.list_soft_deleted_tables)):
        facts.update([state] * (handle.name in names(handle.name)))
    return facts | ranges_of(user, table, handle)


def ranges_of(user: User, table: Table, handle: kudu.Table) -> set[Fact]:
    """handle: of the table, or of a copy of it."""
    if not table.has_ranges:
        return set()
    return {("range", number) for _, holds in user.tablets(handle) for number in range(max(table.writable_ranges) + 2)
            if any(map(holds, range(number * RANGE_WIDTH, (number + 1) * RANGE_WIDTH)))}


@contextlib.contextmanager
def _ddl(user: User, table: Table, what: str, *, adds: Collection[Fact] = (),
         removes: Collection[Fact] = (), handle: kudu.Table | None = None) -> Iterator[None]:
    """handle: whose schema the request carries. As in Kudu, range bounds are rejected if that is out of date."""
    note(f"{what}: {table} gains {sorted(adds)} and loses {sorted(removes)}")
    table.begin_ddl(adds, removes)
    user.run.ddl_begins.set()
    with (user.call(what, table, handle) if handle is not None else user.call(what)).judged() as call:
        yield
    if call.has_failed:
        raise _OutcomeUnknown
    table.end_ddl(adds, removes)
    user.run.acknowledged.set()


# -- columns and ranges ------------------------------------------------------------------------------------------------
def add_column(user: User, table: Table, handle: kudu.Table) -> None:
    rng, name, alterer = user.rng, f"added{next(user.run.model.numbers)}x", user.client.new_table_alterer(handle)
    default = table.rows.defaults[name] = rng.choice((None, 7))
    alterer.add_column(name, kudu.int64, nullable=default is None or rng.random() < 0.3, default=default,
                       compression=rng.choice((None, "lz4", "zlib")), encoding=rng.choice((None, "plain", "rle")))
    with _ddl(user, table, "adding a column", adds=[("column", name)]):
        if default is None and rng.random() < 0.3:
            handle.add_missing_columns({"blob": "binary", name: "int64"}, timeout=30)
        else:
            alterer.alter()


def _added_column(user: User, table: Table) -> list[str]:
    """One of them, if there are any."""
    names = [name for name in table.certainly("column") if name.startswith("added")]
    return user.rng.sample(names, min(1, len(names)))


def _drop_column(user: User, table: Table, handle: kudu.Table) -> None:
    for name in _added_column(user, table):
        with _ddl(user, table, "dropping a column", removes=[("column", name)]):
            user.client.new_table_alterer(handle).drop_column(name).alter()


def _rename_column(user: User, table: Table, handle: kudu.Table) -> None:
    for name in _added_column(user, table):
        new_name, alterer = f"{first_name(name)}~{next(user.run.model.numbers)}", user.client.new_table_alterer(handle)
        alterer.alter_column(name, rename_to=new_name)
        with _ddl(user, table, "renaming a column", adds=[("column", new_name)], removes=[("column", name)]):
            alterer.alter()


def _rename_and_add_column(user: User, table: Table, handle: kudu.Table) -> None:
    """The client must not simply repeat such a request if its response is lost."""
    for name in _added_column(user, table):
        number, alterer = next(user.run.model.numbers), user.client.new_table_alterer(handle)
        renamed, added = f"{first_name(name)}~{number}", f"added{number}x"
        alterer.alter_column(name, rename_to=renamed)
        alterer.add_column(added, kudu.int64)
        with _ddl(user, table, "renaming and adding a column", adds=[("column", renamed), ("column", added)],
                  removes=[("column", name)]):
            alterer.alter()


def draw_bounds(rng: random.Random, lower: dict[str, int], upper: dict[str, int]) -> tuple[object, ...]:
    """The arguments for the same range of integers, with any types of bounds."""
    shifts = rng.choices((0, 1), (3, 1), k=2)
    return (*({name: cell - shift for name, cell in bound.items()}
              for bound, shift in zip((lower, upper), shifts, strict=True)),
            ("inclusive", "exclusive")[shifts[0]], ("exclusive", "inclusive")[shifts[1]])


def _add_range(user: User, table: Table, handle: kudu.Table) -> None:
    if len(table.certainly("range")) < _RANGES_MAX:
        number, alterer = max(table.writable_ranges) + 1, user.client.new_table_alterer(handle)
        bounds = draw_bounds(user.rng, *range_bounds(number))
        if handle.info.partition_schema.hash_dimensions and user.rng.random() < 0.5:
            alterer.add_custom_range_partition(kudu.RangePartition(*bounds).add_hash_partitions("key", 2, seed=number))
        else:
            alterer.add_range_partition(*bounds)
        with _ddl(user, table, "adding a range", adds=[("range", number)], handle=handle):
            alterer.alter()
        time.sleep(1)       # other clients' scans may miss the range for so long
        table.writable_ranges.append(number)


def _drop_range(user: User, table: Table, handle: kudu.Table) -> None:
    if len(numbers := table.certainly("range")) > 1:
        number, alterer = user.rng.choice(numbers), user.client.new_table_alterer(handle)
        alterer.drop_range_partition(*draw_bounds(user.rng, *range_bounds(number)))
        with _ddl(user, table, "dropping a range", removes=[("range", number)], handle=handle):
            alterer.alter()


COLUMN_CHANGES: list[Change] = [add_column, add_column, _drop_column, _rename_column, _rename_and_add_column]
RANGE_CHANGES: list[Change] = [_add_range, _drop_range]


def alter_somehow(user: User, table: Table, handle: kudu.Table) -> None:
    changes = [*COLUMN_CHANGES, *RANGE_CHANGES * 3 * table.has_ranges, rename]
    change_table(user, table, handle, user.rng.choice(changes))


# -- tables ------------------------------------------------------------------------------------------------------------
def rename(user: User, table: Table, handle: kudu.Table) -> None:
    name = f"table{next(user.run.model.numbers)}"
    with _ddl(user, table, "renaming a table", adds=[("name", name)], removes=[("name", table.name)]):
        user.client.new_table_alterer(handle).rename(name).alter()


def soft_delete_and_recall(user: User, table: Table, handle: kudu.Table) -> None:
    with _ddl(user, table, "soft-deleting a table", adds=[SOFT_DELETED], removes=[LIVE]):
        user.client.soft_delete_table(table.name, RESERVE_S)
    check_definition(user, table)
    user.run.wait(user.rng.uniform(0, 10) * user.run.plan.settings.heartbeat_s)
    name = user.rng.choice((None, f"table{next(user.run.model.numbers)}"))
    with _ddl(user, table, "recalling a table", adds=[LIVE, ("name", name or table.name)],
              removes=[SOFT_DELETED, *[("name", table.name)] * bool(name)]):
        user.client.recall_table(table.id, name)


def drop(user: User, table: Table, handle: kudu.Table) -> None:
    table.may_be_dropped = True
    with _ddl(user, table, "dropping a table", removes=set(table.possible)):
        user.client.delete_table(table.name)


def _replace(user: User, table: Table, handle: kudu.Table) -> None:
    drop(user, table, handle)
    user.table = user.create_table(table.name)


def create_taken_name(user: User, table: Table, handle: kudu.Table) -> None:
    partitioning = kudu.Partitioning().set_range_partition_columns("key")
    with _ddl(user, table, "creating a table with a taken name"), refused(statuses.ALREADY_PRESENT, table.name):
        user.client.create_table(table.name, table_schema(), partitioning, n_replicas=3)


def drop_missing_table(user: User, table: Table, handle: kudu.Table) -> None:
    with user.call("dropping a missing table").judged(), refused(statuses.NOT_FOUND, "missing"):
        user.client.delete_table("missing")


@contextlib.contextmanager
def refused(code: int, what: str) -> Iterator[None]:
    try:
        yield
    except ClusterError as error:
        if error.code != code:
            raise
    else:
        raise Violation(f"DDL succeeds although it must fail with '{statuses.status_word(code)}'\n{what}")
