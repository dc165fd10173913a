"""What the tests of embedded backups share: small stores, and views of their contents."""
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from support.sharing import people_schema

from kudu_storage import Log, Tablet
from kudu_storage.common.backup_results import BackupProgress


def people(path: Path, **options: Any) -> Tablet:
    """Return a tablet with two rowsets, a delta file, and rows and changes that are only in its log."""
    tablet = Tablet.open(path, create=people_schema(), **{"maintenance": "manual", "segment_size": "64KiB", **options})
    upsert(tablet, range(100), "first")
    tablet.flush()
    upsert(tablet, range(50, 150), "second")
    tablet.flush()
    upsert(tablet, range(140, 160), "third")
    tablet.log.flush()      # Otherwise the last COMMIT may reach the log between two backups.
    return tablet


def upsert(tablet: Tablet, keys: Iterable[int], name: str) -> None:
    session = tablet.new_session()
    for key in keys:
        session.apply(tablet.new_upsert((key, f"{name} {key}")))
    session.flush()


def rows(tablet: Tablet) -> list[tuple[Any, ...]]:
    return sorted(tablet.scanner().read_all_tuples())


def rows_in(path: Path, **options: Any) -> list[tuple[Any, ...]]:
    with Tablet.open(path, **{"read_only": True, **options}) as tablet:
        return rows(tablet)


def filled_log(path: Path, count: int = 12, **options: Any) -> Log:
    """Return a log with about three entries in each segment."""
    log = Log.open(path, create=True, segment_size="64KiB", compression="none", **options)
    append(log, count)
    return log


def append(log: Log, count: int, filler: bytes = b".") -> None:
    for _ in range(count):
        log.append(str(log.last.index + 1).encode().ljust(20_000, filler)).wait()


def payloads_in(path: Path, **options: Any) -> list[bytes]:
    with Log.open(path, **{"read_only": True, **options}) as log:
        return list(log.payloads())


def flip_bit(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def once(action: Callable[[], object], phase: str = "copying", after_bytes: int = 0
         ) -> Callable[[BackupProgress], None]:
    """Return a progress function that acts once in the middle of a backup. With 0 bytes, its source is just pinned."""
    actions = [action]

    def progress(now: BackupProgress) -> None:
        if actions and now.phase == phase and now.done_bytes >= after_bytes:
            actions.pop()()
    return progress
