"""Records which branch of a fork is the real service."""
from collections.abc import Sequence

from kudu_storage.archive import access
from kudu_storage.archive.access import AnyPath, Key
from kudu_storage.archive.catalog import open_catalog
from kudu_storage.common import arguments
from kudu_storage.errors import InvalidArgument, NotFound


def choose(location: AnyPath, branch: str, *, key: Key = None, old_keys: Sequence[bytes] = ()) -> list[str]:
    """Record that a branch is the real service, for restores and rebuilds, and return the names that it has.

    `branch` is an id from `list_backups()`, or the name of a timeline's directory. Nothing is deleted, and another call
    can choose differently. `expire()` deletes the other branches once they are older than all that it keeps of this
    one. If one of them backs up or archives again, there is a fork again.

    Raises NotFound, InvalidArgument or DiskError.
    """
    arguments.text(branch, "branch")
    with access.opened(location, key, old_keys) as repository, open_catalog(repository) as catalog:
        found = {service: source for service in catalog.services if (source := service.branch(branch))}
        if not found:
            raise NotFound(f"the repository has no branch {branch!r}", path=str(repository.root),
                           advice="one that `kudu-storage archive list` shows")
        for service, source in found.items():
            for tablet_id, own in source.logs.items():
                names = [one.name for one in own.branches if one.name == branch] or [one.name for one in own.current()]
                if len(names) > 1 and branch == source.id:
                    raise InvalidArgument(f"a log of branch {branch} has a fork of its own", path=str(repository.root),
                                          advice=f"choose {' or '.join(names)}")
                if len(names) == 1 and len(catalog.histories[tablet_id].branches) > 1:
                    catalog.histories[tablet_id].choose(names[0])
            if service.records:
                service.record(service.succession(source.directory_id, service.sources,
                                                              *service.beginning_of(source)))
                repository.delete(repository.notice_for(source.directory_id))
        return [service.name for service in found]
