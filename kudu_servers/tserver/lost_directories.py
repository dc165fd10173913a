"""The way out for a tablet server that cannot start on what is left of its directories."""
import contextlib
from collections.abc import Iterator
from pathlib import Path

from kudu_servers.base.directories import is_formatted
from kudu_servers.base.server import ServerBase
from kudu_storage.errors import CorruptionError, InvalidArgument, NewerVersion, NotFound
from kudu_storage.fs.erasure import erase_command, is_erasable
from kudu_storage.fs.file_system import all_roots


@contextlib.contextmanager
def advising_erasure(base: ServerBase) -> Iterator[None]:
    """Replace the advice of an error in the block, if it shows that a part of the file system is lost or corrupt."""
    try:
        yield
    except (CorruptionError, NotFound, InvalidArgument) as error:
        roots = base.roots
        is_within = error.path is not None and any(map(Path(error.path).is_relative_to, all_roots(roots)))
        is_loss = not is_formatted(roots) if isinstance(error, InvalidArgument) else not isinstance(error, NewerVersion)
        if is_within and is_loss and is_erasable(roots):
            error.advice = ("mount all disks, and give the --fs_data_dirs, --fs_metadata_dir and --fs_wal_dir that the "
                            "server last ran with; if the files are lost for good, and all tablets have a majority "
                            f"without this server, give up its replicas with {erase_command(roots)} and start it "
                            "again")
        raise
