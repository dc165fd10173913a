"""What a faulty disk does to one stored file, and what makes a log look as if its end had never been synced."""
import random
from pathlib import Path

from kudu_storage.wal.fill.runs import Run, scan
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.reader import open_segment

FAULTS = ("zeros", "garbage", "bit", "cut", "zeroed end", "empty", "missing")


def inject(fault: str, path: Path, rng: random.Random) -> None:
    data = bytearray(path.read_bytes())
    at = rng.randrange(max(len(data.rstrip(b"\0")), 1))
    sector = slice(at // 512 * 512, None if fault == "zeroed end" else at // 512 * 512 + rng.choice((512, 4096)))
    if fault == "missing":
        return path.unlink()
    if fault == "bit":
        data[at] ^= 1 << rng.randrange(8)
    elif fault in ("cut", "empty"):
        del data[at if fault == "cut" else 0:]
    else:
        data[sector] = (rng.randbytes if fault == "garbage" else bytes)(len(data[sector]))
    path.write_bytes(data)
    return None


def overwrite(path: Path, offset: int, data: bytes = bytes(512)) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def batches_of(path: Path) -> list[Run]:
    with open_segment(path) as segment:
        at, batches = segment.first_offset, []
        while run := scan(segment, at, until=at + 1):
            batches.append(run)
            at = run.summary.end
    return batches


def tear_group_commit(path: Path, offset: int) -> None:
    """Zero a sector of a segment and the COMMITs after it, as if all that follows had been waiting for one sync."""
    for batch in batches_of(path):
        if batch.summary.commits and batch.start > offset:
            overwrite(path, batch.start, bytes(batch.summary.end - batch.start))
    overwrite(path, offset)


def drop_manifests(root: str | Path) -> None:
    """Make the logs below a directory like Kudu's, which record neither their start nor their synced end."""
    for path in Path(root).rglob(MANIFEST_NAME):
        path.unlink()
