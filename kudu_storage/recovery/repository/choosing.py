"""Records which branch is the real service."""
import os
from collections.abc import Sequence
from pathlib import Path

from kudu_storage.common import arguments
from kudu_storage.errors import InvalidArgument, NotFound, WaitTimeout
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import AnyPath, Key
from kudu_storage.recovery.repository.catalog import Catalog, open_catalog
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source
from kudu_storage.recovery.repository.stored.records import Generation
from kudu_storage.recovery.repository.stored.turns import Holder


def choose(location: AnyPath, branch: str, *, key: Key = None, old_keys: Sequence[bytes] = ()) -> list[str]:
    """Record that a branch is the real service, for restores and rebuilds, and return the names that it has.

    `branch` is an id from `list_backups()`, or the name of a timeline's directory. A program that writes another branch
    takes no more writes, and `check()` no longer fails for the other branches. Nothing is deleted, and another call can
    choose differently. `expire()` deletes the others once they are older than all that it keeps of this one.

    Raises NotFound, InvalidArgument, WaitTimeout or DiskError.
    """
    arguments.text(branch, "branch")
    with access.opened(location, key, old_keys) as repository:
        with open_catalog(repository) as catalog:
            found = {service: source for service in catalog.services if (source := service.branch(branch))}
            if not found:
                raise NotFound(f"the repository has no branch {branch!r}", path=str(repository.root),
                               advice="one that `kudu-storage archive list` shows")
            seats = {service.seat: (service, source) for service, source in reversed(found.items())}
            for service, source in seats.values():
                _choose_timelines(source, branch)
                if service.turns.last and source is not service.current:
                    _end_turn(service, source)
        with open_catalog(repository) as catalog:       # The former holder may have archived more.
            for service in catalog.services:
                if service.home in seats and (source := service.branch(branch)) is not None:
                    _record(catalog, service, source)
        return [service.name for service in found if not service.is_known_otherwise]


def _choose_timelines(source: Source, branch: str) -> None:
    """Settle the forks that clones of a volume have left within the branch."""
    for history in source.logs.values():
        names = [one.name for one in history.branches if one.name == branch] or [one.name for one in history.current()]
        if len(names) > 1 and branch == source.id:
            raise InvalidArgument(f"a log of branch {branch} has a fork of its own",
                                  advice=f"choose {' or '.join(names)}")
        if len(names) == 1 and len(history.branches) > 1:
            history.choose(names[0])


def _end_turn(service: Service, source: Source) -> None:
    service.turns.ask()
    before = service.holder or Holder()
    if (taken := service.turns.again().take(before._replace(
            branch=source.directory_id, host=source.host or os.uname().nodename, path=source.path or before.path,
            hands_over=False))) is None:
        raise WaitTimeout(f"another directory has just taken the turn of {service.name!r}", advice="try again")
    taken.delete_earlier()


def _record(catalog: Catalog, service: Service, source: Source) -> None:
    if service.turns.last:
        if source is not service.current or service.sides:
            # A side branch has been the service since it left the others.
            began = min((one.timeline.owner.since for one in source.branches if one.timeline.owner), default=None)
            service.begin_generation(source.directory_id, service.sources, None if source in service.line else began)
    elif len(service.sources) > 1:      # It is converted with this choice (migration.py).
        if not service.records:
            root = service.repository.root
            service.repository.create_home(service.seat, Permissions.of(root if isinstance(root, Path) else os.curdir))
        Generation(source.directory_id, {one.directory_id: one.progress for one in service.sources if one is not source}
                   ).write(catalog.repository, service.seat, access.now())
