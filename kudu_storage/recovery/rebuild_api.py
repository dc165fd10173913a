"""`kudu_storage.rebuild()`, which is `kudu-storage replay --rebuild` as a function."""
import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from kudu_storage.common.arguments import directory
from kudu_storage.common.hybrid_time import TIMESTAMP_MAX, hybrid_time_of
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files.key_providers import ClusterKey, provider_of
from kudu_storage.fs.files.server_keys import offered
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions
from kudu_storage.recovery.rebuilds.places import chosen_tablets, data_roots_in
from kudu_storage.recovery.rebuilds.rebuilding import (
    Rebuilding,
    RebuildProgress,
    RebuildResult,
    other_logs_note,
    require_keys,
)
from kudu_storage.recovery.repository.replaying import open_archive
from kudu_storage.tablet.bootstrap.log_replay import ReplayOptions

_Path = str | os.PathLike[str]


def rebuild(source: _Path, out: _Path, *, archive: _Path | None = None, at: int | datetime | None = None,
            key: bytes | None = None, old_keys: Sequence[bytes] = (), allow_short_log: bool = False,
            tablet_id: str | None = None, table_name: str | None = None, new_identity: bool = False,
            include_pending: bool = False, exclude_pending: bool = False,
            fs_data_dirs: str | Sequence[_Path] = "", fs_metadata_dir: _Path = "",
            progress: Callable[[RebuildProgress], None] | None = None, branch: str | Sequence[str] | None = None,
            surviving: _Path | None = None) -> list[RebuildResult]:
    """Rebuild the tablets or the log of a directory in a new one, and verify them. The source is only read.

        kudu_storage.rebuild("backups/shop", "restored", archive="s3://backups/shop", at=before_the_mistake)

    The rows that changed since the backup are held in memory, and remote segments are downloaded beside `out`. It
    follows the log's history through truncations. If a copy of the log has used the same archive, the history forks,
    and the error lists the branches.

    Args:
        source: A backup, the directory of tablets or of a log, or segments that go back to a tablet's first operation.
        out: A directory that is empty or does not exist. Tablets can also be added to one that has others.
        archive: The directory or URL of archived segments, with which the source's log is continued.
        at: A datetime with a time zone, or a hybrid time. Only earlier operations are included.
        key: The key of an encrypted source, which also opens the result.
        old_keys: The keys that `key` has replaced, if it was rotated since the backup.
        allow_short_log: Accept a log that ends before `at`, as an idle one does, and an archive whose last
            segment is missing or not closed.
        include_pending, exclude_pending: Whether a new tablet gets the operations that have no COMMIT. One of them is
            needed if there are any, unless the replica was the only voter.
        tablet_id: The only tablet to rebuild.
        table_name: A new name for the table.
        new_identity: Give tablets new ids, and make them their own only voters. That is implied by `archive`, `at` and
            `table_name`, and for segments without metadata.
        fs_data_dirs, fs_metadata_dir: The source's other directories, as for `Tablet.open()`.
        progress: Called often with the current step and how far it is.
        branch: The name of the branch to follow at a fork, or one for each tablet that has a fork.
        surviving: The directory that was backed up, if its log has segments that were not archived.

    Returns one result for each tablet, or one for a log. After an error, `out` has none of them.

    Raises:
        CorruptionError: The rows or entries of that time cannot be determined. The error names what is missing,
            corrupt or of another history.
        InvalidArgument, NotFound: An argument is invalid, or `out` holds other files.
        ViewOutdated: A writer keeps changing the source. A backup of it can be rebuilt.
        MissingKey, WrongKey: A file needs a key that was not given.
        NoSpace, DiskError: A file cannot be read or written.
    """
    source, out = (Path(directory(path, "a directory must be a string or a path")) for path in (source, out))
    timestamp = None if at is None else hybrid_time_of(at)
    if not 0 <= (timestamp or 0) <= TIMESTAMP_MAX:
        raise InvalidArgument("at is outside the range of hybrid time (1970 to 2112)")
    if allow_short_log and at is None and archive is None:
        raise InvalidArgument("allow_short_log requires at or archive")
    branches = [] if branch is None else [branch] if isinstance(branch, str) else branch
    if not isinstance(branches, Sequence) or not all(isinstance(name, str) for name in branches):
        raise WrongType("branch must be a name or a list of names")
    survivors = [] if surviving is None else [directory(surviving, "surviving must be a string or a path")]
    if (branches or survivors) and archive is None:
        raise InvalidArgument("branch and surviving require archive")
    if isinstance(old_keys, bytes):
        raise WrongType("old_keys must be a list of keys, not one key")
    if old_keys and key is None:
        raise InvalidArgument("old_keys requires key, with which the result is encrypted")
    report = progress or (lambda _: None)
    options = ReplayOptions(timestamp, include_pending, exclude_pending, allow_short_log=allow_short_log,
                            progress=lambda done, total, _: report(RebuildProgress("replaying", done, total)))
    provider = provider_of(key)
    rebuilding = Rebuilding(out, options, archive is not None, new_identity=new_identity, table_name=table_name,
                            new_keys=provider if old_keys else None, progress=report)
    with ExitStack() as stack:
        for one in (provider, *map(ClusterKey, old_keys)):
            stack.enter_context(offered(one))
        tablets = chosen_tablets(source, tablet_id, fs_data_dirs, fs_metadata_dir)
        require_keys(tablets[0], provider)
        rebuilding.check(tablets)
        roots = server_roots(source, fs_data_dirs).data_roots if fs_data_dirs else data_roots_in(tablets)
        blocks = stack.enter_context(closing(open_block_manager(roots, read_only=True))) if roots else None
        stack.enter_context(rebuilding.writing(SourcePermissions.of(tablets, out)))
        archived = None
        if archive is not None:
            archived = stack.enter_context(open_archive(archive, rebuilding, branches=branches, surviving=survivors))
            archived.check_arguments(files.log_dir or files.wal_dir for files in tablets)
        try:
            results = [rebuilding.one(files, blocks, options.continued(files, archived)) for files in tablets]
        except BaseException:
            rebuilding.undo()
            raise
        if archived is not None and tablet_id is None and (note := other_logs_note(archived, tablets)):
            results[-1] = replace(results[-1], notes=(*results[-1].notes, note))
        return results
