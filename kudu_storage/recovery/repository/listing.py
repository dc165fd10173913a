"""Lists the backups of a repository, and the times that they and the archived segments cover. Read-only."""
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple

from kudu_storage.common.hybrid_time import from_micros, to_datetime
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Contradiction, InvalidArgument
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.recovery.repository.access import AnyPath, Key, opened
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.records import Record
from kudu_storage.wal.archive.history import History, Route
from kudu_storage.wal.backup.manifest import LogEnd


class Span(NamedTuple):
    """The times from `first` to `last`, which `restore()` takes as `at`."""

    first: datetime
    last: datetime


@dataclass(frozen=True, slots=True)
class BackupInfo:
    """A stored backup.

    Attributes:
        id: Its number, its date and a random part.
        time: When it began. It has every write that was acknowledged by then.
        size_bytes: The size of the files that it needs.
        new_bytes: The size of those that it has added. It shares the others with earlier backups.
    """

    id: str
    time: datetime
    size_bytes: int
    new_bytes: int


@dataclass(frozen=True, slots=True)
class LogInfo:
    """A tablet or a plain log.

    Attributes:
        tablet_id: Its id, which names its directories in the archive.
        table_name: The last recorded name. It is None for a plain log, and for a table that is encrypted.
        segment_count: The number of its archived segments.
        spans: The times that can be restored, unless a file is corrupt.
        problems: A sentence for each gap or fork.
    """

    tablet_id: str
    table_name: str | None
    segment_count: int
    spans: tuple[Span, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class BranchInfo:
    """One line of writes under a name. A takeover by an earlier state adds another, and a deploy does not.

    Attributes:
        name: The name of its backups. A log without any is named by its tablet id.
        branch: The id that `choose()` and the argument `branch` take.
        place: The host and path that have last written it, or an empty string if they are unknown.
        state: "current" for the service, "ended" for one that was replaced, and "forked" for one with writes that the
            service lacks.
        backups: Those that `backup()` has stored, oldest first.
        logs: Its tablets, or its one log.
        problems: A sentence for each backup of the name whose record is corrupt.
        automatic_backups: Those that the service has stored by itself.
    """

    name: str
    branch: str
    place: str
    state: Literal["current", "ended", "forked"]
    backups: tuple[BackupInfo, ...]
    logs: tuple[LogInfo, ...]
    problems: tuple[str, ...]
    automatic_backups: tuple[BackupInfo, ...] = ()


def list_backups(location: AnyPath, name: str | None = None, *, key: Key = None, old_keys: Sequence[bytes] = ()
                 ) -> list[BranchInfo]:
    """List what a repository can restore, for one name or for all that this user may read.

    It reads only a few headers and footers; `check()` reads everything. Without their keys, the times of encrypted
    segments are those of their files.

    Raises:
        NotFound: The location is missing or empty, or lacks the name.
        DiskError: The location cannot be read.
    """
    with opened(location, key, old_keys) as repository, open_catalog(repository) as catalog:
        return [info for service in catalog.select(name) for info in _branches_of(catalog, service)]


def backup_info(record: Record) -> BackupInfo:
    return BackupInfo(record.id, to_datetime(record.started), sum(pack.size_bytes for pack in record.packs),
                      sum(pack.size_bytes for pack in record.packs if pack.name.startswith(record.id)))


def corrupt_records(service: Service) -> tuple[str, ...]:
    return tuple(f"the record of backup {backup_id} is corrupt" for backup_id in service.corrupt)


def _branches_of(catalog: Catalog, service: Service) -> Iterator[BranchInfo]:
    for source in service.sources or [Source("")]:
        is_forked = source in service.sides or (source is service.current and source.clone_error() is not None)
        records = [record for record in service.own_records if record in source.records]
        yield BranchInfo(service.name, source.id, source.place,
                         "forked" if is_forked else "current" if source is service.current else "ended",
                         tuple(backup_info(record) for record in records if not record.is_automatic),
                         tuple(log_info(catalog, service, source, one) for one in sorted(source.tablet_ids)
                               if one in source.logs or any(starts_of(service, source, one))),
                         corrupt_records(service),
                         tuple(backup_info(record) for record in records if record.is_automatic))


def starts_of(service: Service, source: Source, tablet_id: str) -> Iterator[tuple[Record | None, LogEnd]]:
    """Yield the backups from which a log is restored, each with the log's end. None stands for its first segment."""
    records = source.records or list(filter(source.continues, service.records))
    if not records or tablet_id in source.later_logs(records[0]):
        yield None, LogEnd(OpId(0, 0), 0, 0, 0, 0)
    for record in records:
        if tablet_id in record.ends:
            yield record, record.ends[tablet_id]


def log_info(catalog: Catalog, service: Service, source: Source, tablet_id: str) -> LogInfo:
    history, spans, problems = source.logs.get(tablet_id), [], []
    since = next((one.since for one in service.generations.values() if one.directory_id == source.directory_id), 0)
    for record, end in starts_of(service, source, tablet_id):
        first, last = (record.last_timestamp, record.started) if record else (0, 0)
        if history is not None:
            if record is None and rebuilt_at(history) and any(tablet_id in one.ends for one in source.records):
                continue        # Its first rows were never in its log, so its times begin with that backup.
            if record is None and (first := first_timestamp(history) or 0) == 0:
                problems.append("no backup has this log, and its first operation is not in the archive")
                problems += [f"{branch.name} lacks {segment_name(gap[0])} to {segment_name(gap[-1])}"
                             for branch in history.current() for gap in branch.gaps]
                continue
            try:
                route = history.route(end)
            except InvalidArgument as fork:
                problems.append(fork.detail)
                continue
            if route.problem is not None:
                problems.append(route.problem.detail)
                last = 0 if route.truncation or route.problem.kind == Contradiction.kind else last
            last = max(last, route.end_timestamp if route.problem is None else _last_operation(route))
        spans.append((min(max(first or last, since) + from_micros(1), last), last))
    return LogInfo(tablet_id, (catalog.table_names(source, tablet_id) or [""])[-1] or None,
                   sum(len(run) for one in (history.branches if history else ()) for run in one.timeline.runs),
                   _merged(spans), tuple(dict.fromkeys(problems)))


def first_timestamp(history: History) -> int | None:
    """Return the time of a log's operation 1, or None if the archive lacks it."""
    branch = history.branches[0]
    if not branch.timeline.has(1):
        return None
    if (found := branch.find(1)) is not None:
        return found.timestamp
    return branch.timeline.end_of(1) if branch.timeline.lacks_key else None


def rebuilt_at(history: History) -> int | None:
    """Return when a rebuild has created a tablet, whose first segment then has only operation 2 (new_tablet.py)."""
    outline = history.branches[0].outline(1)
    return outline.end_timestamp if outline and outline.first_index == outline.last_index == 2 else None


def _last_operation(route: Route) -> int:
    """Before a gap, only an operation shows that no earlier one is missing."""
    last = route.branch.find(route.branch.index_until(route.pieces[-1].sequences[-1])) if route.pieces else None
    return route.end_timestamp if last is None else last.timestamp


def _merged(spans: list[tuple[int, int]]) -> tuple[Span, ...]:
    merged: list[list[int]] = []
    for first, last in sorted(spans):
        if merged and first <= merged[-1][1] + from_micros(1):
            merged[-1][1] = max(merged[-1][1], last)
        else:
            merged.append([first, last])
    return tuple(Span(to_datetime(first), to_datetime(last)) for first, last in merged)
