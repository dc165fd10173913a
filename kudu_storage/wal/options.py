"""Validates and parses the write options of Log.open(). Opens nothing."""
import os
from dataclasses import dataclass
from typing import Final

from kudu_storage.common.limits import MIB
from kudu_storage.common.sizes import parse_bytes
from kudu_storage.common.times import duration_seconds
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.wal.pickled_options import set_pickled_fields
from kudu_storage.wal.retention import RetentionPolicy
lazy from kudu_storage.wal.archive_options import ArchiveOptions
lazy from kudu_storage.wal.archive_port import TurnOf
lazy from kudu_storage.wal.scrub_options import ScrubOptions


class _Default(str):
    """A default that can be told from an equal argument."""


ARCHIVE_TIMEOUT: Final[str] = _Default("60s")
CODECS: Final = {"none": 1, "snappy": 2, "lz4": 3, "zlib": 4}
SEGMENT_BYTES_MIN: Final = 16 * 1024
SEGMENT_BYTES_MAX: Final = 1024 * MIB
# The native writer's durability modes (enum Durability of _native/wal/state.pxd).
FSYNC: Final = 0
OS: Final = 1
INTERVAL: Final = 2
_DURABILITIES: Final = {"fsync": FSYNC, "os": OS}
_INTERVAL_MAX_S: Final = 86_400.0
_MEMORY_MAX: Final = 1 << 47


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Validated log options. Create them with check_log_options()."""

    durability_text: str
    durability: int
    interval_s: float
    segment_bytes: int
    compression: str
    queued_bytes_max: int
    cache_bytes_max: int
    retention: RetentionPolicy
    auto_gc: bool = False
    waits_for_room: bool = False
    archive: "(ArchiveOptions | None)" = None
    scrub: "(ScrubOptions | None)" = None
    zero_ahead: bool = True
    turn_of: "(TurnOf | None)" = None

    __setstate__ = set_pickled_fields

    @property
    def codec(self) -> int:
        """The codec as a kudu.CompressionType number."""
        return CODECS[self.compression]


def check_log_options(*, durability: str = "fsync", segment_size: int | str = 8 * MIB, compression: str = "lz4",
                      queue_size: int | str = 4 * MIB, cache_size: int | str = 16 * MIB,
                      retention: RetentionPolicy | None = None, auto_gc: bool = False,
                      when_full: str = "raise", archive: object = None,
                      archive_timeout: object = ARCHIVE_TIMEOUT, scrub: ScrubOptions | None = None,
                      zero_ahead: bool = True) -> LogOptions:
    """Parse these options of Log.open(). Raises InvalidArgument for invalid ones."""
    mode, interval = _durability(durability)
    if not isinstance(compression, str) or compression not in CODECS:
        raise InvalidArgument(f"unknown compression codec {compression!r}", advice=", ".join(CODECS))
    size = parse_bytes(segment_size)
    if not SEGMENT_BYTES_MIN <= size <= SEGMENT_BYTES_MAX:
        raise InvalidArgument(f"segment_size must be between {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX} "
                              f"bytes, got {size}")
    queue, cache = parse_bytes(queue_size), parse_bytes(cache_size)
    if max(queue, cache) > _MEMORY_MAX:
        raise InvalidArgument(f"queue_size ({queue} bytes) or cache_size ({cache} bytes) is larger than a process "
                              "can allocate")
    check_types(retention=(retention, RetentionPolicy), auto_gc=(auto_gc, bool), zero_ahead=(zero_ahead, bool))
    if when_full not in ("raise", "wait"):
        raise InvalidArgument(f"unknown when_full mode {when_full!r}", advice='"raise" or "wait"')
    return LogOptions(durability, mode, interval, size, compression, queue, cache, retention or RetentionPolicy(),
                      auto_gc, when_full == "wait", check_archive(archive, archive_timeout), scrub,
                      zero_ahead is not False)


def check_archive(archive: object, timeout: object, *, read_only: bool = False) -> ArchiveOptions | None:
    """Parse the options `archive` and `archive_timeout`. Raises InvalidArgument or MissingExtra."""
    if archive is None:
        if not isinstance(timeout, _Default):
            raise InvalidArgument("archive_timeout has no effect without archive", advice="archive=DIRECTORY")
        return None
    if read_only:
        raise InvalidArgument("cannot archive the log with read_only=True",
                              advice="pass archive where it is opened for writing")
    return archive if isinstance(archive, ArchiveOptions) else ArchiveOptions.of(archive, timeout)


def check_service(path: str | os.PathLike[str], archive: object, timeout: object, name: object,
                  restore_if_missing: object, *, read_only: bool = False) -> ArchiveOptions | None:
    """Like check_archive(), with the options by which a program's directory has a name in its repository."""
    check_types(restore_if_missing=(restore_if_missing, bool))
    if (options := check_archive(archive, timeout, read_only=read_only)) is not None:
        return options.of_service(path, name, hands_over=bool(restore_if_missing))
    if restore_if_missing or name is not None:
        raise InvalidArgument(f"{'restore_if_missing' if restore_if_missing else 'archive_name'} has no effect without "
                              "archive", advice="archive=DIRECTORY or a URL")
    return None


def check_scrub(scrub: object, rate: int | str | None, *, read_only: bool = False) -> ScrubOptions | None:
    """Parse the options `scrub` and `scrub_rate`. Raises InvalidArgument."""
    if scrub is None or scrub is False:
        if rate is not None:
            raise InvalidArgument("scrub_rate has no effect without scrub", advice='scrub="7d"')
        return None
    if read_only:
        raise InvalidArgument("cannot scrub with read_only=True",
                              advice="pass scrub where it is opened for writing, or run `kudu-storage scrub`")
    return ScrubOptions.of(scrub, rate)


def check_types(**arguments: tuple[object, type]) -> None:
    """Check keyword arguments, each a pair of a value and its required type. None always passes. Raises WrongType."""
    for name, (value, kind) in arguments.items():
        if value is not None and not isinstance(value, kind):
            raise WrongType(f"{name} must be a {kind.__name__}, not {type(value).__name__}")


def check_shared(shared: bool, *, read_only: bool, disk: object, timeout: object) -> None:
    """Raise WrongType unless `shared` is a bool, and InvalidArgument for the arguments that do not go with it."""
    check_types(shared=(shared, bool))
    if not shared:
        if timeout is not None:
            raise InvalidArgument("timeout has no effect without shared=True, because opening then never waits for "
                                  "another process")
        return
    if read_only:
        raise InvalidArgument("read_only=True and shared=True exclude each other",
                              advice="shared=True alone, which reads the latest writes of all processes")
    if disk is not None:
        raise InvalidArgument("a disk cannot be given with shared=True, because other processes write the same files")


def _durability(text: str) -> tuple[int, float]:
    """Parse a durability option into its mode and its sync interval in seconds."""
    if not isinstance(text, str):
        raise WrongType(f"durability must be a string, not {type(text).__name__}",
                        advice='"fsync", "os" or "interval:50ms"')
    if text in _DURABILITIES:
        return _DURABILITIES[text], 0.0
    name, _, interval = text.partition(":")
    if name == "interval" and 0 < (interval_s := duration_seconds(interval) or 0) <= _INTERVAL_MAX_S:
        return INTERVAL, interval_s
    raise InvalidArgument(f"unknown durability {text!r}", advice='"fsync", "os" or "interval:50ms"')
