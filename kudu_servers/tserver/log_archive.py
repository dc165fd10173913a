"""The archive of a tablet server's log segments: its flags, and its failures. Contacts no store."""
from dataclasses import replace

from kudu_servers.base.flags import Flags
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_servers.tablet_replica.shared import TabletOptions
from kudu_storage.errors import InvalidArgument
from kudu_storage.wal.archive_options import ArchiveOptions


def archive_of(flags: Flags) -> ArchiveOptions | None:
    """Return the archive that all servers may share, or None. Raises InvalidArgument or MissingExtra."""
    if not flags["log_archive_dir"]:
        if flags.was_set("log_archive_timeout_sec"):
            raise InvalidArgument("--log_archive_timeout_sec has no effect without --log_archive_dir")
        return None
    try:
        return ArchiveOptions.of(flags["log_archive_dir"], flags["log_archive_timeout_sec"] or None)
    except InvalidArgument as error:
        raise InvalidArgument(f"--log_archive_dir is invalid: {error.detail}", advice=error.advice) from None


def with_archive(options: TabletOptions, archive: ArchiveOptions | None, server_uuid: str) -> TabletOptions:
    """Let the replicas archive into the server's own directory: their segments differ from those of their peers."""
    if archive is None:
        return options
    return replace(options, log={**options.log, "archive": archive.subdirectory(server_uuid)})


def archive_failures(manager: TabletManager) -> list[str]:
    """Return the error of each running replica whose archive fails. Does not block."""
    logs = (replica.tablet.store.log for replica in manager.replicas.values() if replica.tablet is not None)
    archives = (log._backend.writable().archive for log in logs)
    return [str(error) for archive in archives if archive is not None and (error := archive.error) is not None]
