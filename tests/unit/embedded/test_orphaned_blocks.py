"""Which blocks an opening deletes: those that a step of a tablet here left when it was cut short, and no others."""
import logging
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.files.block_store import data_roots

from kudu_storage import Tablet
from kudu_storage._native.base import Disk
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.blocks import unfinished as notes
from kudu_storage.fs.blocks.directories import open_directories
from kudu_storage.fs.blocks.unfinished import FILE_NAME, UnfinishedBlocks
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.files import pb_container
from kudu_storage.fs.roots import server_roots
from kudu_storage.schema.builder import schema_builder
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.stores import metadata

OPTIONS: dict[str, Any] = {"maintenance": "manual", "durability": "os"}
METADATA = ("tablet-meta", "consensus-meta")


def schema() -> Schema:
    builder = schema_builder()
    builder.add_column("id", "int64").primary_key()
    return builder.build()


def write(tablet: Tablet, first: int) -> None:
    session = tablet.new_session()
    for key in range(first, first + 10):
        session.apply(tablet.new_upsert({"id": key}))
    session.flush()


def in_the_middle(tablet: Tablet, monkeypatch: pytest.MonkeyPatch, act: Callable[[], object]) -> None:
    """A flush; its blocks are durable and the superblock is still the old one when `act` is called."""
    def act_first(*arguments: Any, **options: Any) -> None:
        act()
        pb_container.replace_file(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(metadata, "replace_file", act_first)
        tablet.flush()


def copy_metadata(root: Path, to: Path) -> None:
    to.mkdir(exist_ok=True)
    for name in METADATA:
        shutil.copytree(root / name, to / name)


def live(root: Path) -> set[int]:
    with open_block_manager([root], read_only=True) as manager:
        return set(manager.live_blocks())


@pytest.fixture(params=["log", "file"])
def root(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """With a table of ten flushed rows."""
    root = tmp_path / "t"
    format_file_system(server_roots(root), block_manager=request.param)
    with Tablet.create(root, schema(), **OPTIONS) as tablet:
        write(tablet, 0)
        tablet.flush()
    return root


def test_a_tablet_that_crashes_in_each_flush_does_not_grow(root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
                                                           caplog: pytest.LogCaptureFixture) -> None:
    before = live(root)
    for crash in range(1, 4):
        after = tmp_path / f"crash{crash}"
        with Tablet.open(root, **OPTIONS) as tablet:
            write(tablet, 10 * crash)
            in_the_middle(tablet, monkeypatch, partial(shutil.copytree, root, after))
        root = after
        assert live(root) > before
        with Tablet.open(root, **OPTIONS) as tablet:
            assert tablet.count() == 10 + 10 * crash
        assert live(root) == before
    assert check_file_system(server_roots(root)).orphaned == [] and not caplog.records


@pytest.mark.parametrize("when", ["before the flush", "in the middle of it"])
@pytest.mark.parametrize("place", ["elsewhere", "in its place"])
def test_outdated_metadata_causes_no_block_to_be_deleted(when: str, place: str, root: Path, tmp_path: Path,
                                                         monkeypatch: pytest.MonkeyPatch,
                                                         caplog: pytest.LogCaptureFixture) -> None:
    old, newest = tmp_path / "old", tmp_path / "newest"
    with Tablet.open(root, **OPTIONS) as tablet:
        if when == "before the flush":
            copy_metadata(root, old)
        write(tablet, 10)
        in_the_middle(tablet, monkeypatch, lambda: None if old.exists() else copy_metadata(root, old))
    before = live(root)
    options = dict(OPTIONS)
    if place == "elsewhere":
        options["fs_metadata_dir"] = old
    else:
        newest.mkdir()
        for name in METADATA:
            (root / name).rename(newest / name)
            (old / name).rename(root / name)
    with caplog.at_level(logging.WARNING, "kudu_storage"):
        Tablet.open(root, **options).close()
    assert live(root) == before and "no tablet in" in caplog.text and "fs check" in caplog.text
    if place == "in its place":
        for name in METADATA:
            shutil.rmtree(root / name)
            (newest / name).rename(root / name)
    with Tablet.open(root, **OPTIONS) as tablet:
        assert tablet.count() == 20


def test_writing_with_outdated_metadata_leaves_the_newest_state_intact(root: Path, tmp_path: Path) -> None:
    old = tmp_path / "old"
    with Tablet.open(root, **OPTIONS) as tablet:
        write(tablet, 5)
        tablet.flush()
    copy_metadata(root, old)
    with Tablet.open(root, **OPTIONS) as tablet:
        write(tablet, 20)
        tablet.flush()
    with Tablet.open(root, fs_metadata_dir=old, **OPTIONS) as tablet:
        tablet.flush()
        tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
    assert check_file_system(server_roots(root)).missing == []
    with Tablet.open(root, **OPTIONS) as tablet:
        assert tablet.count() == 25


def test_orphaned_blocks_are_deleted_only_with_the_metadata_that_wrote_them(root: Path, tmp_path: Path,
                                                                            monkeypatch: pytest.MonkeyPatch) -> None:
    after, old, before = tmp_path / "crash", tmp_path / "old", live(root)
    with Tablet.open(root, **OPTIONS) as tablet:
        write(tablet, 10)
        in_the_middle(tablet, monkeypatch, lambda: shutil.copytree(root, after))
    copy_metadata(after, old)
    left = live(after)
    with Tablet.open(after, fs_metadata_dir=old, **OPTIONS) as tablet:
        assert tablet.count() == 20
    assert live(after) == left > before
    Tablet.open(after, **OPTIONS).close()
    assert live(after) == before


def test_orphaned_blocks_of_other_programs_are_reported_and_not_deleted(root: Path,
                                                                        caplog: pytest.LogCaptureFixture) -> None:
    with open_block_manager([root]) as manager, manager.transaction() as transaction:
        transaction.create_block().append(b"of a real server's crash")
        (left,) = transaction.commit()
    with caplog.at_level(logging.WARNING, "kudu_storage"):
        Tablet.open(root, **OPTIONS).close()
    assert left in live(root) and "references 1 orphaned blocks (24 bytes)" in caplog.text
    check_file_system(server_roots(root), repair=True)
    assert left not in live(root)


# -- the notes ---------------------------------------------------------------------------------------------------------
def opened(root: Path, metadata_root: str = "m") -> UnfinishedBlocks:
    (directory,) = open_directories([root], read_only=True, disk=Disk()).all
    return UnfinishedBlocks(directory, Disk(), root.parent / metadata_root)


def test_pending_block_records_persist_until_they_are_forgotten(tmp_path: Path) -> None:
    (root,) = data_roots(tmp_path)
    first = opened(root)
    first.note({"c": [(1, 0), (2, 4096)]})
    first.note({"d": [(3, 0)]})
    first.forget([2, 9])
    again = opened(root)
    assert {block_id: (made.container, made.offset) for block_id, made in again.left().items()} == \
        {1: ("c", 0), 3: ("d", 0)}
    assert opened(root, "elsewhere").left() == {}
    again.forget([1, 3])
    assert (root / "data" / FILE_NAME).read_bytes() == b"" and opened(root).left() == {}


def test_pending_block_records_end_at_the_first_incomplete_line(tmp_path: Path) -> None:
    (root,) = data_roots(tmp_path)
    opened(root).note({"c": [(1, 0)]})
    path = root / "data" / FILE_NAME
    whole = path.read_bytes()
    for corruption in (whole[:-1], b"", whole[:9] + b"\0" * 9 + whole[18:], b"\0" * 600):
        path.write_bytes(whole + corruption)
        again = opened(root)
        assert again.left().keys() == {1}
        again.note({"c": [(2, 0)]})
        assert opened(root).left().keys() == {1, 2}


def test_compacting_pending_block_records_keeps_those_of_other_metadata_roots(tmp_path: Path,
                                                                              monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notes, "_REWRITE_BYTES", 1000)
    (root,) = data_roots(tmp_path)
    opened(root, "elsewhere").note({"c": [(1, 0)]})
    here = opened(root)
    for block_id in range(2, 100):
        here.note({"c": [(block_id, 0)]})
        here.forget([block_id])
    assert (root / "data" / FILE_NAME).stat().st_size < 1200
    assert opened(root, "elsewhere").left().keys() == {1} and opened(root).left() == {}
