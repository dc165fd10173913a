"""One round of writes: operations are drawn and sent, and their outcomes are checked."""
import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence

import pyarrow

import kudu_storage.client as kudu
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.writer import UNCOVERED
from kudu_storage.client.open_table import OpenTable
from kudu_storage.errors import RowError, RowErrors, RowExists, RowNotFound
from kudu_storage.table.outcomes import WriteReport
from sim.cluster.model.rows import Floors, Operation, Outcome
from sim.cluster.model.tables import ID_COLUMN, Table, first_name
from sim.cluster.run import Violation
from sim.cluster.workloads.excuses import Call, clocks_were_right
from sim.cluster.workloads.users import Promises, User
from sim.cluster.world import now

KINDS = ("insert", "insert", "insert_ignore", "upsert", "upsert", "upsert_ignore", "update", "update_ignore", "delete",
         "delete_ignore")
# A session's flush mode, or one call for a frame, for a list or for each row.
WAYS = ("manual", "sync", "background", "frame", "list", "row")
BLOB_BYTES_MAX = 64 * 1024
ROW_ERRORS = {statuses.ALREADY_PRESENT: Outcome.ALREADY_PRESENT, statuses.NOT_FOUND: Outcome.NOT_FOUND}
Sender = Callable[[Call, Sequence[Operation]], list[Outcome]]


@contextlib.contextmanager
def some_keys(user: User, table: Table, holds: Callable[[int], bool] = lambda key: True) -> Iterator[list[int]]:
    keys = table.rows.take(user.rng, filter(holds, table.writable_keys()), user.rng.choice((1, 4, 12, 30)))
    yield keys
    table.rows.release(keys)


def draw_operations(user: User, handle: OpenTable, keys: Sequence[int], kinds: Sequence[str] = KINDS, *,
                    is_bulky: bool = False) -> list[Operation]:
    """They all set the same columns, as the rows of a frame do. Bulky ones soon fill a log segment."""
    rng = user.rng
    added = [first_name(name) for name in handle.schema.names if name.startswith("added") and rng.random() < 0.7]
    sets_blob = is_bulky or rng.random() < 0.7

    def draw(key: int) -> Operation:
        kind, value = rng.choice(kinds), next(user.run.model.numbers)
        cells: dict[str, object] = {"value": value, **dict.fromkeys(added, -value)}
        if sets_blob:
            size_bytes = BLOB_BYTES_MAX if is_bulky else rng.choice((0, 10, 300))
            cells["blob"] = rng.randbytes(size_bytes) if rng.random() < 0.9 else None
        return Operation(kind, key, {} if kind.startswith("delete") else cells)

    return [draw(key) for key in keys]


def record_of(table: Table, handle: OpenTable, operation: Operation) -> dict[str, object]:
    """With the names that the columns have in this handle."""
    names = {first_name(name): name for name in handle.schema.names}
    record = {"key": operation.key, **{names[name]: cell for name, cell in operation.cells.items()}}
    if table.has_ids and operation.kind != "insert":
        record[ID_COLUMN] = table.ids[operation.key]
    return record


def write(user: User, table: Table, handle: OpenTable, operations: Sequence[Operation], what: str, send: Sender, *,
          cluster: Cluster | None = None, promises: Promises | None = None) -> Floors:
    """cluster, promises: of the client that sends them, if that is not the user's. Returns what was acknowledged."""
    cluster, promises = cluster or user.client.cluster, promises or user.promises[table.id]
    table.rows.begin(operations, after=cluster.latest_timestamp if clocks_were_right(user.run) else 0)
    outcomes = [Outcome.UNKNOWN] * len(operations)
    with user.call(what, table, handle).judged() as call:
        outcomes = send(call, operations)
    acknowledged = table.rows.end(operations, outcomes, until=cluster.latest_timestamp)
    promises.written.lift(acknowledged)
    if acknowledged:
        user.run.acknowledged.set()
    user.run.counts.update(f"rows written: {outcome.value}" for outcome in outcomes)
    return acknowledged


def write_some(user: User, table: Table, handle: kudu.Table, way: str | None = None, *,
               is_bulky: bool = False) -> Floors:
    rng = user.rng
    way = way or rng.choices(WAYS, (3, 0.5, 3, 3, 1, 0.5))[0]
    with some_keys(user, table) as keys:
        if way in ("frame", "list"):
            kind = rng.choice([kind for kind in KINDS if way == "frame" or not kind.endswith("_ignore")])
            # A report names a row by its key, so only rows that cannot fail repeat.
            again = keys[:rng.randrange(4)] if kind in ("upsert", "upsert_ignore", "update_ignore") else []
            operations = draw_operations(user, handle, keys + again, [kind], is_bulky=is_bulky)
            send = functools.partial(_send_frame if way == "frame" else _send_list, user, table, handle)
        elif way == "row":
            operations = draw_operations(user, handle, keys[:4], is_bulky=is_bulky)
            send = functools.partial(_send_rows, user, table, handle)
        else:
            keys = keys[:4] if way == "sync" else keys
            operations = draw_operations(user, handle, keys + keys[:rng.randrange(3)], is_bulky=is_bulky)
            send = functools.partial(send_with_session, user, table, handle, way)
        return write(user, table, handle, operations, f"a {way} write", send) if keys else Floors()


def _draw_session(user: User, handle: kudu.Table, mode: str) -> kudu.Session:
    """Its settings are given when it is created, or afterwards."""
    rng = user.rng
    may_time_out = user.run.trouble.has_affected(now()) and not user.is_strict
    timeout_ms = rng.choice((500, 5_000, 30_000)) if may_time_out else 30_000
    size_bytes = rng.choice((300, 7 << 20)) if mode == "background" else 7 << 20    # A manual session's rows must fit.
    watermark, interval_ms, count = rng.choice((0, 0.0001, 0.5, 1)), rng.choice((1, 1000)), rng.choice((0, 1, 2))
    if rng.random() < 0.5:
        return user.client.new_session(mode, timeout_ms, mutation_buffer_sz=size_bytes, mutation_buffer_max_num=count,
                                       mutation_buffer_watermark=watermark, mutation_buffer_flush_interval=interval_ms)
    session = handle.new_session(rng.choice(("manual", "sync", "background")))
    session.set_flush_mode(mode)
    session.set_timeout_ms(timeout_ms)
    session.set_mutation_buffer_space(size_bytes)
    session.set_mutation_buffer_flush_watermark(watermark)
    session.set_mutation_buffer_flush_interval(interval_ms)
    session.set_mutation_buffer_max_num(count)
    return session


def send_with_session(user: User, table: Table, handle: kudu.Table, mode: str, call: Call,
                      operations: Sequence[Operation]) -> list[Outcome]:
    rng, session = user.rng, _draw_session(user, handle, mode)
    if mode == "manual" and not table.has_ids and rng.random() < 0.1:
        session.apply(handle.new_upsert({"key": operations[0].key, "value": -1}))       # No read may show it.
        if (count := session.discard()) != 1:
            raise Violation(f"a session discards other operations than it has\n{count} instead of 1")
    applied = [getattr(handle, f"new_{one.kind}")(record_of(table, handle, one)) for one in operations]
    uncovered = [handle.new_upsert({"key": -1, "value": 0})] if table.has_ranges and rng.random() < 0.1 else []
    has_raised = False
    for step in (*(functools.partial(session.apply, one) for one in applied + uncovered),
                 rng.choice((session.flush, session.close))):
        try:
            step()
        except kudu.KuduBadStatus:
            has_raised = True
    errors = {id(error._operation): error for error in session.get_pending_errors()[0]}
    if has_raised != bool(errors):
        raise Violation(f"a session raises only if it has errors, and always then\n{list(errors.values())}")
    if session.has_pending_operations():
        raise Violation("a session has pending operations after its flush")
    if any(id(one) not in errors for one in uncovered):
        raise Violation("a row that no range covers is accepted")
    return [_outcome(call, errors.get(id(one))) for one in applied]


def _outcome(call: Call, error: kudu.KuduError | None) -> Outcome:
    if error is None:
        return Outcome.APPLIED
    if error.code in ROW_ERRORS and error.message.startswith("key "):
        return ROW_ERRORS[error.code]
    call.judge(error.code, error.message)
    return Outcome.UNKNOWN


def _send_rows(user: User, table: Table, handle: kudu.Table, call: Call,
               operations: Sequence[Operation]) -> list[Outcome]:
    def send(operation: Operation) -> RowError | None:
        try:
            getattr(handle, operation.kind)(record_of(table, handle, operation), timeout=call.draw_timeout_s(user.rng))
        except RowError as error:
            return error
        return None

    return [outcome_of_row_error(call, send(operation)) for operation in operations]


def _send_list(user: User, table: Table, handle: kudu.Table, call: Call,
               operations: Sequence[Operation]) -> list[Outcome]:
    records, send = [record_of(table, handle, one) for one in operations], getattr(handle, f"{operations[0].kind}_many")
    return _outcomes_of_all(call, operations, lambda: send(records, timeout=call.draw_timeout_s(user.rng)))


def _send_frame(user: User, table: Table, handle: kudu.Table, call: Call,
                operations: Sequence[Operation]) -> list[Outcome]:
    rng, kind = user.rng, operations[0].kind
    records = [record_of(table, handle, operation) for operation in operations]
    schema = pyarrow.schema((name, pyarrow.binary() if name == "blob" else pyarrow.int64()) for name in records[0])
    frame = pyarrow.Table.from_pylist(records, schema)
    frame = pyarrow.Table.from_batches(frame.to_batches(rng.choice((None, None, 3))))
    has_method = kind in ("insert", "upsert", "delete") and rng.random() < 0.5
    send = getattr(handle, f"{kind}_arrow") if has_method else functools.partial(handle.apply_arrow, op=kind)
    return _outcomes_of_all(call, operations, lambda: send(
        frame, on_error=rng.choice(("raise", "collect")), timeout=call.draw_timeout_s(rng),
        error_limit=rng.choice((len(records), 1000))))


def _outcomes_of_all(call: Call, operations: Sequence[Operation], send: Callable[[], int | WriteReport]
                     ) -> list[Outcome]:
    try:
        result = send()
    except RowErrors as raised:
        written, refused, errors = len(operations) - raised.count, raised.count, raised.errors
    else:
        written, refused, errors = (result, 0, ()) if isinstance(result, int) else (
            result.rows, result.refused, result.errors)
    if (written, refused) != (len(operations) - len(errors), len(errors)):
        raise Violation(f"a write's report does not add up\n"
                        f"{len(operations)} rows: {written} written, {refused} refused, {errors}")
    by_key = {error.key["key"]: error for error in errors}
    return [outcome_of_row_error(call, by_key.get(operation.key)) for operation in operations]


def outcome_of_row_error(call: Call, error: RowError | None) -> Outcome:
    if error is None:
        return Outcome.APPLIED
    if isinstance(error, RowExists):
        return Outcome.ALREADY_PRESENT
    if isinstance(error, RowNotFound) and error.reason != UNCOVERED:
        return Outcome.NOT_FOUND
    call.judge(statuses.NOT_FOUND if isinstance(error, RowNotFound) else statuses.INVALID_ARGUMENT, str(error))
    return Outcome.UNKNOWN
