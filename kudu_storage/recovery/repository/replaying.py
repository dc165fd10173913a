"""Lets `replay --archive` and `rebuild()` continue a backup along the branch that a restore would take."""
import os
from collections.abc import Sequence

from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.recovery.rebuilds.rebuilding import Rebuilding, RebuildProgress
from kudu_storage.recovery.repository.catalog import open_catalog
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.files import Repository
from kudu_storage.wal.archive.history import History
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.backup.manifest import LogEnd


class _ServiceArchive(Archive):
    def __init__(self, location: str | os.PathLike[str], rebuilding: Rebuilding | None, branches: Sequence[str],
                 surviving: Sequence[str | os.PathLike[str]]) -> None:
        def on_download(done: int, total: int) -> None:
            if rebuilding is not None:
                rebuilding.progress(RebuildProgress("fetching", done, total))

        super().__init__(location, branches=branches, surviving=surviving, on_download=on_download,
                         scratch=lambda: None if rebuilding is None else rebuilding.output.scratch)
        self._location = location

    def history_from(self, start: LogEnd, tablet_id: str, server_uuid: str | None, until: int | None) -> History:
        whole = self.history(tablet_id, server_uuid)
        stored = [branch for branch in whole.branches if not branch.timeline.is_surviving]
        if not stored or len({start.directory_id, *(branch.timeline.directory_id for branch in stored)} - {""}) < 2 \
                or stored[0].timeline.location.parent.name == server_uuid:
            return whole
        if (chosen := self.chosen_branch(whole)) is not None:
            return Source(whole.branch(chosen).timeline.directory_id, timelines={chosen}).part_of(whole)
        with open_catalog(Repository(self._location)) as catalog:
            services = [service for service in catalog.services if service.home == service.seat]
            found = [service for service in services if any(tablet_id in source.logs for source in service.sources)]
            # A copy with a name of its own has the same log.
            found = [service for service in services if service.source(start.directory_id)] \
                or [service for service in found if service.turns.last or service.records] or found
            if len(found) > 1:
                raise whole.fork_error("several services have this log", stored)
            try:
                picked = found[0].pick(until, None)
            except InvalidArgument:
                raise whole.fork_error("the log has forked", stored) from None
            sources = [picked, *found[0].line[::-1], *found[0].sources]
            if (source := next((source for source in sources if tablet_id in source.logs), None)) is None:
                raise NotFound(f"the archive has segments of tablet {tablet_id} only from copies of that directory",
                               path=str(self._location), advice="the backup alone, or --branch for one of the copies")
            return source.part_of(whole)


def open_archive(location: str | os.PathLike[str], rebuilding: Rebuilding | None, *, branches: Sequence[str] = (),
                 surviving: Sequence[str | os.PathLike[str]] = ()) -> Archive:
    """Open an archive. The downloads of a rebuild need space beside its output. Raises as Archive."""
    return _ServiceArchive(location, rebuilding, branches, surviving)
