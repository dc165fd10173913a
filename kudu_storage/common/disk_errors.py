"""Turns the operating system's errors into DiskErrors that keep their errno. Pure."""
import contextlib
import errno
from collections.abc import Iterator

from kudu_storage.errors import CorruptionError, DirectoryFailed, DiskError, KuduStorageError, NewerVersion, NoSuchBlock


def disk_error(what: str, cause: OSError, path: str | None) -> DiskError:
    """`what` begins the message, as in "cannot read the log"."""
    error = DiskError(f"{what}: {cause.strerror}", path=path)
    error.errno = cause.errno
    return error


def is_loss(error: BaseException) -> bool:
    """Return whether an error of reading shows that data is lost, and not merely out of this process's reach."""
    if isinstance(error, NewerVersion | DirectoryFailed):
        return False
    numbers = {getattr(one, "errno", None) for one in (error, error.__cause__)}
    return isinstance(error, CorruptionError | NoSuchBlock | FileNotFoundError) \
        or not numbers.isdisjoint({errno.EIO, errno.ENOENT, errno.EBADMSG, errno.EUCLEAN})


@contextlib.contextmanager
def unless_lost() -> Iterator[None]:
    """Leave the block if it meets lost data. Other errors, such as a shortage, are raised."""
    try:
        yield
    except (KuduStorageError, OSError) as error:
        if not is_loss(error):
            raise


@contextlib.contextmanager
def disk_errors(what: str, path: str) -> Iterator[None]:
    """Convert an OSError of the block, unless it is already one of ours. `path` is used if it names no file."""
    try:
        yield
    except OSError as error:
        if isinstance(error, KuduStorageError):
            raise
        raise disk_error(what, error, error.filename or path) from error
