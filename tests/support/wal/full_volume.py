"""What a log must do on a volume that is really full. Run it with the volume's path, and the name of a check."""
import contextlib
import itertools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage.errors import DiskError, NoSpace
from kudu_storage.wal.missing_log import LOCK_NAME

OPTIONS = {"segment_size": "256KiB", "compression": "none"}
COUNT = 30


def fill(path: Path) -> None:
    """Fill the volume. Then write back and evict the log's pages, so that each store to them faults."""
    with open(path.parent / "filler", "ab", buffering=0) as file:
        for size in 1 << 20, 1024, 1024, 1024:
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))
            subprocess.run(["sync", "--file-system", path], check=True)
    for name in path.iterdir():
        with open(name, "rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    (path / LOCK_NAME).read_bytes()     # A backup does so, and the kernel may then cache it in larger folios.


def written(path: Path, **options) -> Log:
    log = Log.open(path, create=True, **OPTIONS, **options)
    log.consumer("mail").close()
    for _ in range(COUNT):
        log.append(bytes(100_000)).wait()
    return log


def append_until_refused(log: Log) -> None:
    with pytest.raises(NoSpace):
        for _ in range(1000):
            log.append(bytes(100_000)).wait()


def consume_and_collect(log: Log) -> None:
    with log.consumer("mail", timeout=0) as mail:
        assert len(list(mail)) == log.last.index >= COUNT
        mail.commit()
    assert log.gc().segments >= COUNT // 2 - 1
    subprocess.run(["sync", "--file-system", log.path], check=True)
    log.append(b"more").wait()


def opening(path: Path) -> None:
    for was_shared, shared in itertools.product([False, True], repeat=2):
        written(path, shared=was_shared).close()
        fill(path)
        with contextlib.ExitStack() as stack:
            logs = [stack.enter_context(Log.open(path, shared=shared, **OPTIONS)) for _ in range(40 if shared else 1)]
            with pytest.raises(DiskError, match="No space"):
                for number in range(1000):
                    logs[-1].consumer(f"new{number}", from_index=COUNT).close()
            assert len(list(path.glob("*.consumer.*"))) == len(logs[0].consumers()) == number + 1
            consume_and_collect(logs[-1])
        empty(path)


def appending(path: Path) -> None:
    path.mkdir()
    (path / LOCK_NAME).write_bytes(bytes(2048))     # as a copy, or an earlier release, leaves it
    with written(path, shared=True) as log:
        fill(path)
        append_until_refused(log)
        fill(path)
        consume_and_collect(log)


def snapshot(path: Path) -> None:
    written(path, shared=True).close()      # An open segment would give space back.
    with Log.open(path, shared=True, **OPTIONS) as log:
        anchor = log.anchor(1, "audit")
        subprocess.run(["btrfs", "subvolume", "snapshot", path.parent, path.parent / "snapshot"], check=True)
        fill(path)
        append_until_refused(log)
        anchor.release()
        assert len(list(log.tail(timeout=0.01))) == COUNT
        with pytest.raises(NoSpace):
            Log.open(path, shared=True)
        (path.parent / "filler").write_bytes(b"")
        consume_and_collect(log)


def empty(path: Path) -> None:
    shutil.rmtree(path)
    filler = path.parent / "filler"
    os.truncate(filler, max(filler.stat().st_size - (8 << 20), 0))
    subprocess.run(["sync", "--file-system", path.parent], check=True)


if __name__ == "__main__":
    globals()[sys.argv[2]](Path(sys.argv[1]) / "log")
