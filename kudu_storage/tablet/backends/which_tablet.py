"""Selects the tablet that a caller means in a file system."""
from collections.abc import Iterator

from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.wal.survey import survey_log

# A log that was begun, and no more: the NO_OP of its first term, and its COMMIT.
_FIRST_ENTRIES = 2
_MAKE_IT = "Tablet.open(create=schema) to create it"


def choose(roots: ServerRoots, tablet_id: str | None, table_name: str | None) -> TabletFiles:
    """Return the matching tablet's files. Raises NotFound, or InvalidArgument if several match."""
    if tablet_id is not None:
        return roots.tablet(tablet_id)
    try:
        found = [files for files in roots.tablets() if files.superblock_path is not None]
    except NotFound as error:
        error.advice = f"{_MAKE_IT}; or {error.advice}" if error.advice else _MAKE_IT
        raise
    if len(found) > 1 or table_name is not None:
        there = {files.tablet_id: read_superblock(files.superblock_path)        # type: ignore[arg-type]
                 for files in found}
        # A deleted or partly copied replica has a superblock too.
        found = [files for files in found if there[files.tablet_id].is_ready] or found
        if table_name is not None:
            names = sorted({there[files.tablet_id].table_name for files in found})
            found = [files for files in found if there[files.tablet_id].table_name == table_name]
            if not found:
                raise NotFound(f"no table {table_name!r} in this directory", path=str(roots.wal_root),
                               advice="one of " + ", ".join(names[:20]) if names else _MAKE_IT)
    if not found:
        if (left := next(_without_metadata(roots), None)) is not None:
            raise NotFound(f"no tablet in this directory, but a log of tablet {left.tablet_id} without its metadata",
                           path=str(roots.wal_root),
                           advice="fs_metadata_dir if the metadata is elsewhere, or `kudu-storage replay --rebuild`")
        raise NotFound("no tablet in this directory", path=str(roots.wal_root), advice=_MAKE_IT)
    if len(found) > 1:
        raise InvalidArgument(f"this directory holds {len(found)} tablets", path=str(roots.wal_root),
                              advice="name one of: " + ", ".join(files.tablet_id for files in found[:20]))
    return found[0]


def find(roots: ServerRoots, tablet_id: str | None, table_name: str | None) -> str | None:
    """Return the matching tablet's id, or None if it has to be created.

    Raises InvalidArgument if several match, or if a log has operations but no metadata: it may be the wanted tablet,
    with its metadata in another directory.
    """
    try:
        files = choose(roots, tablet_id, table_name)
    except NotFound:
        for left in _without_metadata(roots):
            if has_operations(left):
                raise InvalidArgument("the directory has a log with operations but no tablet metadata, so a new table "
                                      "might hide an existing one", path=str(left.wal_dir),
                                      advice="fs_metadata_dir if the metadata is elsewhere, or Tablet.create()"
                                      ) from None
        return None
    if tablet_id is None and files.superblock_path is not None and not read_superblock(files.superblock_path).is_ready:
        return None                     # deleted
    return files.tablet_id


def _without_metadata(roots: ServerRoots) -> Iterator[TabletFiles]:
    try:
        yield from (files for files in roots.tablets() if files.superblock_path is None)
    except NotFound:
        return


def has_operations(files: TabletFiles) -> bool:
    """Return whether the log has more entries than an interrupted creation leaves."""
    if files.log_dir is None:
        return False
    entries = 0
    with survey_log(files.log_dir) as survey:
        for member in survey.require_intact():
            with member.readable() as segment:
                entries += sum(len(chunk) for chunk in segment.scan())
            if entries > _FIRST_ENTRIES or (member.sequence > 1 and entries):
                return True
    return False
