"""Rebuilds and backups in the places where services live, and who may read them."""
import itertools
import os
import shutil
import stat
import struct
import sys
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet, backup_directory, rebuild, schema_of
from kudu_storage._native.base import Disk
from kudu_storage.errors import DirectoryLocked, InvalidArgument, KuduStorageError
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.recovery.rebuilds import output_directory

SCHEMA = schema_of({"id": "int64 key"})
SERVICE = 61001
USER, NAMED_USER, GROUP, NAMED_GROUP, MASK, OTHERS = 1, 2, 4, 8, 16, 32


@pytest.fixture(params=["log", "tablet"])
def kind(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    for number in range(2):
        if request.param == "log":
            with Log.open("source", create=True) as log:
                log.append(b"entry").wait()
        else:
            with Tablet.open("source", create=SCHEMA) as tablet:
                tablet.insert({"id": number})
    return str(request.param)


def count(kind: str, path: str) -> int:
    """Open a directory as a service does, which creates what is missing."""
    if kind == "log":
        with Log.open(path, create=True) as log:
            return log.last.index
    with Tablet.open(path, create=SCHEMA) as tablet:
        return len(tablet.scan().read_all_tuples())


def set_acl(path: str | Path, entries: dict[int, int], which: str = "access") -> None:
    os.setxattr(path, f"system.posix_acl_{which}", struct.pack("<I", 2) + b"".join(
        struct.pack("<HHI", tag, bits, SERVICE) for tag, bits in sorted({USER: 7, **entries}.items())))


def test_missing_parents_are_created(kind: str) -> None:
    [result] = rebuild("source", "var/lib/service")
    assert result.path == os.path.abspath("var/lib/service") and os.listdir("var/lib") == ["service"]
    assert count(kind, result.path) == 2


def test_a_directory_that_exists_is_filled_and_not_replaced(kind: str) -> None:
    os.makedirs("volume/lost+found")
    before = os.stat("volume")
    rebuild("source", "volume")
    assert os.path.samestat(before, os.stat("volume")) and count(kind, "volume") == 2
    assert not list(Path().rglob("*staging"))


def test_other_files_and_a_second_rebuild_are_refused(kind: str) -> None:
    def meanwhile(_: object) -> None:
        with pytest.raises(DirectoryLocked):
            rebuild("source", "out")
        Path("out/notes").touch()

    os.mkdir("out")
    with pytest.raises(InvalidArgument, match="not empty"):
        rebuild("source", "out", progress=meanwhile)
    assert os.listdir("out") == ["notes"]


@pytest.mark.slow
def test_a_rebuild_that_is_killed_between_two_moves_does_not_open_and_can_be_repeated(
        kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    states, numbers = [], itertools.count()

    class Copying(Disk):
        def rename(self, source: str, target: str) -> None:
            states.append(shutil.copytree("out", f"killed-{next(numbers)}"))
            super().rename(source, target)

    os.mkdir("out")
    with monkeypatch.context() as patch:
        patch.setattr(output_directory, "Disk", Copying)
        rebuild("source", "out")
    assert len(states) > 3
    for state in states[1:]:
        with pytest.raises(KuduStorageError):
            count(kind, state)
    for state in states:
        rebuild("source", state)
        assert count(kind, state) == 2


@pytest.mark.parametrize(("entries", "bits"), [
    ({NAMED_USER: 5, GROUP: 0, MASK: 5, OTHERS: 0}, (0, 0)), ({NAMED_USER: 0, GROUP: 5, MASK: 5, OTHERS: 5}, (0, 0)),
    ({NAMED_GROUP: 0, GROUP: 5, MASK: 5, OTHERS: 5}, (5, 0)), ({NAMED_USER: 7, GROUP: 7, MASK: 5, OTHERS: 5}, (5, 5))])
def test_an_access_control_list_counts(tmp_path: Path, entries: dict[int, int], bits: tuple[int, int]) -> None:
    set_acl(tmp_path, entries)
    assert Permissions.of(tmp_path)[2:] == bits


def test_neither_an_inherited_list_nor_an_open_directory_adds_readers(kind: str) -> None:
    os.mkdir("home", 0o750)
    os.rename("source", "home/source")
    os.mkdir("open")
    set_acl("open", {NAMED_USER: 7, GROUP: 5, MASK: 7, OTHERS: 5}, "default")
    os.mkdir("open/prepared")
    backup_directory("home/source", "open/backup")
    rebuild("home/source", "open/new")
    rebuild("home/source", "open/prepared")
    for path in (Path("open/backup"), Path("open/new"), *Path("open/prepared").iterdir()):
        assert not stat.S_IMODE(path.stat().st_mode) & 0o077, path


@pytest.mark.slow
@pytest.mark.as_root
def test_what_root_makes_for_a_service_belongs_to_it(kind: str) -> None:
    os.makedirs("made/prepared")
    os.chown("made/prepared", SERVICE, SERVICE)
    rebuild("source", "made/prepared")
    backup_directory("made/prepared", "made/safe/backup")
    rebuild("made/safe/backup", "made/lib/new")
    if kind == "tablet":
        rebuild("source", "made/prepared", table_name="second")
    assert not [path for path in Path("made").rglob("*") if (path.stat().st_uid, path.stat().st_gid) != (SERVICE,) * 2]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tablet"], indirect=True)
def test_a_killed_rebuild_beside_other_tables_leaves_nothing_after_the_next(kind: str, monkeypatch: pytest.MonkeyPatch
                                                                            ) -> None:
    def killed(*_: object, **__: object) -> None:
        shutil.copytree("out", "killed")
        raise KeyboardInterrupt

    rebuild("source", "out")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(sys.modules["kudu_storage.recovery.rebuilds.rebuild"], "write_superblock", killed)
        rebuild("source", "out", table_name="second")
    assert len(os.listdir("killed/wals")) == 2
    rebuild("source", "killed", table_name="second")
    assert sorted(os.listdir("killed/wals")) == sorted(os.listdir("killed/tablet-meta"))
