"""Rebuilds from a backup and an archive, compared with a model: the rows of that time, or a refusal, never others."""
import os
import pickle
import shutil
import signal
from pathlib import Path

import pytest
from support.effort import tries
from support.files.encryption import forget_keys
from support.models.recovery_model import Life, Moment, rows_in

from kudu_storage import Tablet, rebuild, schema_of
from kudu_storage.errors import CorruptionError


def rebuilt_rows(life: Life, source: Path, moment: Moment, archive: Path | None, **options):
    out = life.root / "rebuilt"
    shutil.rmtree(out, ignore_errors=True)
    forget_keys()
    try:
        rebuild(source, out, archive=archive, at=moment.at, key=life.key, old_keys=life.keys[:-1], **options)
    except CorruptionError:
        assert not list(out.glob("tablet-meta/*"))
        raise
    forget_keys()
    return rows_in(out, life.key)


def in_a_killed_child(life: Life, steps: int) -> Life:
    state = life.root / "state"
    if (pid := os.fork()) == 0:
        try:
            life.run(life.open(), steps)
            state.write_bytes(pickle.dumps(life))
            os.kill(os.getpid(), signal.SIGKILL)
        finally:
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == signal.SIGKILL
    return pickle.loads(state.read_bytes())


def lived(root: Path, seed: int, *, with_kills: bool = False) -> Life:
    """Also leaves the archive of a copy that went its own way in `root/other-archive`."""
    life = Life.begin(root, seed)
    for run in range(4):
        if with_kills and life.random.random() < 0.7:
            life = in_a_killed_child(life, 20)
        else:
            with life.open() as tablet:
                life.run(tablet, 20)
        if run == 0:
            with life.open() as tablet:
                life.back_up(tablet)
        if run == 1:
            other = pickle.loads(pickle.dumps(life))
            other.random.seed(-seed - 1)
            with other.open(shutil.copytree(life.live, root / "other"), archive=root / "other-archive") as tablet:
                tablet.log.reset_archive()
                for _ in range(40):
                    other.write(tablet)
        if life.random.random() < 0.5:
            life.rotate_key()
    with life.open() as tablet:
        life.write(tablet)      # so that the log goes on beyond each moment
    return life


def moments_of(life: Life, count: int) -> list[Moment]:
    return life.random.sample([moment for moment in life.moments if moment.backups], count)


def check_rebuilds(life: Life, count: int) -> None:
    for moment in moments_of(life, count):
        assert rebuilt_rows(life, life.random.choice(moment.backups), moment, life.archive) == moment.rows
    assert rebuilt_rows(life, life.backups[0], Moment(None, {}, []), life.archive) == life.rows


def spoil(life: Life, archive: Path) -> Path:
    """Remove, cut or replace one archived segment, and return its path."""
    [timeline] = archive.glob("[0-9a-f]*")
    foreign = {path.name: path for path in (life.root / "other-archive").glob("*/wal-*")
               if (own := timeline / path.name).exists() and path.read_bytes()[64:] != own.read_bytes()[64:]}
    fault = life.random.choice(["remove", "cut", "replace"])
    path = timeline / life.random.choice(sorted(foreign) if fault == "replace"
                                         else sorted(path.name for path in timeline.glob("wal-*")))
    if fault == "remove":
        path.unlink()
    elif fault == "cut":
        os.truncate(path, life.random.choice([0, life.random.randrange(size := path.stat().st_size), size - 1]))
    else:
        shutil.copy(foreign[path.name], path)
    return path


def check_spoilt_archives(life: Life, count: int) -> None:
    refused = 0
    for moment in [*moments_of(life, count), *[Moment(None, life.rows, life.backups[:1])] * count]:
        archive = life.root / "spoilt"
        shutil.rmtree(archive, ignore_errors=True)
        path = spoil(life, shutil.copytree(life.archive, archive))
        try:
            assert rebuilt_rows(life, life.random.choice(moment.backups), moment, archive) == moment.rows, path.name
        except CorruptionError as error:
            assert "wal-0" in str(error)
            refused += 1
    assert refused


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(12)))
def test_a_rebuild_has_the_rows_of_its_time_or_is_refused_for_a_spoilt_archive(tmp_path: Path, seed: int) -> None:
    life = lived(tmp_path, seed)
    check_rebuilds(life, 4)
    check_spoilt_archives(life, 4)


@pytest.mark.real_time
@pytest.mark.parametrize("seed", range(100, 100 + tries(8)))
def test_the_same_holds_when_the_writer_is_killed(tmp_path: Path, seed: int) -> None:
    life = lived(tmp_path, seed, with_kills=True)
    check_rebuilds(life, 12)
    check_spoilt_archives(life, 8)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(8)))
def test_an_intact_tablet_is_rebuilt_as_far_back_as_its_history_goes(tmp_path: Path, seed: int) -> None:
    life = Life.begin(tmp_path, seed)
    with life.open(archive=None) as tablet:
        life.run(tablet, 60)
        life.write(tablet)
        tablet.flush()
        assert tablet.log.gc().segments or tablet.log.first_index > 1
    for moment in life.random.sample(life.moments[1:], 5):
        try:
            found = rebuilt_rows(life, life.live, moment, None)
        except CorruptionError as error:
            assert life.history_seconds == 0 and "ancient history mark" in str(error)
            continue
        # As in a snapshot scan, the rows have today's columns.
        assert found == {key: {name: row.get(name, life.added.get(name)) for name in ("id", "text", *life.added)}
                         for key, row in moment.rows.items()}


def test_a_new_column_does_not_get_the_values_of_a_dropped_one_from_a_backup(tmp_path: Path) -> None:
    live, options = tmp_path / "live", {"archive": tmp_path / "archive", "maintenance": "manual"}
    with Tablet.create(live, schema_of({"id": "int64 key", "old": "int64"}), history_seconds=0, **options) as tablet:
        tablet.insert((1, 7))
        tablet.flush()
        tablet.backup(tmp_path / "backup")
        tablet.new_table_alterer().drop_column("old").alter()
    with Tablet.open(live, **options) as tablet:        # Afterwards, none of its files has that column.
        tablet.insert((0,))
        tablet.insert((2,))
        tablet.flush()
        tablet.compact()
        tablet.log.flush_archive()
        tablet.log.gc()
    with Tablet.open(live, **options) as tablet:
        alterer = tablet.new_table_alterer()
        alterer.add_column("new", "int64")
        alterer.alter()
    rebuild(tmp_path / "backup", tmp_path / "rebuilt", archive=options["archive"])
    assert rows_in(tmp_path / "rebuilt", None)[1] == {"id": 1, "new": None}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
def test_a_tablet_is_rebuilt_that_was_emptied_after_its_backup(tmp_path: Path, seed: int) -> None:
    life = Life.begin(tmp_path, seed)
    with life.open() as tablet:
        tablet.set_history_seconds(0)
        life.run(tablet, 30)
        tablet.flush()
        life.collect(tablet)
        life.back_up(tablet)
        tablet.delete_where(tablet["id"] >= 0)
        life.rows.clear()
        tablet.flush()
        tablet.compact()
        assert not tablet.stats()["layout"]
    with life.open() as tablet:         # Afterwards, none of its files names the rowsets of the backup.
        life.write(tablet)
        tablet.log.flush_archive()
        tablet.log.gc()
    with life.open() as tablet:
        life.run(tablet, 40)
    for backup in life.backups:
        assert rebuilt_rows(life, backup, Moment(None, {}, []), life.archive) == life.rows
