"""After each single fault or slip, a log or a tablet works, or stops with a command after which it works.

The faults come from the table of files, so a new kind of file is covered without a new test.
"""
import ast
import contextlib
import itertools
import random
import re
import shlex
import shutil
from collections.abc import Container
from pathlib import Path

import pytest
from support.commands import run_ours
from support.effort import some
from support.files.way_out import (
    CONFIGURATIONS,
    DURABILITIES,
    KEY,
    SHAPES,
    Store,
    copy_sparse,
    make_equal,
    strike,
    value_of,
)
from support.wal.stored_faults import FAULTS, batches_of, overwrite

from kudu_storage import Tablet, archive, repair
from kudu_storage.errors import CorruptionError, DirectoryOutdated, DiskError, MissingKey, NoSuchBlock, RowError
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.kinds import KINDS, Loss, Place
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema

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


def follow_refusal(store: Store) -> None:
    """Run the command with which a directory that its archive refuses becomes the service."""
    with pytest.raises(DirectoryOutdated) as refused:
        store.open()
    if "removed all files" in str(refused.value):
        shutil.rmtree(store.path)
    done = store.run(*shlex.split(re.findall("`kudu-storage (.*?)`", str(refused.value))[-1]))
    assert done.returncode == 0, done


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
    if store.configuration == "archived":
        follow_refusal(store)
        assert store.go_on() == "works"
    else:
        assert store.content() == {}

    store.reset()       # A backup is put back, which is to lose the later writes.
    with_star(store.path, store.path, remove)
    with_star(store.backup, store.path, copy)
    store.acknowledged, latest = store.former, store.acknowledged
    if store.configuration == "archived" and not store.is_log:      # A log's hidden files lead to a repair.
        follow_refusal(store)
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


class BusyTable:
    """A table with several rowsets, small pages and all kinds of write, whose log has lost its beginning.

    `writes` has each write with its operation's index. `backup` is from before the last flushes, and `safe` is a
    repository with a backup of that time.
    """

    def __init__(self, base: Path, keys: str, configuration: str, seed: int) -> None:
        self.base, self.path, self.luck, self.keys = base, base / "live" / "table", random.Random(seed), keys
        self.key = KEY if configuration == "encrypted" else None
        self.backup, self.safe = base / "backup", base / "live" / "safe"
        self.writes: list[tuple[int, str, dict]] = []
        small, kind = {"cfile_block_size": 512, "compression": 3 * (seed % 2)}, types.BY_NAME
        self.path.parent.mkdir()
        with self.open(archive=self.safe if configuration == "archived" else None, create=Schema((
                *[ColumnSchema("group", kind["STRING"], is_key=True, **small)] * (keys == "composite"),
                ColumnSchema("id", kind["INT64"], is_key=True, **small),
                ColumnSchema("number", kind["INT64"], nullable=True, **small),
                ColumnSchema("text", kind["STRING"], write_default=b"none", read_default=b"none", **small)))) as table:
            for turn in range(5):
                for number in range(200 * turn, 200 * turn + 200) if turn < 3 else ():
                    self._write(table, "insert", number, ["number", "text"])
                for _ in range(80):
                    self._write(table, self.luck.choice(["insert", "upsert", "update", "update", "delete"]),
                                self.luck.randrange(min(200 * turn + 200, 620)),
                                self.luck.sample(["number", "text"], self.luck.randint(1, 2)))
                if turn < 4:
                    table.maintenance.flush_memory()
                    table.maintenance.flush_all_deltas()
                if turn == 1:
                    table.backup(self.backup)
                    if configuration == "archived":
                        archive.backup(self.path, self.safe)
                if turn == 2:
                    if configuration == "archived":
                        table.log.flush_archive()
                        min(self.safe.glob("*/wal-*")).unlink()
                    table.log.gc()
        make_equal(self.path.parent, base / "intact")

    def open(self, **options) -> Tablet:
        return Tablet.open(self.path, key=self.key, maintenance="manual", segment_size="16KiB", durability="os",
                           **options)

    def _write(self, table: Tablet, op: str, number: int, columns: list[str]) -> None:
        row: dict = {"id": number if self.keys == "dense" else number * 1009}
        row |= {"group": f"g{number // 50:02}"} if self.keys == "composite" else {}
        values = {"number": self.luck.choice([None, self.luck.getrandbits(60)]), "text": self.luck.randbytes(20).hex()}
        row |= {name: values[name] for name in columns if op != "delete"}
        with contextlib.suppress(RowError):
            getattr(table, op)(row)
            self.writes.append((table.log.last.index, op, row))

    def key_of(self, row: dict) -> object:
        return (row["group"], row["id"]) if self.keys == "composite" else row["id"]

    def expected(self, without: Container[int] = ()) -> dict:
        rows: dict = {}
        for index, op, row in self.writes:
            if index not in without:
                before = rows.pop(key := self.key_of(row), None)
                if op != "delete" and (before or op != "update"):
                    rows[key] = {"number": None, "text": "none", **(before if before and op != "insert" else {}), **row}
        return rows

    def faults(self) -> list[tuple[str, Path, int | None]]:
        """Places in the header, the pages, the index and the footer of each block, and each container."""
        (roots := server_roots(self.path)).unlock(provider_of(self.key))
        found: list = [("container", path, None) for path in self.path.glob("data/*.data")]
        with open_block_manager([self.path], read_only=True) as blocks:
            for reference in live_references(read_superblock(roots.tablets()[0].superblock_path).message):
                with blocks.open_block(reference.block_id) as block:
                    footer = block.length - 16 - int.from_bytes(block.read(block.length - 4), "little")
                    places = {"header": 3, "page": self.luck.randrange(16, footer), "index": footer - 9,
                              "footer": footer + 8}
                    found += [(f"{name} of {reference}", Path(block.path), block.offset + at)
                              for name, at in places.items()]
        return found

    def strike(self, path: Path, offset: int | None) -> None:
        make_equal(self.base / "intact", self.path.parent)
        if offset is None:
            path.unlink()
        else:
            overwrite(path, offset, bytes([path.read_bytes()[offset] ^ 4]))

    def readable_keys(self) -> set:
        found = set()
        with contextlib.suppress(CorruptionError, NoSuchBlock), self.open(read_only=True) as table:
            for key in self.expected():
                with contextlib.suppress(CorruptionError, NoSuchBlock):
                    found.add(self.key_of(table.get(key).as_dict()))
        return found

    def repaired(self, *sources: Path) -> tuple[dict, str]:
        """Return the rows after a repair, and the loss that it has stated before. They must survive a compaction."""
        stated = repair(self.path, sources=sources, key=self.key, dry_run=True).losses
        losses = repair(self.path, sources=sources, key=self.key, accept_loss=True).losses
        assert losses == stated or sources
        with self.open() as table:
            rows = table.to_dicts()
            assert len(rows) == table.count()
            table.flush()
            table.compact()
        with self.open() as table:
            assert sorted(table.to_dicts(), key=self.key_of) == sorted(rows, key=self.key_of)
        return {self.key_of(row): row for row in rows}, "\n".join(losses) + "\n"


def is_stated(key: object, losses: str) -> bool:
    return any(ast.literal_eval(first) <= key <= ast.literal_eval(last)
               for first, last in re.findall("with keys from (.*) to (.*)\n", losses))


TABLES = pytest.mark.parametrize(("keys", "configuration", "seed"), [
    ("dense", "plain", 0), ("sparse", "encrypted", 1), ("composite", "plain", 2), ("composite", "archived", 3)])


@TABLES
def test_a_fault_in_a_block_costs_only_the_stated_rows_that_cannot_be_read(tmp_path, keys, configuration, seed) -> None:
    table = BusyTable(tmp_path, keys, configuration, seed)
    expected = table.expected()
    for name, path, offset in some(table.faults(), 16, seed):
        table.strike(path, offset)
        readable = table.readable_keys()
        rows, losses = table.repaired()
        assert rows.items() <= expected.items() and readable <= rows.keys(), name
        assert all(is_stated(key, losses) for key in expected.keys() - rows.keys()), (name, losses)
        if configuration == "archived":
            assert losses == "\n", name
        if name.startswith(("header", "footer")) or configuration == "archived":
            assert rows == expected and "keys" not in losses, (name, losses)


def test_a_backup_supplies_the_blocks_that_it_has_although_the_log_does_not_reach_it(tmp_path) -> None:
    table = BusyTable(tmp_path, "sparse", "encrypted", 4)
    early = [fault for fault in table.faults() if "rowset_id=0" in fault[0] and "redo" not in fault[0]]
    for name, path, offset in some(early, 8):
        table.strike(path, offset)
        assert table.repaired(table.backup) == (table.expected(), "\n"), name


@TABLES
def test_a_bad_batch_of_a_tablets_log_costs_only_its_writes(tmp_path, keys, configuration, seed) -> None:
    table = BusyTable(tmp_path, keys, configuration.replace("archived", "plain"), seed)
    server_roots(table.path).unlock(provider_of(table.key))
    batches = [(path, batch) for path in sorted(table.path.glob("wals/*/wal-*")) for batch in batches_of(path)]
    for path, batch in some(batches[-170:], 12, seed):
        table.strike(path, batch.summary.end - 2)
        rows, losses = table.repaired()
        lost = {index for one in batch.operations() for index in range(one.first, one.last + 1)}
        touched = {table.key_of(row) for index, _, row in table.writes if index in lost}
        assert all(rows.get(key) == row for key, row in table.expected().items() if key not in touched), losses
        assert rows.keys() <= table.expected().keys() | touched
        assert all(rows.get(key) in (None, table.expected().get(key), table.expected(lost).get(key)) for key in touched)
        assert rows == table.expected() or f" {min(lost)} " in losses
