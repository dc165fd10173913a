"""Converts a name that a release before 0.8.0 has written, which has no turns and may have no chain.

Those releases knew a directory by its inode, and recorded only some successions. The others are inferred here, once: a
later copy or restore at the path of a directory has succeeded it. If several directories are left, the name has forked.
Readers infer that in memory, and the first writer stores it.
"""
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kudu_storage.fs.files.layout import WALS
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.files import entries, timeline_mark
from kudu_storage.recovery.repository.stored.records import Generation, Record, read_generations, read_records
from kudu_storage.recovery.repository.stored.turns import Holder
from kudu_storage.wal.archive.history import Branch, History
from kudu_storage.wal.archive.log_origin import Origin

_RETIRED: Final = "retired"     # Its files name the timelines that nothing needs, each with its last segment.


@dataclass(eq=False)
class FormerSource(Source):
    """A directory. `restored_from` and `restored_at` say of which one it is a restore, and since which hybrid time."""

    restored_from: str = ""
    restored_at: int = 0

    @classmethod
    def of_record(cls, record: Record) -> FormerSource:
        original, _, timestamp, _ = record.restored or ("", "", 0, "")
        return cls(record.directory_id, record.host, record.path, restored_from=original, restored_at=timestamp)

    @classmethod
    def of_timeline(cls, branch: Branch, origin: Origin) -> FormerSource:
        root, wals = os.path.split(os.path.dirname(origin.path))
        return cls(branch.timeline.directory_id, origin.host, root if wals == WALS else origin.path,
                   restored_from=origin.restored_from, restored_at=origin.restored_at)

    @property
    def first_used(self) -> int:
        return min([*(record.started for record in self.records[:1]),
                    *(branch.timeline.owner.since if branch.timeline.owner else self.restored_at
                      for branch in self.branches)], default=0)

    def is_copy_of(self, other: FormerSource) -> bool:
        return self.restored_from == other.directory_id != "" or (
            not self.restored_from and other.first_used < self.first_used and bool(self.tablet_ids & other.tablet_ids))

    def adopt(self, histories: Mapping[str, History]) -> None:
        """Take its timelines. One without an owner, as from release 0.5.0, counts for each that may have written it."""
        ids = self.tablet_ids
        for tablet_id, history in histories.items():
            self.timelines |= {one.name for one in history.branches if not one.timeline.directory_id
                               and tablet_id in ids and one.end_timestamp > self.restored_at}
            self.add_log(tablet_id, history)


def read_former(service: Service, records: list[Record], histories: Mapping[str, History],
                origin_of: Callable[[Branch], Origin], backed_up: set[str]) -> None:
    """Give a service the directories of its backups, those that have archived as it without one, and their chain.

    `backed_up` has the ids of the directories that belong to any name.
    """
    sources = {record.directory_id: FormerSource.of_record(record) for record in records}
    for record in records:
        sources[record.directory_id].records.append(record)
    recorded, retired = read_generations(service.seat), {path.name for path in entries(service.seat / _RETIRED)}
    ids, paths = {one for record in records for one in record.ends}, {record.path for record in records}
    named = {name for one in recorded.values() for name in (one.directory_id, one.previous)}
    expired = set()
    for tablet_id, history in histories.items():
        for branch in history.branches:
            source = FormerSource.of_timeline(branch, origin_of(branch))
            if source.directory_id in ("", *sources):
                continue
            if f"{branch.name}-{branch.last}" in retired:
                expired.add(source.directory_id)
            elif source.directory_id not in named and (source.directory_id in backed_up or not (
                    (tablet_id in ids and (source.restored_from or os.path.basename(source.path) == service.name))
                    or source.restored_from in sources
                    or (source.path in paths and tablet_id not in records[0].other_logs))):
                continue
            sources[source.directory_id] = source
    for source in sources.values():
        source.adopt(histories)
    infer_chain(service, list(sources.values()), recorded.values(), expired)


def infer_chain(service: Service, sources: list[FormerSource], recorded: Iterable[Generation] = (),
                expired: Iterable[str] = ()) -> None:
    """Give a service these sources, and their generations unless they have forked."""
    service.sources, by_id = [*sources], {source.directory_id: source for source in sources}
    ends = {name: by_id[name].progress for name in expired}
    final, parents = set(expired), dict[str, tuple[str, int]]()
    for one in (one for one in recorded if one.directory_id in by_id):
        ends |= {name: progress for name, progress in one.ended.items() if name in by_id and name not in final}
        ends.pop(one.directory_id, None)
        final = (final | (one.ended.keys() & by_id.keys() if one.is_final else set())) - {one.directory_id}
        if one.since:
            parents.setdefault(one.directory_id, (one.previous, one.since))
    for newer in sorted(sources, key=lambda source: source.first_used):
        earlier = [older for older in sources if older.first_used < newer.first_used]
        replaced = [older for older in earlier if older.path == newer.path and older.last_used <= newer.first_used
                    and (newer.restored_from or newer.is_copy_of(older) or (newer.records and not older.records))]
        if newer.directory_id not in parents and (before := replaced or list(filter(newer.is_copy_of, earlier))):
            parent = max(before, key=lambda older: older.first_used if replaced else -older.first_used)
            since = min(newer.first_used, max(parent.last_used, newer.restored_at))
            parents[newer.directory_id] = parent.directory_id, since
            ends = {older.directory_id: older.progress for older in replaced} | ends
    left = [source for source in sources if (end := ends.get(source.directory_id)) is None or (
        source.directory_id not in final and (source.has_passed(end) or source.progress[""] > end.get("", 0)))]
    service.generations = _chain(left[0], by_id, parents, ends) if len(left) == 1 else {
        "": Generation("-", {name: progress for name, progress in ends.items() if by_id[name] not in left})}
    line = [by_id[one.directory_id] for one in service.generations.values() if one.directory_id in by_id]
    for last in line[-1:]:
        host, path = (last.records[-1].host, last.records[-1].path) if last.records else (last.host, last.path)
        service.holder = Holder(service.name, last.directory_id, host, path, bool(path) and not (
            final and len({source.path for source in line}) > 1), hands_over=bool(final))


def _chain(last: Source, by_id: Mapping[str, Source], parents: Mapping[str, tuple[str, int]],
           ends: dict[str, dict[str, int]]) -> dict[str, Generation]:
    chain: dict[str, Generation] = {}
    name = last.directory_id
    while name in by_id and name not in chain:
        chain[name] = Generation(name, {}, *parents.get(name, ("", 0)))
        name = chain[name].previous
    chain[last.directory_id] = chain[last.directory_id]._replace(
        ended={name: progress for name, progress in ends.items() if name != last.directory_id})
    return dict(reversed(chain.items()))


def convert(service: Service, others: Iterable[Service] = ()) -> None:
    """Store what was inferred of a name that has a current branch. It can be repeated. Raises OSError.

    Those of the `others` that have the same current branch become its further names.
    """
    repository, current, holder = service.repository, service.current, service.holder
    assert current is not None and holder is not None
    repository.require_reachable(service.seat)
    if service.turns.again().last:
        return
    peers = [other for other in others if other.seat != service.seat and not other.turns.last
             and other.current is not None and other.current.directory_id == current.directory_id
             and read_records(other.seat)[0]]
    sources = {source.directory_id: source for other in (*peers, service) for source in other.sources}
    for source in sources.values():
        for branch in source.branches:
            if branch.timeline.location.parent == repository.root:
                repository.write(timeline_mark(service.seat, branch.name, source.directory_id), b"")
    *earlier, last = service.generations.values()
    foreign = {name: source.progress for name, source in sources.items() if service.source(name) is None}
    for generation in (*earlier, last._replace(ended=foreign | last.ended)):
        generation.write(repository, service.seat, access.now())
    for peer in peers:
        service.add_name(peer.name)
    service.turns.take(holder._replace(hands_over=False), is_anonymous=True)
