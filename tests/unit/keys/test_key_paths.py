"""What a key rotation finds on disk, such as broken links and readers, and a key in place of its file's name."""
import base64
import errno
import os
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.files.encryption import KEY, OTHER_KEY, contents, filled_tablet, forget_keys, key_file

from kudu_storage import Log, Tablet
from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError, MissingKey
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.keys import read_key_file
from kudu_storage.tablet.replica.key_rotation import rotate_key

ROOT = Path("root")
ROTATE = ("fs", "rotate_key", "root", "--encryption_key_file=old", "--new_encryption_key_file=new")


@pytest.fixture(autouse=True)
def key_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    key_file(Path("old"), KEY)
    key_file(Path("new"), OTHER_KEY)


def write_log(key: bytes | None) -> None:
    with Log.open(ROOT, create=True, key=key) as log:
        log.append(b"entry").wait()


def test_files_with_the_wrapped_key_have_the_instance_files_permissions_throughout_a_rotation() -> None:
    modes = set()

    class WatchedRenames(Disk):
        def rename(self, source: str, target: str) -> None:
            modes.add((Path(target).name, os.stat(source).st_mode & 0o777))
            super().rename(source, target)

    write_log(KEY)
    (instance := ROOT / "kudu-storage.instance").chmod(0o400)
    rotate_key(server_roots(ROOT), ClusterKey(KEY), ClusterKey(OTHER_KEY), disk=WatchedRenames())
    assert modes == {(instance.name, 0o400), (kinds.KEY_ROTATION.name, 0o400)}
    assert instance.stat().st_mode & 0o777 == 0o400


def test_rotation_changes_nothing_if_a_file_is_read_only() -> None:
    class ReadOnlySegments(Disk):       # Permissions do not bind root.
        def open(self, path: str, flags: int) -> int:
            if Path(path).name.startswith("wal-") and flags & os.O_ACCMODE:
                raise DiskError(os.strerror(errno.EACCES), path=path)
            return super().open(path, flags)

    write_log(KEY)
    before = contents(ROOT)
    with pytest.raises(DiskError, match="Permission denied"):
        rotate_key(server_roots(ROOT), ClusterKey(KEY), ClusterKey(OTHER_KEY), disk=ReadOnlySegments())
    assert contents(ROOT) == before


def test_rotation_refuses_a_plain_log() -> None:
    write_log(None)
    assert "has no key of its own" in run_ours(*ROTATE).stderr


def test_the_error_of_an_open_view_names_the_rotation() -> None:
    write_log(KEY)
    with Log.open(ROOT, key=KEY, read_only=True) as view:
        succeeds(*ROTATE)
        with pytest.raises(MissingKey, match="was rotated"):
            view.refresh()


def rotate_without_and_with(pattern: str) -> None:
    link, target = min(ROOT.glob(pattern)), Path("mounted").absolute()
    unmounted = link.rename("unmounted")
    link.symlink_to(target)
    before = contents(ROOT)
    assert f"{link}: the symbolic link is broken" in run_ours(*ROTATE).stderr
    assert contents(ROOT) == before
    unmounted.rename(target)
    succeeds(*ROTATE)
    forget_keys()


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["wals/*", "wals/*/wal-*", "tablet-meta", "data/*.data"])
def test_rotation_refuses_a_broken_link_in_a_tablet(pattern: str) -> None:
    with filled_tablet(ROOT, key=KEY) as tablet:
        checksum = tablet.checksum()
    rotate_without_and_with(pattern)
    with Tablet.open(ROOT, key=OTHER_KEY) as tablet:
        assert tablet.checksum() == checksum


def test_rotation_refuses_a_log_that_is_not_mounted_and_a_linked_instance_file() -> None:
    filled_tablet(ROOT, key=KEY).close()
    (ROOT / "wals").rename("unmounted")
    (ROOT / "wals").mkdir()
    assert "has no log segments" in run_ours(*ROTATE).stderr
    succeeds(*ROTATE, "--force")
    (ROOT / "instance").symlink_to((ROOT / "instance").rename("kept").absolute())
    assert "is a symbolic link" in run_ours(*ROTATE).stderr


@pytest.mark.slow
def test_rotation_refuses_a_broken_link_in_a_log() -> None:
    with Log.open(ROOT, create=True, key=KEY) as log:
        log.append(b"entry").wait()
    rotate_without_and_with("wal-*")
    with Log.open(ROOT, key=OTHER_KEY) as log:
        assert log.get(1).payload == b"entry"


@pytest.mark.parametrize("text", [KEY.hex(), base64.b64encode(KEY).decode()], ids=["hexadecimal", "base64"])
def test_a_key_given_as_a_file_name_stays_out_of_the_error(text: str) -> None:
    with pytest.raises(MissingKey, match="looks like a key") as caught:
        read_key_file(text)
    assert text not in str(caught.value)
