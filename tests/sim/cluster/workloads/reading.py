"""One scan: its options are drawn, and its rows are checked against what its read mode promises."""
from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import kudu_storage.client as kudu
from kudu_storage.client.scanner import ScanSettings
from kudu_storage.common.hybrid_time import to_micros
from sim.cluster.model.rows import Floors, Read
from sim.cluster.model.tables import Snapshot, Table
from sim.cluster.violation import Violation
from sim.cluster.workloads.excuses import Call, clocks_were_right, has_had_faults
from sim.cluster.workloads.users import Promises, User
from sim.cluster.world import EPOCH_S

READ_MODES = ("latest", "snapshot", "read_your_writes")
SELECTIONS = ("leader", "closest", "first")


def draw_scan(user: User, table: Table, settings: ScanSettings, promises: Promises, call: Call) -> Read:
    """Configure a scanner or a scan token builder. It must begin at once, because the floors are those of now."""
    rng, handle = user.rng, settings.table
    mode, selection = rng.choice(READ_MODES), rng.choice(SELECTIONS)
    settings.set_read_mode(mode).set_selection(selection).set_batch_size_bytes(rng.choice((64, 1 << 20)))
    if mode == "snapshot" and rng.random() < 0.5:
        settings.set_fault_tolerant()
    settings.set_projected_column_names([name for name in handle.schema.names if name != "blob" or rng.random() < 0.3])
    call.may_read_followers = selection != "leader" or mode != "latest"
    covers = _draw_key_predicate(user, table, settings)
    read = Read(f"{mode} scan", _floors(user, table, promises, mode, selection), covers)
    if rng.random() < 0.2:
        read = replace(read, value_min=rng.randrange(next(user.run.model.numbers)))
        settings.add_predicate(handle["value"] >= read.value_min)
    return read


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


def _draw_key_predicate(user: User, table: Table, settings: ScanSettings) -> Callable[[int], bool]:
    rng, column, keys = user.rng, settings.table["key"], table.rows.keys() or [0]
    chosen = sorted(rng.choices(keys, k=3))
    match rng.randrange(7):
        case 0:
            settings.add_predicate(column == chosen[0])
            return chosen[0].__eq__
        case 1:
            settings.add_predicate(column.in_list(chosen))
            return chosen.__contains__
        case 2:
            settings.add_predicate((column >= chosen[0]) & (column < chosen[2]))
            return range(chosen[0], chosen[2]).__contains__
    return lambda key: True


def read_slowly(user: User, scanner: kudu.Scanner) -> list[tuple]:
    """Pauses after the first batches, while the scanner stays open on its server."""
    rows, run, keep_alive_share = [], user.run, user.rng.choice((0, 0.1, 1))
    for number, batch in enumerate(scanner.xbatches()):
        rows += batch
        if number < 2:
            run.wait(user.rng.uniform(0, 30) * run.plan.settings.heartbeat_s)
            run.counts["pauses with an open scanner"] += scanner._scan.holds_scanners
        if user.rng.random() < keep_alive_share:
            try:
                scanner.keep_alive()
            except kudu.KuduBadStatus:
                if not has_had_faults(run):     # else the next batch tells whether the scan is lost, and why
                    raise
    return rows


def check_rows(user: User, table: Table, read: Read, columns: list[str], rows: list[tuple]) -> Floors:
    user.run.counts["rows read"] += len(rows)
    user.run.counts["rows that a read had to see"] += sum(map(read.covers, list(read.floors)))
    return table.check_read(read, columns, rows)


def scan_some(user: User, table: Table, handle: kudu.Table, *, is_slow: bool = False) -> None:
    promises = user.promises[table.id]
    with user.call("a scan", table, handle).judged() as call, handle.scanner() as scanner:
        read = draw_scan(user, table, scanner, promises, call)
        if user.rng.random() < 0.15:
            read = replace(read, limit=user.rng.randint(1, 20))
            scanner.set_limit(read.limit)
        if read.mode == "snapshot scan" and not user.run.kudu_hosts and user.rng.random() < 0.3:
            scanner.ordered(descending=True)
        if is_slow:
            scanner.set_batch_size_bytes(1)
        rows = read_slowly(user, scanner) if is_slow else scanner.read_all_tuples()
        promises.read.lift(check_rows(user, table, read, scanner.schema.names, rows))


def look_up_some(user: User, table: Table, handle: kudu.Table) -> None:
    """A lookup promises what a scan of the leaders' latest rows does. Some keys have no row, or no range."""
    rng, promises = user.rng, user.promises[table.id]
    chosen = rng.choices([*table.rows.keys(), -1, 10**6], k=rng.choice((1, 5, 50)))
    keys = [(key, table.ids.get(key, 0)) for key in chosen] if table.has_ids else chosen
    covered = {key for key in chosen if not table.has_ids or key in table.ids}
    with user.call("a lookup", table, handle).judged():
        read = Read("lookup", _floors(user, table, promises, "latest", "leader"), covered.__contains__)
        rows = handle.get_many(keys)
        if any(row is not None and row["key"] != key for key, row in zip(chosen, rows, strict=True)):
            raise Violation(f"a lookup returns the row of another key\n{table}: {rows} for {chosen}")
        found = {row["key"]: row for row in rows if row is not None}
        promises.read.lift(check_rows(user, table, read, handle.schema.names, list(found.values())))


def scan_with_tokens(user: User, table: Table, handle: kudu.Table, worker: kudu.Client) -> None:
    """The user builds the tokens, and another client reads them."""
    with user.call("a scan with tokens", table, handle).judged() as call:
        builder = handle.scan_token_builder()
        read = draw_scan(user, table, builder, user.promises[table.id], call)
        if read.mode == "latest scan" or not clocks_were_right(user.run):
            read = replace(read, floors={})     # only the token's timestamp tells the worker of the user's writes
        scanners = [worker.deserialize_token_into_scanner(token.serialize()) for token in builder.build()]
        rows = [row for scanner in scanners for row in scanner.read_all_tuples()]
        check_rows(user, table, replace(read, mode=f"{read.mode} with tokens"),
                   scanners[0].schema.names if scanners else [], rows)


def read_snapshot(user: User, table: Table, handle: kudu.Table, earlier: Snapshot | None = None) -> None:
    """Read an earlier snapshot again, or else take one that has all that the client has seen."""
    timestamp = earlier.timestamp if earlier else user.client.cluster.latest_timestamp + 1
    taken_s = earlier.taken_s if earlier else to_micros(timestamp) / 1e6 - EPOCH_S
    with user.call("a scan at a given snapshot", table, snapshot_taken_s=taken_s).judged():
        scanner = handle.scanner().set_snapshot(timestamp).set_selection(user.rng.choice(SELECTIONS))
        read = Read("scan at a given snapshot", table.rows.before(timestamp))
        rows = scanner.set_projected_column_names(["key", "value"]).read_all_tuples()
        if clocks_were_right(user.run):
            read = replace(read, snapshot=timestamp)
        if earlier is None:
            table.snapshots.append(Snapshot(timestamp, dict(rows), taken_s))
        elif clocks_were_right(user.run):       # docs/internals/tserver.md makes this exception
            table.check_snapshot(earlier, dict(rows))
            user.run.counts["snapshots read again"] += 1
        check_rows(user, table, read, ["key", "value"], rows)
