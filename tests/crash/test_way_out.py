"""After each single fault or slip, a log or a tablet works, or stops with a command after which it works.

The faults come from the table of files, so a new kind of file is covered without a new test.
"""
import itertools
import re
import shlex
import shutil
from pathlib import Path

import pytest
from support.commands import run_ours
from support.effort import some
from support.files.way_out import CONFIGURATIONS, DURABILITIES, SHAPES, Store, copy_sparse, make_equal, strike, value_of
from support.wal.stored_faults import FAULTS

from kudu_storage.errors import DiskError, MissingKey
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import KINDS, Loss, Place

STORES = pytest.mark.parametrize("options", [*itertools.product(SHAPES, CONFIGURATIONS, DURABILITIES)], ids="-".join)


def faults_of(store: Store) -> list[tuple[kinds.FileKind, Path, str]]:
    """Each fault in each file. A small file that the store lacks is put there, with garbage."""
    found = []
    for kind in KINDS:
        if files := store.files(kind):
            found += [(kind, path, fault) for path in files for fault in (*FAULTS, "overwritten", "stale")]
        elif Place.LOG in kind.place and kind.name.startswith(".") and "*" not in kind.name \
                and kind is not kinds.ARCHIVE_GAP:      # Its existence alone says that there is a gap.
            found.append((kind, Path(kind.path(store.log_directory)), "overwritten"))
    return found


@STORES
def test_each_fault_in_each_file_has_a_way_out(tmp_path, options) -> None:
    store = Store(tmp_path, *options)
    for kind, path, fault in some(faults_of(store), 24, seed=sum(map(len, options))):
        store.reset()
        strike(path, fault, store.earlier / path.relative_to(store.path))
        try:
            outcome = store.go_on()
            has_key = store.configuration == "encrypted" and kind is kinds.INSTANCE
            assert outcome in {Loss.REPAIR: ("works", "repaired", *["gone"] * has_key),
                               Loss.DATA: ("works", "repaired", "lost", *["gone"] * (kind is kinds.SUPERBLOCK)),
                               Loss.RESTORE: ("works", "gone")}.get(kind.loss, ("works",))
        except BaseException as error:
            error.add_note(f"after this fault in {path.relative_to(store.path)}: {fault}")
            raise


def with_star(source: Path, target: Path, act=shutil.move) -> Path:
    """Do what `mv source/* target/` does, or `cp -r`."""
    target.mkdir(exist_ok=True)
    for path in source.glob("[!.]*"):
        act(path, target / path.name)
    return target


def copy(source: Path, target: Path) -> None:
    if source.is_dir():
        target.mkdir(exist_ok=True)
        for path in source.iterdir():
            copy(path, target / path.name)
    elif source.is_file():
        copy_sparse(source, target)


def remove(path: Path, _: Path) -> None:
    shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.mark.slow
@STORES
def test_each_slip_with_the_directory_has_a_way_out(tmp_path, options) -> None:
    store = Store(tmp_path, *options)
    other = store.live / "other"
    for act in shutil.move, copy:
        store.reset()
        assert store.go_on(with_star(store.path, other, act)) == "works"

    store.reset()       # A copy is updated without deletions, with and without the hidden files.
    make_equal(store.earlier, other)
    copy(store.path, other)
    assert store.go_on(other) == "works"
    store.reset()
    make_equal(store.earlier, other)
    assert store.go_on(with_star(store.path, other, copy)) in ("works", "repaired")

    store.reset()
    with store.open():
        copy(store.path, other)
    assert store.go_on(other) == "works"

    store.reset()
    with_star(store.path, store.path, remove)
    assert store.content() == {}

    store.reset()       # A backup is put back, which is to lose the later writes.
    with_star(store.path, store.path, remove)
    with_star(store.backup, store.path, copy)
    store.acknowledged, latest = store.former, store.acknowledged
    assert store.go_on() in ("works", "repaired")
    store.acknowledged = latest

    store.reset()       # That cuts a segment, and outdates a superblock.
    with_star(store.backup, store.path, copy)
    store.go_on(has_two_faults=True)

    store.reset()
    if store.configuration == "encrypted":
        with pytest.raises(MissingKey, match="key"):
            store.open(key=None)
    else:
        assert store.content(shared=False, archive=None) == store.acknowledged
    assert store.go_on() == "works"


@pytest.mark.parametrize("shape", SHAPES)
def test_a_store_whose_archive_is_gone_takes_writes_and_says_how_to_begin_a_new_one(tmp_path, shape) -> None:
    store = Store(tmp_path, shape, "archived")
    shutil.rmtree(store.archive)
    with store.open() as opened:
        log = opened if store.is_log else opened.log
        (log.append(value_of(161)).wait() if store.is_log else opened.upsert((161, value_of(161))))
        store.acknowledged[161] = value_of(161)
        with pytest.raises(DiskError) as failed:
            log.flush_archive()
    assert run_ours(*shlex.split(re.search("`kudu-storage (.*?)`", str(failed.value))[1])).returncode == 0
    assert store.go_on() == "works"
