"""Compares the rows of a tablet's replicas, from the directories of their stopped servers. Read-only.

- Rows are compared as of the last operation that all replicas have applied. A replica that ends there shows all its
  rows; the others show a snapshot. If it has a COMMIT_WAIT write whose timestamp is ahead of later operations, no
  snapshot matches its state, and all replicas show the last snapshot that it has complete.
- A group that was stopped under load can have a replica whose log holds operations that another has applied, but that
  it does not know to be committed. They are applied to it too, because the others may have no earlier snapshot.
- A replica with any problem is not compared, because its missing rows would look like differences. The others are.
- Columns that differ between the replicas are reported, and the rows are compared without them.
"""
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import (
    InternalError,
    InvalidArgument,
    NotFound,
)
from kudu_storage.fs.blocks import BlockManager, open_block_manager
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.server_keys import find_key
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.rebuilds.places import data_roots_in, tablets_in
from kudu_storage.replay.row_differences import Difference, KeyedRows, first_difference
from kudu_storage.schema.cell_text import column_text
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.bootstrap.log.log_reader import Progress
from kudu_storage.tablet.bootstrap.log_replay import replay_files
from kudu_storage.tablet.bootstrap.replayed_tablet import ReplayedTablet
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.tablet.bootstrap.rowsets_on_disk import UNREADABLE, newest_flushed, store_problem
from kudu_storage.tablet.stores.history import moment_text

_NAMES_SHOWN: Final = 20
_DATA_ADVICE: Final = "list its data directories after its WAL directory, separated by commas: WAL_DIR,DATA_DIR"


@dataclass(slots=True)
class ComparedReplica:
    """One replica, and its part in the comparison.

    Attributes:
        place: Its directories, as the caller gave them.
        trouble: Why its rows are not compared, or None if they are.
        applied, timestamp: The last operation applied in order, and its hybrid time.
        is_complete: Whether it has applied nothing after that.
        awaiting: The number of operations up to there that lack a COMMIT which another replica has.
        rows, checksum: The row count and checksum at the snapshot, over the compared columns.
        clean_timestamp: No operation after `applied` is at or below this hybrid time.
    """

    place: str
    trouble: str | None = None
    applied: OpId = MINIMUM_OPID
    timestamp: int = 0
    is_complete: bool = True
    awaiting: int = 0
    rows: int = 0
    checksum: int = 0
    tablet: ReplayedTablet | None = field(default=None, repr=False)
    clean_timestamp: int = 0

    @property
    def has_future_write(self) -> bool:
        """Whether it holds an operation that may have a later timestamp than the next ones in the log."""
        return max(self.timestamp, newest_flushed(_tablet(self).rowsets)) > self.clean_timestamp


@dataclass(slots=True)
class Comparison:
    """The result of a comparison.

    Attributes:
        replicas: The replicas, in the order given.
        moment: A description of the point in time at which rows are compared.
        schema_differences: A sentence for each column that differs.
        columns: The compared columns, key columns first.
        compared: The replicas that `difference` refers to, in its order.
        difference: The first difference, or None if their rows are equal.
    """

    tablet_id: str
    replicas: list[ComparedReplica]
    moment: str = ""
    schema_differences: list[str] = field(default_factory=list)
    columns: tuple[ColumnSchema, ...] = ()
    compared: list[ComparedReplica] = field(default_factory=list)
    difference: Difference | None = None

    @property
    def logs_differ(self) -> str:
        """A description of an index at which two replicas have different operations, or "" if none is known."""
        by_index: dict[int, ComparedReplica] = {}
        for replica in self.compared:
            other = by_index.setdefault(replica.applied.index, replica)
            # The highest timestamp alone may be of a COMMIT_WAIT write that only one of the logs still has.
            if other.applied != replica.applied or (other.timestamp != replica.timestamp
                                                    and other.clean_timestamp != replica.clean_timestamp):
                return (f"{other.place} has operation {other.applied} of hybrid time {other.timestamp} where "
                        f"{replica.place} has {replica.applied} of {replica.timestamp}")
        return ""

    @property
    def is_equal(self) -> bool:
        """Whether all replicas were compared and nothing differs."""
        return len(self.compared) == len(self.replicas) and not self.schema_differences and self.difference is None


def compare_replicas(places: Sequence[str | os.PathLike[str]], tablet_id: str | None = None, *, at: int | None = None,
                     history_seconds: int | None = None, reading: Callable[[str], Progress] | None = None,
                     comparing: Callable[[int], None] | None = None) -> Comparison:
    """Compare the rows of a tablet's replicas.

    Args:
        places: Two or more directories, as for replay(). A server's data directories are found inside its directory;
            those elsewhere follow after commas: "wal,data1,data2".
        tablet_id: Required if the directories have several tablets in common.
        at: A hybrid time; only operations below it are compared. Defaults to the last commonly applied operation.
        history_seconds: As for replay().
        reading: Returns the Progress for reading the replica in a place.
        comparing: Called periodically with the number of rows compared.

    Raises:
        InvalidArgument: There are fewer than two places, one is given twice, the tablet is ambiguous, or a replica has
            not reached or no longer retains the snapshot.
        NotFound: A directory does not exist or has no tablet, or no two of them have the same tablet.
    """
    names = [os.fspath(place) for place in places]
    if len(names) < 2:
        raise InvalidArgument("a comparison needs at least two replicas", advice="specify two or more directories")
    seen: dict[str, str] = {}
    for name in names:
        twice = seen.setdefault(os.path.realpath(name), name)
        if twice is not name:
            raise InvalidArgument("the same directory is specified twice", path=name,
                                  advice="specify each replica's directory once")
    found = [_Place(name) for name in names]
    result = Comparison(_chosen(found, tablet_id), [ComparedReplica(name) for name in names])
    with ExitStack() as stack:
        readers = [_Reader(place, replica, history_seconds, reading) for place, replica
                   in zip(found, result.replicas, strict=True)]
        for reader in readers:
            reader.read(result.tablet_id, stack)
        newest = max(result.replicas, key=lambda replica: (replica.trouble is None, replica.applied.index))
        for reader in readers:
            reader.catch_up(newest)
        _compare(result, at, comparing)
    for replica in result.replicas:
        replica.tablet = None       # its blocks are closed
    return result


# -- where -------------------------------------------------------------------------------------------------------------
class _Place:
    """A directory, or a server's WAL root and its data roots."""

    def __init__(self, name: str) -> None:
        wal, _, data = name.partition(",")
        metadata: Path | None = None
        if not data or exists(Path(name)):
            wal, self._data = name, None
        else:
            roots = server_roots(wal, data)
            self._data = roots.data_roots
            metadata = None if roots.metadata_root == roots.wal_root else roots.metadata_root
        self.name = name
        self.tablets = {files.tablet_id: files for files in tablets_in(Path(wal), metadata_dir=metadata)}
        if not self.tablets:
            raise NotFound("no tablet files were found in the directory", path=wal,
                           advice="the directory that holds wals/, or one tablet's directory of wal-* files")
        find_key(next(iter(self.tablets.values())).wal_dir)     # A missing key is not a difference between replicas.

    def data_roots(self, files: TabletFiles) -> Sequence[Path]:
        return data_roots_in([files]) if self._data is None else self._data


def _chosen(places: Sequence[_Place], wanted: str | None) -> str:
    """The tablet that is compared: the one that was named, the only one, or the only one that all have."""
    if wanted is not None:
        if not any(wanted in place.tablets for place in places):
            raise NotFound(f"no replica of tablet {wanted} in any of the directories",
                           advice="one of " + _listed(sorted({t for place in places for t in place.tablets})))
        return wanted
    first, *others = (set(place.tablets) for place in places)
    if all(tablets == first for tablets in others) and len(first) == 1:
        return first.pop()
    common = sorted(first.intersection(*others))
    if len(common) == 1:
        return common[0]
    if common:
        raise InvalidArgument(f"the directories have {len(common)} tablets in common",
                              advice="name one with --tablet: " + _listed(common))
    has = "; ".join(f"{place.name} has {_listed(sorted(place.tablets))}" for place in places)
    raise NotFound(f"no tablet has a replica in each of the directories: {has}",
                   advice="name a tablet with --tablet to compare those that have it")


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:_NAMES_SHOWN]) + (", ..." if len(names) > _NAMES_SHOWN else "")


# -- one replica -------------------------------------------------------------------------------------------------------
class _Reader:
    """Fills in a ComparedReplica from the replica's files and log."""

    def __init__(self, place: _Place, replica: ComparedReplica, history_seconds: int | None,
                 reading: Callable[[str], Progress] | None) -> None:
        self._place = place
        self._replica = replica
        self._history_seconds = history_seconds
        self._reading = reading
        self._files: TabletFiles | None = None
        self._blocks: BlockManager | None = None
        self._report: ReplayReport | None = None

    def read(self, tablet_id: str, stack: ExitStack) -> None:
        """Read the replica. Its block manager stays open on `stack`."""
        replica = self._replica
        self._files = self._place.tablets.get(tablet_id)
        if self._files is None:
            replica.trouble = f"no replica of tablet {tablet_id} was found"
            return
        try:
            roots = self._place.data_roots(self._files)
            if roots:
                self._blocks = open_block_manager(roots, read_only=True)
                stack.callback(self._blocks.close)
        except UNREADABLE as error:
            replica.trouble = str(store_problem(error))
            return
        report = self._replay(self._files, include_pending=False)
        if report is not None and report.applied_opid is not None:
            replica.applied, replica.timestamp = OpId.parse(report.applied_opid), report.applied_timestamp
            replica.clean_timestamp = report.clean_timestamp
            replica.is_complete = report.committed_index <= replica.applied.index
        self._report = report

    def catch_up(self, newest: ComparedReplica) -> None:
        """Apply the logged operations up to the last one that the newest replica has applied."""
        replica, report = self._replica, self._report
        behind = newest.applied.index - replica.applied.index
        if replica.trouble is not None or report is None or self._files is None or behind <= 0 \
                or (str(newest.applied) not in report.pending and report.committed_index < newest.applied.index):
            return
        if self._replay(self._files, include_pending=True) is not None:
            replica.awaiting = behind
            replica.applied, replica.timestamp = newest.applied, newest.timestamp
            replica.clean_timestamp = newest.clean_timestamp
            is_last_in_log = report.last_opid == str(newest.applied)
            replica.is_complete = report.committed_index <= newest.applied.index and (
                is_last_in_log or not newest.has_future_write)
            if replica.is_complete and not is_last_in_log and replica.tablet is not None:
                # Later operations are in its log without a COMMIT, and so in no flushed store.
                replica.tablet = replica.tablet.without_later(newest.timestamp + 1)

    def _replay(self, files: TabletFiles, *, include_pending: bool) -> ReplayReport | None:
        """Replay the replica, and return the report. On a problem, record it in `trouble` and return None."""
        replica = self._replica
        progress = None if self._reading is None else self._reading(replica.place)
        replica.tablet = None       # let its memory go first
        try:
            replay = replay_files(files, progress=progress, blocks=self._blocks, include_pending=include_pending,
                                  history_seconds=self._history_seconds, with_checksum=False)
        except UNREADABLE as error:
            replica.trouble = str(store_problem(error))
            return None
        problems = [replace(problem, advice=_DATA_ADVICE) if problem.kind == "flushed_rowsets" else problem
                    for problem in replay.report.problems]
        if problems:
            replica.trouble = f"{problems[0]}" + (f"; and {len(problems) - 1} more" if len(problems) > 1 else "")
        replica.tablet = replay.tablet
        return None if problems else replay.report


# -- all of them -------------------------------------------------------------------------------------------------------
class _Unreadable(Exception):
    """A replica turned out to be corrupt while its rows were read. Its `trouble` has the details."""


def _compare(result: Comparison, at: int | None, progress: Callable[[int], None] | None) -> None:
    """Compare the usable replicas. If one turns out to be corrupt, the comparison restarts with the others."""
    while True:
        snapshots = _snapshots(result, at)
        compared = [replica for replica in result.replicas if replica.trouble is None]
        if len(compared) < 2:
            return
        schemas = [_tablet(replica).schema for replica in compared]
        result.schema_differences = list(_schema_differences(compared, schemas))
        if len({tuple(map(_text, schema.key_columns)) for schema in schemas}) > 1:
            return
        texts = [set(map(_text, schema)) for schema in schemas]
        result.columns = tuple(c for c in schemas[0] if all(_text(c) in there for there in texts))
        names = [column.name for column in result.columns]
        streams = [KeyedRows(_blocks(replica, names, snapshots[replica.place]), schemas[0].key_columns)
                   for replica in compared]
        try:
            result.difference = first_difference(streams, progress)
        except _Unreadable:
            continue
        result.compared = compared
        for replica, stream in zip(compared, streams, strict=True):
            replica.rows, replica.checksum = stream.rows, stream.checksum
        return


def _tablet(replica: ComparedReplica) -> ReplayedTablet:
    if replica.tablet is None:
        raise InternalError(f"replay returned neither a tablet nor an error for the replica at {replica.place}")
    return replica.tablet


def _blocks(replica: ComparedReplica, names: Sequence[str], at: int | None) -> Iterator[ColumnBlock]:
    try:
        yield from _tablet(replica).scan(names, at=at)
    except UNREADABLE as error:
        replica.trouble = str(store_problem(error))
        raise _Unreadable from error


# -- as of when --------------------------------------------------------------------------------------------------------
def _snapshots(result: Comparison, at: int | None) -> dict[str, int | None]:
    """Return the snapshot to read each healthy replica at, by place. None means all of its rows.

    Replicas that cannot take part in the comparison are marked.
    """
    there = [replica for replica in result.replicas if replica.trouble is None]
    if not there:
        return {}
    newest = max(replica.applied.index for replica in there)
    if at is not None:
        for replica in there:
            _check_reached(replica, at, newest)
        result.moment = f"hybrid time {at}{moment_text(at)}"
        return {replica.place: at for replica in there}
    last = min(there, key=lambda replica: (replica.applied.index, -replica.timestamp))
    snapshots = {replica.place: None if replica.applied.index == last.applied.index and replica.is_complete
                 else last.timestamp + 1 for replica in there}
    is_earlier = any(snapshots.values()) and last.has_future_write
    if is_earlier:
        snapshots = dict.fromkeys(snapshots, last.clean_timestamp + 1)
    if last.applied.index == 0 < newest:
        last.trouble = "its log has no applied operation"
        return _snapshots(result, at)
    for replica in there:
        bound, history = snapshots[replica.place], _tablet(replica).history
        if bound is not None and bound < history.mark:
            whose = "it" if replica is last else replica.place
            last.trouble = (f"it ends at operation {last.applied}, and {whose} cannot be read as of then: "
                            f"{history.refusal(bound)}; try: {history.advice}")
            return _snapshots(result, at)
    result.moment = f"operation {last.applied}{moment_text(last.timestamp)}" if newest else "the beginning"
    if is_earlier:
        result.moment = f"hybrid time {last.clean_timestamp + 1}{moment_text(last.clean_timestamp)}"
    return snapshots


def _check_reached(replica: ComparedReplica, at: int, newest: int) -> None:
    history = _tablet(replica).history
    if at < history.mark:
        raise InvalidArgument(history.refusal(at), path=replica.place, advice=history.advice)
    if at > replica.clean_timestamp + 1 and not (replica.is_complete and replica.applied.index == newest):
        raise InvalidArgument(f"the replica has not reached {at}{moment_text(at)}: it ends at operation "
                              f"{replica.applied}", path=replica.place,
                              advice=f"--at {replica.clean_timestamp + 1}, or no --at")


# -- schemas -----------------------------------------------------------------------------------------------------------
def _text(column: ColumnSchema) -> str:
    return column_text(column) + (" KEY" if column.is_key else "")


def _schema_differences(replicas: Sequence[ComparedReplica], schemas: Sequence[Schema]) -> Iterator[str]:
    for name in dict.fromkeys(name for schema in schemas for name in schema.names):
        places: dict[str, list[str]] = {}
        for replica, schema in zip(replicas, schemas, strict=True):
            position = schema.find(name)
            text = "not there" if position is None else _text(schema.columns[position]).removeprefix(name).strip()
            places.setdefault(text, []).append(replica.place)
        if len(places) > 1:
            yield f"column {name!r} is " + ", ".join(f"{text} in {' and '.join(of)}" for text, of in places.items())
