"""One read of a table of the model: its options are drawn, and its rows are checked against what those promise."""
from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable
from dataclasses import replace

import kudu_storage.client as kudu
from kudu_storage.client.scanner import ScanSettings
from kudu_storage.common.hybrid_time import from_micros, to_micros
from sim.cluster.model.rows import Floors, Read
from sim.cluster.model.tables import Snapshot, Table
from sim.cluster.violation import Violation
from sim.cluster.workloads.excuses import Call, clocks_were_right
from sim.cluster.workloads.scanners import Options, add_bound, draw_options, project, read_rows
from sim.cluster.workloads.users import Promises, User
from sim.cluster.world import EPOCH_S

_KeyAndValue = namedtuple("_KeyAndValue", ("key", "value"))
_LOCAL = {"consistency": "local"}


def draw_scan(user: User, table: Table, settings: ScanSettings, promises: Promises, call: Call,
              is_local: bool = False) -> tuple[Read, Options]:
    """Configure a scanner or a scan token builder. It must begin at once, because the floors are those of now."""
    rng, handle, at = user.rng, settings.table, _draw_timestamp(user, table, call)
    covers = _draw_keys(user, table, settings)
    options = draw_options(user, settings, call, at=at,
                           row_count=1 + sum(map(table.rows.is_present, filter(covers, table.rows.keys()))))
    omitted = {"blob" if rng.random() < 0.7 else "", rng.choice(("key", "value", *[""] * 8))}   # either names a row
    names = [name for name in handle.schema.names if name not in omitted]
    project(user, settings, rng.sample(names, len(names)))
    read = _read_at(user, table, "scan", at) if at else _read_now(user, table, promises, f"{options.mode} scan",
                                                                  options.mode, options.selection, is_local)
    call.may_read_followers |= is_local
    read = replace(read, covers=covers, limit=options.limit, order=options.order)
    if rng.random() < 0.2:
        read = replace(read, value_min=rng.randrange(next(user.run.model.numbers)))
        settings.add_predicate(handle["value"] >= read.value_min)
    return read, options


def _draw_timestamp(user: User, table: Table, call: Call) -> int | None:
    """Mostly none. Else that of an earlier snapshot, or one after all that the client has seen."""
    timestamps = [snapshot.timestamp for snapshot in table.snapshots[-2:]]
    if latest := user.client.cluster.latest_timestamp:
        timestamps += [latest + 1, from_micros(to_micros(latest) + 1)]
    if not timestamps or user.rng.random() < 0.8:
        return None
    timestamp = user.rng.choice(timestamps)
    call.snapshot_taken_s = taken_s(timestamp)
    return timestamp


def taken_s(timestamp: int) -> float:
    return to_micros(timestamp) / 1e6 - EPOCH_S


def _read_at(user: User, table: Table, what: str, timestamp: int) -> Read:
    read = Read(f"{what} at a given snapshot", table.rows.before(timestamp))
    return replace(read, snapshot=timestamp) if clocks_were_right(user.run) else read


def _read_now(user: User, table: Table, promises: Promises, what: str, mode: str = "latest", selection: str = "leader",
              is_local: bool = False) -> Read:
    """A default read is linearizable under any fault, unless Kudu's servers may lead. A new snapshot is never local."""
    read = Read(what, _floors(user, table, promises, mode, selection))
    if selection != "leader" or user.run.kudu_hosts or (is_local and mode != "snapshot"):
        return read
    return replace(read, confirmed=dict(table.rows.known), needs_right_clocks=mode == "snapshot")


def _draw_consistency(user: User, call: Call, at: int | None, *, may_be_strict: bool = True) -> dict[str, object]:
    """Return the arguments of a read of the latest rows. Mostly there are none."""
    strict = [{"linearizable": True}] if may_be_strict and not user.run.kudu_hosts else []
    options = {} if at else user.rng.choice([{}, {}, {}, {"consistency": "linearizable"}, _LOCAL, *strict])
    call.may_read_followers = at is not None or options == _LOCAL
    return options


def _floors(user: User, table: Table, promises: Promises, mode: str, selection: str) -> Floors:
    """A follower's latest rows promise nothing. Any other scan sees its client's own writes."""
    floors = Floors()
    if mode != "latest" or selection == "leader":
        floors.lift(promises.written)
    if mode != "latest" and clocks_were_right(user.run):
        floors.lift(promises.read)
        if mode == "snapshot" and not user.run.world.clock_error_s_max:
            floors.lift(table.commit_waited)
    return floors


def _draw_keys(user: User, table: Table, settings: ScanSettings) -> Callable[[int], bool]:
    """Add predicates and bounds. Returns whether they select a key."""
    rng, column, keys, tests = user.rng, settings.table["key"], table.rows.keys() or [0], []
    chosen = sorted(rng.choices(keys, k=3))
    match rng.randrange(9):
        case 0:
            settings.add_predicate(column == chosen[0])
            tests.append(chosen[0].__eq__)
        case 1:
            settings.add_predicate(column.in_list(chosen))
            tests.append(chosen.__contains__)
        case 2:
            both = column >= chosen[0], column < chosen[2]
            settings.add_predicates(rng.choice((both, [both[0] & both[1]])))
            tests.append(range(chosen[0], chosen[2]).__contains__)
    for is_lower, key in zip((True, False), sorted(rng.choices(keys, k=2)), strict=True):
        if not table.has_ids and rng.random() < 0.2:
            add_bound(user, settings, {"key": key}, is_lower=is_lower)
            tests.append(key.__le__ if is_lower else key.__gt__)
    return lambda key: all(test(key) for test in tests)


def _checked[T](user: User, table: Table, read: Read, check: Callable[[Read], T]) -> T:
    """Check a read that has just ended against all that it was promised."""
    if not clocks_were_right(user.run):     # They may have gone wrong during the read.
        read = replace(read, snapshot=Read.snapshot)
        if read.needs_right_clocks:
            return check(read)
    return check(replace(read, floors=Floors(read.floors).lift(read.confirmed)))


def check_rows(user: User, table: Table, read: Read, columns: list[str], rows: list[tuple]) -> Floors:
    user.run.counts["rows read"] += len(rows)
    user.run.counts["rows that a read had to see"] += sum(map(read.covers, list(read.floors)))
    return _checked(user, table, read, lambda strict: table.check_read(strict, columns, rows))


def _check_count(user: User, table: Table, read: Read, count: int) -> None:
    _checked(user, table, read, lambda strict: table.rows.check_count(strict, count))


def scan_some(user: User, table: Table, handle: kudu.Table, *, is_slow: bool = False) -> None:
    promises, asked = user.promises[table.id], user.rng.choice(({}, {}, {}, _LOCAL))
    with user.call("a scan", table, handle).judged() as call, handle.scanner(**asked) as scanner:
        read, options = draw_scan(user, table, scanner, promises, call, asked == _LOCAL)
        if is_slow:
            scanner.set_batch_size_bytes(1)
        if user.rng.random() < 0.1:
            _check_count(user, table, read, scanner.count())
        rows = read_rows(user, scanner, options, is_slow=is_slow)
        promises.read.lift(check_rows(user, table, read, scanner.schema.names, rows))


def look_up_some(user: User, table: Table, handle: kudu.Table) -> None:
    """A lookup promises what a scan of the leaders does. Some keys have no row, or no range."""
    rng, promises = user.rng, user.promises[table.id]
    way = rng.choice(("get_many", "get_many", "get_range", "get", "get_object", "contains", "count"))
    if way == "get_range":
        _look_up_range(user, table, handle)
        return
    chosen = rng.choices([*table.rows.keys(), -1, 10**6], k=rng.choice((1, 5, 50)) if way == "get_many" else 1)
    keys = [(key, table.ids.get(key, 0)) if table.has_ids else rng.choice((key, [key], {"key": key})) for key in chosen]
    covered = {key for key in chosen if not table.has_ids or key in table.ids}
    with user.call("a lookup", table, handle).judged() as call:
        at = _draw_timestamp(user, table, call)
        options = _draw_consistency(user, call, at, may_be_strict=way != "count")
        read = _read_at(user, table, "lookup", at) if at else _read_now(user, table, promises, "lookup",
                                                                        is_local=options == _LOCAL)
        if way == "count":
            _check_count(user, table, read, handle.count(at, **options))
            return
        options = {**options, "at": at, "timeout": call.draw_timeout_s(rng)}
        read = replace(read, covers=covered.__contains__)
        if way == "contains":
            _check_count(user, table, read, handle.contains(keys[0], **options))
            return
        if way == "get_object":
            columns, rows = _KeyAndValue._fields, [handle.get_object(_KeyAndValue, keys[0], **options)]
        else:
            columns = handle.schema.names
            rows = [handle.get(keys[0], **options)] if way == "get" else handle.get_many(keys, **options)
        if any(row is not None and row[0] != key for key, row in zip(chosen, rows, strict=True)):
            raise Violation(f"a lookup returns the row of another key\n{table}: {rows} for {chosen}")
        found = {row[0]: row for row in rows if row is not None}
        promises.read.lift(check_rows(user, table, read, columns, list(found.values())))


def _look_up_range(user: User, table: Table, handle: kudu.Table) -> None:
    """It promises what an ordered scan does. A local one promises what a lookup does."""
    rng, promises = user.rng, user.promises[table.id]
    first, second, third = sorted(rng.choices(table.rows.keys() or [0], k=3))
    tests = {"lower": (first, first.__le__), "after": (first, first.__lt__), "prefix": (second, second.__eq__),
             "upper": (third, third.__gt__)}
    bounds = rng.sample(list(tests), rng.randrange(3))
    names, limit = [name for name in handle.schema.names if name != "blob"], rng.choice((None, 1, 20))
    with user.call("a lookup of a range", table, handle).judged() as call:
        at = _draw_timestamp(user, table, call)
        options = _draw_consistency(user, call, at)
        call.may_read_followers, is_local = True, options == _LOCAL
        read = _read_at(user, table, "range", at) if at else _read_now(
            user, table, promises, "range", "latest" if is_local else "snapshot", is_local=is_local)
        read = replace(read, covers=lambda key: all(tests[name][1](key) for name in bounds), limit=limit, order=1)
        rows = handle.get_range(**{name: tests[name][0] for name in bounds}, limit=limit, columns=names, at=at,
                                timeout=call.draw_timeout_s(rng), **options)
        promises.read.lift(check_rows(user, table, read, names, rows))


def look_up_written(user: User, table: Table, handle: kudu.Table, keys: list[int]) -> None:
    """Look up keys that another client has just written. Nothing else in this call could refresh the locations."""
    with user.call("a lookup of another client's keys", table, handle).judged() as call:
        read = _read_now(user, table, user.promises[table.id], "lookup")
        rows = handle.get_many(keys, timeout=call.draw_timeout_s(user.rng))
        check_rows(user, table, replace(read, covers=keys.__contains__), handle.schema.names, list(filter(None, rows)))


def scan_with_tokens(user: User, table: Table, handle: kudu.Table, worker: kudu.Client) -> None:
    """The user builds the tokens, and mostly another client reads them."""
    ways = (lambda token: worker.deserialize_token_into_scanner(token.serialize()),
            lambda token: token.deserialize_into_scanner(worker, token.serialize()),
            lambda token: token.into_kudu_scanner())
    with user.call("a scan with tokens", table, handle).judged() as call:
        builder = handle.scan_token_builder()
        read, options = draw_scan(user, table, builder, user.promises[table.id], call)
        if options.mode == "latest" or not clocks_were_right(user.run):
            read = replace(read, floors={})     # only the token's timestamp tells the worker of the user's writes
        scanners = [user.rng.choice(ways)(token) for token in builder.build()]
        rows = [row for scanner in scanners for row in read_rows(user, scanner, options)]
        check_rows(user, table, replace(read, mode=f"{read.mode} with tokens"),
                   scanners[0].schema.names if scanners else [], rows)


def read_snapshot(user: User, table: Table, handle: kudu.Table, earlier: Snapshot | None = None) -> None:
    """Read an earlier snapshot again, or else take one that has all that the client has seen."""
    timestamp = earlier.timestamp if earlier else user.client.cluster.latest_timestamp + 1
    age = earlier.taken_s if earlier else taken_s(timestamp)
    with user.call("a scan at a given snapshot", table, snapshot_taken_s=age).judged() as call:
        scanner = handle.scan(columns=["key", "value"])
        options = draw_options(user, scanner, call, at=timestamp)
        read = replace(_read_at(user, table, "scan", timestamp), order=options.order)
        rows = read_rows(user, scanner, options)
        if earlier is None:
            table.snapshots.append(Snapshot(timestamp, dict(rows), age))
        elif clocks_were_right(user.run):       # docs/internals/tserver.md makes this exception
            table.check_snapshot(earlier, dict(rows))
            user.run.counts["snapshots read again"] += 1
        check_rows(user, table, read, ["key", "value"], rows)
