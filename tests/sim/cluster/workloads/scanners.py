"""The one place that draws a scanner's options and the way in which its rows are read, for a table of any schema."""
from __future__ import annotations

import copy
from collections import namedtuple
from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple

import kudu_storage.client as kudu
from kudu_storage.client.scanner import BaseScanner, ScanSettings
from kudu_storage.common.hybrid_time import from_micros, to_datetime, to_micros
from sim.cluster.violation import Violation
from sim.cluster.workloads.excuses import Call, has_had_faults
from sim.cluster.workloads.users import User

READ_MODES = ("latest", "snapshot", "read_your_writes")
_OWN_WRITES = ("snapshot", "read_your_writes")       # Any replica then shows the client's writes.
_SELECTIONS = ("leader", "closest", "first")
_TIME_FORMAT = "%Y-%m-%d %H:%M:%S.%f%z"


class Options(NamedTuple):
    """Those that bear on the result. order: 1 for ascending keys, -1 for descending ones, and 0 for any order."""

    mode: str
    selection: str
    order: int
    limit: int | None


def draw_options(user: User, settings: ScanSettings, call: Call, modes: Sequence[str] = READ_MODES, *,
                 at: int | None = None, row_count: int = 0) -> Options:
    """Configure a scanner or a scan token builder.

    Args:
        at: The timestamp of the snapshot to read.
        row_count: About so many rows match. With 0, no limit is set.
    """
    rng, is_scanner, order, limit = user.rng, isinstance(settings, BaseScanner), 0, None
    mode, selection = "snapshot" if at is not None else rng.choice(modes), rng.choice(_SELECTIONS)
    settings.set_read_mode(mode).set_selection(selection).set_cache_blocks(rng.random() < 0.7)
    if (size_bytes := rng.choice((None, 1, 64, 300, 1 << 20))) is not None:
        settings.set_batch_size_bytes(size_bytes)
    (settings.set_timeout_ms if is_scanner else settings.set_timeout_millis)(round(1000 * call.draw_timeout_s(rng)))
    if at is not None:
        forms = [(at,), (to_datetime(at),), (to_datetime(at).strftime(_TIME_FORMAT), _TIME_FORMAT)]
        settings.set_snapshot(*rng.choice(forms if at == from_micros(to_micros(at)) else forms[:1]))
    if mode == "snapshot" and rng.random() < 0.5:
        settings.set_fault_tolerant()
    if is_scanner and mode == "snapshot" and rng.random() < 0.4:
        order = 1 if user.run.kudu_hosts else rng.choice((1, -1))
        settings.ordered(descending=order < 0)
    if is_scanner and row_count and rng.random() < 0.4:
        limit = rng.randint(1, row_count + 1)
        settings.set_limit(limit)
    call.may_read_followers = selection != "leader" or mode != "latest"
    return Options(mode, selection, order, limit)


def project(user: User, settings: ScanSettings, names: Sequence[str]) -> None:
    if user.rng.random() < 0.7:
        settings.set_projected_column_names(names)
    else:
        settings.set_projected_column_indexes([settings.table.schema.names.index(name) for name in names])


def add_bound(user: User, settings: ScanSettings, key: dict[str, object], *, is_lower: bool) -> None:
    """An upper bound is exclusive."""
    bound = key
    if user.rng.random() < 0.3:
        bound = settings.new_bound()
        for name, cell in key.items():
            bound[name] = cell
    if is_lower:
        settings.add_lower_bound(bound)
    else:
        (settings.add_exclusive_upper_bound if isinstance(settings, BaseScanner) else settings.add_upper_bound)(bound)


def _as_objects(scanner: kudu.Scanner) -> list[tuple]:
    if not all(name.isidentifier() for name in scanner.schema.names):
        return scanner.read_all_tuples()
    return scanner.to_objects(namedtuple("Record", scanner.schema.names))


# Each takes the next batch or about so many rows.
_READS_OF_SOME: tuple[Callable[[kudu.Scanner, int], list[tuple]], ...] = (
    lambda scanner, count: scanner.next_batch().as_tuples(),
    lambda scanner, count: scanner.read_next_batch_tuples(),
    lambda scanner, count: next(scanner.xbatches()),
    lambda scanner, count: next(scanner.blocks()).to_tuples(),
    lambda scanner, count: list(islice(scanner, count)),
    lambda scanner, count: list(islice(scanner.rows(), count)))
_READS_OF_ALL: tuple[Callable[[kudu.Scanner], list[tuple]], ...] = (
    list,
    lambda scanner: scanner.read_all_tuples(),
    lambda scanner: scanner.to_rows(),
    lambda scanner: [row for batch in scanner.xbatches() for row in batch],
    lambda scanner: [tuple(row.values()) for row in scanner.to_dicts()],
    lambda scanner: [row for block in scanner.to_arrow().blocks for row in block.to_tuples()],
    _as_objects)


def read_rows(user: User, scanner: kudu.Scanner, options: Options, *, is_slow: bool = False) -> list[tuple]:
    """Take a few parts in one way each, then the rest in another, and close the scanner.

    After a part, an ordered scan may go on in another scanner. A slow reader pauses while its scanner stays open.
    """
    rng, rows = user.rng, []
    try:
        if rng.random() < 0.2:
            scanner.open()
        for _ in range(2 if is_slow else rng.choice((0, 0, 1, 3))):
            if not scanner.has_more_rows():
                return rows
            rows += map(tuple, rng.choice(_READS_OF_SOME)(scanner, rng.randint(1, 6)))
            if is_slow:
                _pause(user, scanner)
            if options.order and len(rows) < (options.limit or len(rows) + 1) and rng.random() < 0.4:
                scanner = _resumed(scanner, options.limit and options.limit - len(rows))
        if not rows or scanner.has_more_rows():
            rows += map(tuple, rng.choice(_READS_OF_ALL)(scanner))
        return rows
    finally:
        scanner.close()


def _resumed(scanner: kudu.Scanner, limit: int | None) -> kudu.Scanner:
    resumed = copy.copy(scanner).resume(str(scanner.position))
    scanner.close()
    return resumed.set_limit(limit) if limit else resumed


def _pause(user: User, scanner: kudu.Scanner) -> None:
    run = user.run
    run.wait(user.rng.uniform(0, 30) * run.plan.settings.heartbeat_s)
    run.counts["pauses with an open scanner"] += scanner._scan.holds_scanners
    if user.rng.random() < 0.4:
        try:
            scanner.keep_alive()
        except kudu.KuduBadStatus:
            if not has_had_faults(run):     # else the next batch tells whether the scan is lost, and why
                raise


def expect_rows(user: User, what: str, scanner: kudu.Scanner, expected: Sequence[tuple]) -> None:
    """Scan a table that only this client writes. expected: the rows that match, in the order of their keys."""
    with user.call(what).judged() as call:
        options = draw_options(user, scanner, call, _OWN_WRITES, row_count=len(expected))
        count, spec = min(len(expected), options.limit or len(expected)), scanner._spec
        if user.rng.random() < 0.1:
            is_right = (found := scanner.count()) == count
        elif options.order:
            is_right = (found := read_rows(user, scanner, options)) == list(expected[::options.order][:count])
        else:
            found = read_rows(user, scanner, options)
            is_right = len(found) == len(set(found)) == count and set(found) <= set(expected)
        if not is_right:
            raise Violation(f"{what} returns other rows than were written\n"
                            f"{scanner.table.name}, {spec}: {found!r:.3000} instead of {expected!r:.3000}")
