"""Files that are there whole or not at all, and what is known before the work."""
import errno
import os
import stat
from pathlib import Path

import pytest
from support.corruptions import ROWS, SCHEMA, frame_of

from kudu_storage import Log, Tablet
from kudu_storage.errors import DiskError, InvalidArgument, NotFound, Truncated
from kudu_storage.fs.files import output_file
from kudu_storage.fs.files.output_file import is_stream, open_output, require_writable


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_a_file_gets_its_name_only_when_it_is_complete(tmp_path: Path) -> None:
    out = tmp_path / "rows.csv"
    out.write_bytes(b"older")
    out.chmod(0o640)
    with open_output(out) as stream:
        stream.write(b"newer")
        stream.flush()
        assert out.read_bytes() == b"older"
    assert (out.read_bytes(), stat.S_IMODE(out.stat().st_mode), names(tmp_path)) == (b"newer", 0o640, ["rows.csv"])


@pytest.mark.parametrize("error", [Truncated("the log ends"), KeyboardInterrupt(), BrokenPipeError()])
def test_the_existing_file_is_kept_when_writing_fails(error: BaseException, tmp_path: Path) -> None:
    (tmp_path / "old").write_bytes(b"older")
    for name in ("old", "new"):
        with pytest.raises(type(error)), open_output(tmp_path / name) as stream:
            stream.write(b"a part")
            raise error
    assert names(tmp_path) == ["old"] and (tmp_path / "old").read_bytes() == b"older"


def test_a_full_disk_leaves_nothing_and_the_error_names_the_file(tmp_path: Path,
                                                                 monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(output_file.os, "fsync", full)
    words = (r"rows\.csv: cannot write the output file: No space left on device; any existing file of this name "
             "is unchanged")
    with pytest.raises(DiskError, match=words) as reported, open_output(tmp_path / "rows.csv") as stream:
        stream.write(b"rows")
    assert reported.value.errno == errno.ENOSPC and names(tmp_path) == []


def test_a_symlink_stays_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "far").mkdir()
    (tmp_path / "rows.csv").symlink_to("far/rows.csv")
    require_writable(tmp_path / "rows.csv")
    with open_output(tmp_path / "rows.csv") as stream:
        stream.write(b"rows")
    assert (tmp_path / "rows.csv").is_symlink() and (tmp_path / "far" / "rows.csv").read_bytes() == b"rows"


def test_a_pipe_is_written_as_it_is(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    require_writable(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    try:
        with open_output(pipe) as stream:
            stream.write(b"rows")
        assert os.read(reader, 10) == b"rows"
    finally:
        os.close(reader)
    assert is_stream("/dev/null") and is_stream("/dev/stdout") and is_stream("/dev/fd/7")
    assert not is_stream(tmp_path) and not is_stream(tmp_path / "none")


@pytest.mark.parametrize("magic", [b"kudulogf", b"kuducntr", b"kuducfl2"])
def test_a_file_of_a_log_or_tablet_is_not_written_over(magic: bytes, tmp_path: Path) -> None:
    (tmp_path / "wal-000000001").write_bytes(magic + b"more")
    with pytest.raises(InvalidArgument, match="belongs to a log or a tablet"):
        require_writable(tmp_path / "wal-000000001")


@pytest.mark.parametrize("options", [{}, {"key": bytes(range(32))}], ids=["plaintext", "encrypted"])
def test_no_file_that_a_log_or_tablet_has_written_is_replaced(options: dict[str, bytes], tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "tablet", SCHEMA, durability="os", **options) as tablet:
        tablet.insert_arrow(frame_of(ROWS))
        tablet.flush()
        tablet.backup(tmp_path / "backup")
    with Log.open(tmp_path / "log", create=True, durability="os", **options) as log:
        log.append(b"entry")
        log.consumer("mail").close()
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert len(files) > 15
    for path in files:
        with pytest.raises(InvalidArgument, match="belongs to a log or a tablet"), open_output(path):
            pytest.fail(f"{path} would be replaced")


def test_an_unwritable_path_is_detected_before_the_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidArgument, match="the output path is a directory"):
        require_writable(tmp_path)
    with pytest.raises(NotFound, match="file's directory does not exist; try: `mkdir -p"):
        require_writable(tmp_path / "none" / "rows.csv")
    with pytest.raises(DiskError, match="File name too long"):
        require_writable(tmp_path / ("x" * 300))
    require_writable(tmp_path / ("é" * 120))
    (tmp_path / "kept").write_bytes(b"")
    monkeypatch.setattr(output_file.os, "access", lambda path, mode: False)      # root may write everything
    with pytest.raises(DiskError, match="kept: cannot write the output file: Permission denied"):
        require_writable(tmp_path / "kept")

    def refused(path: str, flags: int, mode: int) -> int:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    monkeypatch.setattr(output_file.os, "open", refused)
    with pytest.raises(DiskError, match="new: cannot write the output file: Permission denied"):
        require_writable(tmp_path / "new")
    assert names(tmp_path) == ["kept"]
