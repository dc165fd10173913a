"""Tablets whose blocks lie in several data directories, and what becomes of them when one is full, fails or is gone."""
import errno
import json
import os
import random
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.models.tablet_model import Model, check_rows, model_schema, random_operation, write_batch

from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.cli.main import root as command
from kudu_storage.errors import (
    DirectoryFailed,
    DirectoryLocked,
    DiskError,
    InvalidArgument,
    NotFound,
    TabletFailed,
    WrongType,
)
from kudu_storage.fs import named_blocks
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.extension import add_data_directories
from kudu_storage.fs.file_system import check_file_system
from kudu_storage.fs.files.layout import TABLET_META, superblocks_in
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock, write_superblock
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.tablet.maintenance.op_scores import MaintenancePolicy
from kudu_storage.tablet.maintenance.policies import Policy
from kudu_storage.tablet.scheduler import Scheduler, process_scheduler

OPTIONS: dict[str, Any] = {"durability": "os", "segment_size": "64KiB", "maintenance": "manual"}
WAIT_S = 60


class Place:
    """A WAL root and data directories beside it."""

    def __init__(self, directory: Path, count: int) -> None:
        self.root = directory / "wal"
        self.data_dirs = [directory / f"disk{number}" / "kudu" for number in range(count)]

    @property
    def roots(self) -> ServerRoots:
        return server_roots(self.root, self.data_dirs)

    def create(self, name: str, dirs: int = 0, **options: Any) -> Tablet:
        return Tablet.create(self.root, model_schema(), table_name=name, fs_data_dirs=self.data_dirs,
                             fs_target_data_dirs_per_tablet=dirs, **{**OPTIONS, **options})

    def open(self, name: str, **options: Any) -> Tablet:
        return Tablet.open(self.root, table_name=name, fs_data_dirs=self.data_dirs, **{**OPTIONS, **options})

    def used(self) -> list[bool]:
        """Whether blocks are in each."""
        return [any(path.stat().st_size for path in (directory / "data").glob("*.data"))
                for directory in self.data_dirs]

    def of(self, tablet: Tablet) -> list[int]:
        """The numbers of a tablet's directories."""
        return sorted(self.data_dirs.index(Path(entry["path"]).parent) for entry in tablet.stats()["data_dirs"])


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path, 3)


def fill(tablet: Tablet, model: Model, seed: int = 0, count: int = 40) -> None:
    rng = random.Random(seed)
    write_batch(tablet, model, [random_operation(rng) for _ in range(count)])


def fill_and_flush(tablet: Tablet, model: Model, seed: int, times: int = 1) -> None:
    for turn in range(times):
        fill(tablet, model, 100 * seed + turn)
        tablet.flush()


def break_directory(tablet: Tablet, place: Place, number: int) -> None:
    """As an I/O error there does it."""
    error = DiskError("broken", path=str(place.data_dirs[number]))
    error.errno = errno.EIO
    blocks = tablet.maintenance._blocks
    directory = next(d for d in blocks.directories.all if d.path.parent == place.data_dirs[number])
    assert isinstance(directory.classify(error), DirectoryFailed)


def tablet_in(place: Place, number: int, names: Iterator[str]) -> Tablet:
    """One whose only data directory is that one: which one it gets is drawn."""
    while True:
        tablet = place.create(next(names), 1)
        if place.of(tablet) == [number]:
            return tablet
        tablet.close()


# -- laying out and spreading ------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_blocks_spread_over_the_tablets_directories(place: Place) -> None:
    model = Model()
    with place.create("all") as tablet:
        assert place.of(tablet) == [0, 1, 2]
        fill_and_flush(tablet, model, 1, 12)
        assert place.used() == [True, True, True]
        tablet.compact()
        check_rows(tablet, model)
    report = check_file_system(place.roots)
    assert (report.missing, report.orphaned, len(report.data_dirs)) == ([], [], 3)
    with place.open("all") as tablet:
        check_rows(tablet, model)
        fill_and_flush(tablet, model, 2)
    with Tablet.open(place.root, fs_data_dirs=",".join(map(str, place.data_dirs)), **OPTIONS) as tablet:
        check_rows(tablet, model)


def test_a_tablet_uses_the_requested_number_of_data_directories(tmp_path: Path) -> None:
    place = Place(tmp_path, 5)
    for count, name in ((1, "one"), (2, "two"), (0, "all")):
        with place.create(name, count) as tablet:
            assert len(place.of(tablet)) == (count or 5)
    with Tablet.create(place.root, model_schema(), table_name="default", fs_data_dirs=place.data_dirs) as tablet:
        assert len(place.of(tablet)) == 3
    with pytest.raises(InvalidArgument, match="-1 data directories"):
        place.create("none", -1)


def test_a_tablet_without_a_directory_group_uses_all_directories(place: Place) -> None:
    with place.create("t", 1) as tablet:
        path = place.root / "tablet-meta" / tablet.tablet_id
    message = read_superblock(path).message
    message.ClearField("data_dir_group")        # as servers before 1.6 left it
    write_superblock(path, message)
    model = Model()
    with place.open("t") as tablet:
        fill(tablet, model)
        assert place.of(tablet) == []
        tablet.flush()
        assert place.of(tablet) == [0, 1, 2]
        check_rows(tablet, model)


def test_omitted_data_directories_are_requested_in_the_error(place: Place) -> None:
    with place.create("t") as tablet:
        fill_and_flush(tablet, Model(), 1)
    with pytest.raises(NotFound, match="--fs_data_dirs"):
        Tablet.open(place.root)
    with pytest.raises(InvalidArgument, match="list all data directories"):
        Tablet.open(place.root, fs_data_dirs=place.data_dirs[:2])
    with (Tablet.create(place.root, model_schema(), table_name="few", fs_data_dirs=place.data_dirs[:2], **OPTIONS),
          pytest.raises(InvalidArgument, match=r"disk0/kudu, .*disk1/kudu; try: .* for every tablet that you open")):
        place.open("t")


def test_block_ids_in_an_omitted_directory_are_not_reused(place: Place) -> None:
    """What a crash left there is no garbage that could be seen."""
    with place.create("both"):
        pass
    with open_block_manager(place.data_dirs) as blocks:
        elsewhere = blocks.directories.all[2].uuid
        for _ in range(20):
            left = blocks.create_block([elsewhere])
            left.append(b"of a flush that a crash cut short")
            blocks.commit([left])
    with Tablet.create(place.root, model_schema(), table_name="few", fs_data_dirs=place.data_dirs[:2],
                       **OPTIONS) as tablet:
        fill_and_flush(tablet, Model(), 1, times=3)
    open_block_manager(place.data_dirs).close()     # raises if two blocks have an id


@pytest.mark.parametrize("wrong", [{"maintenance": "x"}, {"block_cache_size": "x"}, {"durability": "x"},
                                   {"segment_size": 1}, {"queue_size": -1}, {"retention": 3}, {"speed": 9}], ids=str)
def test_options_are_refused_before_anything_is_made(wrong: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises((InvalidArgument, WrongType)):
        Tablet.create(tmp_path / "new", model_schema(), **wrong)
    assert not (tmp_path / "new").exists()


def test_a_log_without_metadata_is_not_overwritten(tmp_path: Path) -> None:
    tablet_id = "a" * 32
    with Tablet.create(tmp_path, model_schema(), tablet_id=tablet_id, **OPTIONS):
        pass
    (tmp_path / "tablet-meta" / tablet_id).unlink()
    metadata = (tmp_path / "consensus-meta" / tablet_id).read_bytes()
    with pytest.raises(InvalidArgument, match=r"a log of tablet a+ already exists, without tablet metadata"):
        Tablet.create(tmp_path, model_schema(), tablet_id=tablet_id, **OPTIONS)
    assert (tmp_path / "consensus-meta" / tablet_id).read_bytes() == metadata


# -- several tablets of one file system --------------------------------------------------------------------------------
def test_tablets_of_one_file_system_are_open_together(place: Place) -> None:
    models = {name: Model() for name in ("a", "b", "c")}
    tablets = {name: place.create(name) for name in models}
    for turn in range(3):
        for number, (name, tablet) in enumerate(tablets.items()):
            fill_and_flush(tablet, models[name], 10 * turn + number)
    tablets.pop("b").close()
    fill_and_flush(tablets["a"], models["a"], 50)       # the others' block store stays
    with pytest.raises(DirectoryLocked, match="open in this process"):
        place.open("a")
    with place.open("b") as again:                      # what the others write meanwhile is not taken for garbage
        check_rows(again, models["b"])
        fill_and_flush(again, models["b"], 60)
    for name, tablet in tablets.items():
        check_rows(tablet, models[name])
        tablet.close()
    report = check_file_system(place.roots, repair=True)        # nobody holds the directories any more
    assert (report.missing, report.orphaned) == ([], [])
    for name, model in models.items():
        with place.open(name) as tablet:
            check_rows(tablet, model)


@pytest.mark.parametrize("corruption", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["missing", "broken"])
def test_blocks_of_a_tablet_whose_superblock_is_lost_are_kept(corruption: Callable[[Path], object],
                                                              place: Place) -> None:
    """It may be found again, or the tablet made anew from what is left."""
    model = Model()
    with place.create("lost") as tablet, place.create("other"):
        fill_and_flush(tablet, model, 1, 3)
    path = place.root / "tablet-meta" / tablet.tablet_id
    superblock = path.read_bytes()
    other = next(found for found in path.parent.iterdir() if found != path)
    corruption(path)
    Tablet.open(place.root, other.name, fs_data_dirs=place.data_dirs, **OPTIONS).close()
    path.write_bytes(superblock)
    with place.open("lost") as again:
        check_rows(again, model)


@pytest.mark.real_kernel
@pytest.mark.parametrize("closes", [True, False])
def test_a_forked_child_neither_releases_nor_keeps_the_directories(closes: bool, place: Place) -> None:
    with place.create("t") as tablet:
        reader, writer = os.pipe()
        child = os.fork()
        if not child:
            try:
                if closes:
                    tablet.maintenance._blocks.close()
                os.write(writer, b"lives")
                signal.pause()                  # until it is killed
            finally:
                os._exit(1)
        os.close(writer)
        try:
            assert os.read(reader, 5) == b"lives"
            with pytest.raises(DirectoryLocked):
                open_block_manager(place.data_dirs)
            tablet.close()
            place.open("t").close()
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
            os.close(reader)


def test_one_table_is_chosen_by_its_name(place: Place) -> None:
    for name in ("a", "b"):
        place.create(name).close()
    with pytest.raises(InvalidArgument, match=r"'b' already exists"):
        place.create("b")
    with pytest.raises(InvalidArgument, match="holds 2 tablets"):
        Tablet.open(place.root, fs_data_dirs=place.data_dirs)
    with pytest.raises(NotFound, match="one of a, b"):
        place.open("c")
    with place.open("b") as tablet:
        assert tablet.table_name == "b"


@pytest.mark.slow
def test_threads_open_and_close_tablets_of_one_file_system(place: Place) -> None:
    names = [f"t{number}" for number in range(4)]
    models = {name: Model() for name in names}
    for name in names:
        place.create(name).close()
    errors: list[BaseException] = []

    def work(number: int) -> None:
        try:
            for turn in range(4):
                with place.open(names[number]) as tablet:
                    check_rows(tablet, models[names[number]])
                    fill_and_flush(tablet, models[names[number]], 10 * number + turn)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(len(names))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    report = check_file_system(place.roots)
    assert (report.missing, report.orphaned) == ([], [])


def test_threads_create_tables_concurrently_in_a_new_directory(tmp_path: Path) -> None:
    """One of them lays the file system out, the others wait for it."""
    for turn in range(5):
        root = tmp_path / str(turn)
        begin = threading.Barrier(3)

        def create(name: str, root: Path = root, begin: threading.Barrier = begin) -> Tablet:
            begin.wait(WAIT_S)
            return Tablet.create(root, model_schema(), table_name=name, **OPTIONS)

        with ThreadPoolExecutor(3) as threads:
            for tablet in list(threads.map(create, "abc")):
                tablet.close()
        for name in "abc":
            Tablet.open(root, table_name=name, **OPTIONS).close()


# -- failures ----------------------------------------------------------------------------------------------------------
def test_a_failed_directory_fails_the_tablets_with_blocks_there_and_no_other(place: Place) -> None:
    models = [Model() for _ in range(3)]
    names = (f"t{number}" for number in range(1000))
    there, elsewhere = tablet_in(place, 0, names), tablet_in(place, 1, names)
    both = place.create("both")
    for number, tablet in enumerate((there, elsewhere)):
        fill_and_flush(tablet, models[number], number)
    fill(both, models[2], 5)
    break_directory(there, place, 0)
    with pytest.raises(TabletFailed, match=r"disk0/kudu/data.*mount or repair the disk"):
        there.flush()
    with pytest.raises(TabletFailed, match="disk0"):
        there.scanner().open()
    (reported,) = there.stats()["data_dirs"]
    assert "failed" in reported["failure"]
    fill_and_flush(elsewhere, models[1], 7, 2)
    fill_and_flush(both, models[2], 8, 6)               # it had no blocks there yet
    assert [entry["failure"] is None for entry in both.stats()["data_dirs"]] == [False, True, True]
    assert place.used()[1:] == [True, True]
    for tablet, model in ((elsewhere, models[1]), (both, models[2])):
        tablet.compact()
        check_rows(tablet, model)
    for tablet in (there, elsewhere, both):
        tablet.close()
    with place.open(there.table_name) as again:         # the directory was not broken after all
        check_rows(again, models[0])


def test_a_flush_whose_directory_fails_retries_in_another_directory(place: Place) -> None:
    disk, model = RecordingDisk(), Model()
    with place.create("t", disk=disk) as tablet:
        fill(tablet, model)
        disk.fail("allocate", 1, errno.EIO)
        with pytest.raises(DirectoryFailed, match=r"disk\d/kudu/data") as failed:
            tablet.flush()
        disk.fail("allocate", 0, 0)
        tablet.flush()
        check_rows(tablet, model)
        assert tablet.stats()["rowsets"] == 1
        blocks = tablet.maintenance._blocks
        assert failed.value.path is not None
        assert not [block_id for block_id in blocks.live_blocks()
                    if (blocks.find_path(block_id) or "").startswith(failed.value.path)]


def test_a_read_error_marks_the_directory_as_failed(place: Place) -> None:
    names = (f"t{number}" for number in range(1000))
    model = Model()
    with tablet_in(place, 0, names) as tablet:
        fill_and_flush(tablet, model, 1)
    tablet = place.open(tablet.table_name)
    memory = os.open("/proc/self/mem", os.O_RDONLY)     # whose first pages cannot be read: EIO
    files = tablet.maintenance._blocks._files           # type: ignore[attr-defined]
    for file in (*files._used.values(), *files._idle.values()):
        os.dup2(memory, file.fd, inheritable=False)
    os.close(memory)
    with pytest.raises(DirectoryFailed, match=r"disk0.*Input/output error"):
        tablet.scanner().open().read_all_tuples()
    with pytest.raises(TabletFailed, match="disk0"):
        tablet.flush()
    tablet.close()


def test_maintenance_of_other_tablets_continues_after_one_fails(place: Place) -> None:
    scheduler: Scheduler = process_scheduler()
    before = scheduler.policy
    names = (f"t{number}" for number in range(1000))
    there, lost, model = tablet_in(place, 0, names), Model(), Model()
    fill_and_flush(there, lost, 1)
    there.close()
    broken = place.open(there.table_name, maintenance="background")
    with place.create("other", maintenance="background") as other:
        fill(broken, lost, 2)
        break_directory(broken, place, 0)
        turn = threading.Event()
        try:
            scheduler.policy = Policy(MaintenancePolicy(flush_bytes=1))
            for round_number in range(3):
                fill(other, model, round_number)
                for _ in range(WAIT_S * 50):
                    if not other.stats()["memrowset"]["keys"]:
                        break
                    scheduler.wake()
                    turn.wait(0.02)
                else:
                    raise AssertionError(scheduler.stats())
        finally:
            scheduler.policy = before
        check_rows(other, model)
        with pytest.raises(TabletFailed, match="disk0"):
            broken.new_session()
        broken.close()


@pytest.mark.slow
def test_a_directory_missing_at_open_is_treated_as_failed(place: Place) -> None:
    models = [Model(), Model()]
    names = (f"t{number}" for number in range(1000))
    there, elsewhere = tablet_in(place, 0, names), tablet_in(place, 1, names)
    for number, tablet in enumerate((there, elsewhere)):
        fill_and_flush(tablet, models[number], number, 3)
        tablet.close()
    gone = place.data_dirs[0].with_name("unmounted")
    place.data_dirs[0].rename(gone)
    with pytest.raises(DirectoryFailed, match=r"disk0/kudu/data.*mount or repair the disk"):
        place.open(there.table_name)
    with place.open(elsewhere.table_name) as tablet:
        check_rows(tablet, models[1])
        fill_and_flush(tablet, models[1], 9, 3)
        with pytest.raises(DirectoryFailed, match="disk0"):
            place.open(there.table_name)
    gone.rename(place.data_dirs[0])                 # it comes back, with ids that nobody knew: none is there twice
    for tablet, model in ((there, models[0]), (elsewhere, models[1])):
        with place.open(tablet.table_name) as again:
            check_rows(again, model)
    report = check_file_system(place.roots)
    assert (report.missing, report.orphaned, report.malformed) == ([], [], [])


def test_an_inaccessible_root_does_not_keep_the_others_from_opening(place: Place) -> None:
    model = Model()
    with tablet_in(place, 0, (f"t{number}" for number in range(1000))) as tablet:
        fill_and_flush(tablet, model, 0)
    place.data_dirs[1] = place.data_dirs[1].with_name("x" * 300)        # not missing: any call there is an error
    with place.open(tablet.table_name) as tablet:
        check_rows(tablet, model)


def test_ids_of_superblocks_are_known_where_another_root_cannot_be_listed(place: Place,
                                                                          monkeypatch: pytest.MonkeyPatch) -> None:
    with place.create("t", 1) as tablet:
        fill_and_flush(tablet, Model(), 0)
    (path,) = superblocks_in(place.roots.metadata_root)
    message: Any = read_superblock(path).message.__deepcopy__()
    message.orphaned_blocks.add(id=1 << 50)         # of a container that is gone
    write_superblock(path, message)
    (place.data_dirs[1] / TABLET_META).mkdir()

    def refuse(root: Path) -> list[Path]:
        if root == place.data_dirs[1]:
            raise DiskError("cannot list: Permission denied", path=str(root))
        return superblocks_in(root)

    monkeypatch.setattr(named_blocks, "superblocks_in", refuse)
    tenant = open_tenant(place.roots)
    try:
        block = tenant.blocks.create_block()
        block.abort()
        assert block.id > 1 << 50
    finally:
        tenant.close()


def test_blocks_avoid_full_directories(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    full = {0, 1}
    monkeypatch.setattr(DataDirectory, "is_full",
                        lambda self: place.data_dirs.index(self.path.parent) in full)
    model = Model()
    names = (f"t{number}" for number in range(1000))
    with place.create("spread") as tablet:
        fill_and_flush(tablet, model, 1, 5)
        assert (place.used(), place.of(tablet)) == ([False, False, True], [0, 1, 2])
    full -= {0}
    with tablet_in(place, 0, names) as small:
        model = Model()
        fill_and_flush(small, model, 1)
        assert place.of(small) == [0]
        full |= {0}
        fill_and_flush(small, model, 2)                 # one with room joins
        assert place.of(small) == [0, 2]
        path = place.root / "tablet-meta" / small.tablet_id
        assert len(read_superblock(path).message.data_dir_group.uuids) == 2


def test_a_full_file_system_gets_another_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place, model = Place(tmp_path, 2), Model()
    with place.create("t") as tablet:
        fill_and_flush(tablet, model, 1, 3)
        with pytest.raises(DirectoryLocked):
            add_data_directories(place.roots)
    place.data_dirs.append(tmp_path / "disk2" / "kudu")
    with pytest.raises(InvalidArgument, match="not mounted"):
        add_data_directories(server_roots(place.root, place.data_dirs[1:]))
    with pytest.raises(InvalidArgument, match=r"none of .* list all existing data directories"):
        add_data_directories(server_roots(place.root, place.data_dirs[2:]))
    assert add_data_directories(place.roots) == place.data_dirs[2:]
    assert add_data_directories(place.roots) == []
    monkeypatch.setattr(DataDirectory, "is_full", lambda self: self.path.parent != place.data_dirs[2])
    with place.open("t") as tablet:
        check_rows(tablet, model)
        assert place.of(tablet) == [0, 1]
        fill_and_flush(tablet, model, 2, 3)
        assert place.of(tablet) == [0, 1, 2]
    assert place.used()[2]
    with place.open("t") as tablet:
        check_rows(tablet, model)


@pytest.mark.slow
@pytest.mark.parametrize("call", ["make_dir", "rename", "sync_dir"])
def test_a_failed_addition_of_directories_is_retried(call: str, tmp_path: Path) -> None:
    for attempt in range(1, 8):
        place, model = Place(tmp_path / str(attempt), 2), Model()
        with place.create("t") as tablet:
            fill_and_flush(tablet, model, 1, 3)
        place.data_dirs += [tmp_path / str(attempt) / name for name in ("disk2", "disk3")]
        disk = RecordingDisk()
        disk.fail(call, attempt, errno.ENOSPC)
        try:
            add_data_directories(place.roots, disk=disk)
        except DiskError:
            with Place(tmp_path / str(attempt), 2).open("t") as tablet:
                check_rows(tablet, model)
            add_data_directories(place.roots)
        with place.open("t") as tablet:
            check_rows(tablet, model)
        assert len(check_file_system(place.roots).data_dirs) == 4
        assert all((added / "instance").is_file() for added in place.data_dirs[2:])


# -- commands ----------------------------------------------------------------------------------------------------------
def test_commands_find_all_data_directories(place: Place) -> None:
    model = Model()
    with place.create("t") as tablet:
        fill_and_flush(tablet, model, 1, 5)
        fill(tablet, model, 9)
        tablet_id, checksum = tablet.tablet_id, tablet.checksum()
    flags = [f"--fs_wal_dir={place.root}", "--fs_data_dirs=" + ",".join(map(str, place.data_dirs))]

    def run(*arguments: str) -> str:
        done = CliRunner().invoke(command, [*arguments, *flags], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.stdout

    assert "3 data directories" in run("fs", "check")
    assert tablet_id in run("fs", "list")
    assert run("fs", "dump", "tree").count("block_manager_instance") == 3
    reported = json.loads(run("local_replica", "info", tablet_id, "--format=json"))
    assert (len(reported["rowsets"]), len(reported["data_dirs"])) == (5, 3)
    assert f"Data directories: {place.data_dirs[0] / 'data'}, " in run("local_replica", "info", tablet_id)
    assert run("local_replica", "dump", "rowset", tablet_id).count("Dumping rowset") == 5
    assert len(run("local_replica", "dump", "block_ids", tablet_id).splitlines()) > 20
    assert run("local_replica", "data_size", tablet_id)
    assert len(run("local_replica", "export", tablet_id, "--format=csv").splitlines()) == len(model.rows) + 1
    replayed = CliRunner().invoke(command, ["replay", str(place.root), tablet_id, flags[1]], catch_exceptions=False)
    assert str(checksum) in replayed.output
