"""Opening, the `wal` commands, replay and rebuilds agree on which files make up a log."""
import contextlib
import os
import shutil
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet, rebuild, schema_of
from kudu_storage.errors import CorruptionError
from kudu_storage.replay import replay
from kudu_storage.wal.survey import survey_log
from kudu_storage.wal.tools.verify import verify


def edit(source: str, old: bytes, new: bytes, target: str | None = None) -> None:
    data = Path(source).read_bytes()
    assert old in data[:200]
    Path(target or source).write_bytes(data.replace(old, new, 1))


def own_id() -> bytes:
    return Path.cwd().name.encode()


# The log has a first segment without rows, and then three with three rows each. A verdict is its first letter.
DIRECTORIES = {
    "intact": (lambda: None, "mmmm", True, 9),
    "empty last": (lambda: Path("wal-000000005").touch(), "mmmmb", True, 9),
    "zeros last": (lambda: Path("wal-000000005").write_bytes(bytes(9000)), "mmmmb", True, 9),
    "copy": (lambda: shutil.copy("wal-000000002", "wal-000000002.bak"), "mmcmm", False, 9),
    "copy as the next": (lambda: shutil.copy("wal-000000004", "wal-000000005"), "mmmmc", False, 9),
    "notes": (lambda: Path("wal-notes.txt").write_text("not a segment"), "mmmmu", False, 9),
    "other tablet": (lambda: edit("wal-000000003", own_id(), b"x" * 32, "wal-old"), "mmmfm", False, 9),
    "corrupt id": (lambda: edit("wal-000000003", own_id(), b"x" + own_id()[1:]), "mmmm", False, 9),
    "corrupt number": (lambda: edit("wal-000000003", own_id() + b"0\3", own_id() + b"0\2"), "mmmm", False, 9),
    "emptied middle": (lambda: os.truncate("wal-000000003", 0), "mmum", False, 3),
    "emptied last": (lambda: os.truncate("wal-000000004", 0), "mmmb", False, 6),
    "missing last": (lambda: os.unlink("wal-000000004"), "mmm", False, 6),
    "copied before its end": (lambda: os.truncate("wal-000000004", 8000), "mmmm", False, 7),
}


@pytest.mark.parametrize("name", DIRECTORIES)
def test_all_readers_agree(tmp_path: Path, name: str) -> None:
    change, verdicts, is_intact, row_count = DIRECTORIES[name]
    with Tablet.create(root := tmp_path / "tablet", schema_of({"id": "int64 key", "text": "string"}),
                       segment_size="16KiB", compression="none", maintenance="manual") as tablet:
        for key in range(9):
            tablet.insert((key, "x" * 4500))
    [log] = root.glob("wals/*/")
    with contextlib.chdir(log):
        change()
    with survey_log(log) as survey:
        assert "".join(file.verdict[0] for file in survey.files) == verdicts
    report = replay(root).report
    assert (verify(log).ok, not report.problems, report.rows) == (is_intact, is_intact, row_count)
    for step in lambda: rebuild(root, tmp_path / "new"), lambda: Log.open(log).close():
        with contextlib.nullcontext() if is_intact else pytest.raises(CorruptionError):
            step()
