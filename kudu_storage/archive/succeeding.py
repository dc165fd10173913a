"""Decides, on a directory's own host, whether it succeeds the service of a name, and records that."""
import os
from collections.abc import Iterator
from pathlib import Path

from kudu_storage.archive import access
from kudu_storage.archive.catalog import Catalog
from kudu_storage.archive.services import Service
from kudu_storage.archive.sources import SourceDir, identity_of_root, permissions_for_home
from kudu_storage.archive.stored.records import Succession, read_successions
from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.roots import server_roots


def is_here(source: SourceDir) -> bool | None:
    """Return whether a source is still at its path on this host, or None if that cannot be told from here."""
    if source.host != os.uname().nodename or not source.path:
        return None
    try:
        return identity_of_root(Path(source.path)) == source.directory_id
    except OSError as error:
        return False if isinstance(error, FileNotFoundError) else None


def begin(service: Service, root: Path, succession: Succession) -> None:
    """Record a succession of the directory at this path. Raises OSError."""
    service.repository.create_home(service.home, permissions_for_home(server_roots(root), service.home))
    service.record(succession)


def record_restore(service: Service, root: Path, original: SourceDir, *, ends_all: bool) -> None:
    """Record that a restored directory follows the source at its path from now on, or all of them. Raises OSError."""
    path = os.path.realpath(root)
    ended = [source for source in service.sources if ends_all or source.path == path]
    previous = [source for source in service.current if source in ended]
    if (directory_id := identity_of_root(root)) != original.directory_id:       # Tables may have been added to that.
        begin(service, root, service.succession(
            directory_id, ended, (previous[0] if len(previous) == 1 else original).directory_id, access.now()))


def take_over(service: Service, root: Path, since: int) -> None:
    """Make a directory the service for good, and tell the archivers of all others. Raises OSError."""
    own = identity_of_root(root)
    previous = next((source.directory_id for source in service.current if source.directory_id != own), "")
    beginning = (previous, since) if (known := service.source(own)) is None else service.beginning_of(known)
    succession = service.succession(own, service.sources, *beginning)
    unused: dict[str, dict[str, int]] = {one.directory_id: {} for one in service.recorded.values()
                                         if one.directory_id != own}
    begin(service, root, succession._replace(ended=unused | succession.ended, is_final=True))
    # Of two that take over at once, at least one sees the other here, and the later one in the list wins.
    *earlier, last = read_successions(service.home).values()
    for directory_id in {*(one.directory_id for one in earlier), *last.ended} - {last.directory_id}:
        if service.successor_of(directory_id) is None:
            place = f"{os.uname().nodename}:{os.path.realpath(root)}" if last.directory_id == own else "another one"
            service.repository.write(service.repository.notice_for(directory_id), os.fsencode(place))


def names_of_successor(catalog: Catalog, root: Path) -> list[Service]:
    """Return the names to which a directory has succeeded, and record that in its predecessor's other names too.

    Otherwise a restore of such a name would end with the predecessor's last write. Raises OSError.
    """
    own = identity_of_root(root)
    found = [service for service in catalog.services if service.names(own)]
    for service in found[:]:
        succession = [one for one in service.recorded.values() if one.directory_id == own][-1]
        previous = service.source(succession.previous)
        line = {source.directory_id for source, _ in service.line_of(previous)} if previous else set()
        for other in catalog.services:
            followed = [source for source in other.current if source.directory_id in line & succession.ended.keys()]
            if followed and other.records and other not in found:
                ended = [source for source in other.sources if source.directory_id in succession.ended]
                begin(other, root, other.succession(own, ended, followed[-1].directory_id, succession.since)
                      ._replace(is_final=succession.is_final))
                found.append(other)
    return found


def settle(service: Service, directory_id: str) -> Iterator[InvalidArgument]:
    """Record what a directory's backup has shown, and yield the error if it is not the service. Raises OSError."""
    own, others = service.source(directory_id), [one for one in service.current if one.directory_id != directory_id]
    if own is not None and own in service.current and len(others) == 1 and own.follows(others[0]) \
            and is_here(others[0]) is False \
            and (beginning := service.beginning_of(own))[0] == others[0].directory_id:
        service.record(service.succession(directory_id, others, *beginning))
        return
    service.record()
    if own is not None and service.successor_of(directory_id) is not None:
        yield replaced_error(service, own)
    elif len(service.current) > 1:
        yield service.fork_error(service.current)


def replaced_error(service: Service, own: SourceDir) -> InvalidArgument:
    advice = "move it away, so that the next start restores the service"
    public = service.repository.public
    if service.source(own.directory_id) is not None:
        advice += f"; or, to give up what was written elsewhere since, {command('archive', 'choose', public, own.id)}"
    elif own.restored_from:
        advice += ("; or, to put this restore in the service's place and give up what was written since, "
                   + command("archive", "backup", own.path, public, "--name", service.name))
    return InvalidArgument(f"the service {service.name!r} has gone on in another directory, and this one is outdated "
                           "or holds something else", path=own.path, advice=advice)


def late_writes(service: Service) -> Iterator[str]:
    """Say which directories have stored more after they were replaced for good."""
    for source in service.sources:
        if service.has_gone_on(source) and source not in service.current:
            yield (f"branch {source} has stored more after it was replaced; "
                   f"{_restore_command(service, source)} restores that")


def writes_of_copies(catalog: Catalog, source: SourceDir) -> Iterator[str]:
    """Say which copies of a source may have become the service without a word, since only they have gone on."""
    for service in catalog.services:
        for copy in service.current if service.is_unclaimed and not service.source(source.directory_id) else ():
            if (copy.restored_from == source.directory_id or copy.tablet_ids & source.tablet_ids) \
                    and copy.first_used > source.last_used and not _is_given_up(catalog, copy):
                yield (f"only its copy {copy} has been in use since; if that is the real service, "
                       f"{_restore_command(service, copy)} restores it")


def _is_given_up(catalog: Catalog, copy: SourceDir) -> bool:
    """Return whether the user has chosen another branch of each of its logs, and it has not gone on since."""
    return bool(copy.logs) and not any(one in own.branches for tablet_id, own in copy.logs.items()
                                       for one in catalog.histories[tablet_id].current())


def _restore_command(service: Service, source: SourceDir) -> str:
    return command("archive", "restore", service.repository.public, service.name, f"restored-{source.id}", "--branch",
                   source.id)
