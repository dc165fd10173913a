"""`local_replica compare`: equal replicas, and each way in which they are not."""
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.files.stopped import golden_servers
from support.files.tablet_files import OPTIONS, simple_schema
from support.wal.crafted_log import CraftedLog, int64
from support.wal.stored_faults import drop_manifests

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.cli.local_replica.command import local_replica
from kudu_storage.errors import InvalidArgument, NotFound
from kudu_storage.replay.comparison import compare_replicas
from kudu_storage.schema.row_codec import RowOp

Row = tuple[Any, ...]


def row(key: int, word: str = "same") -> Row:
    return key, word, key, True, 0.5


def write(directory: Path, rows: Iterable[Row] = (), *, gone: Iterable[int] = (), flush: bool = False) -> int:
    """Returns a time at which all this is there."""
    with Tablet.open(directory, **OPTIONS) as tablet:
        session = tablet.new_session()
        for cells in rows:
            session.apply(session.new_upsert(cells))
        for key in gone:
            session.apply(session.new_delete([key]))
        session.flush()
        if flush:
            tablet.flush()
        return tablet.now()


@pytest.fixture
def replicas(tmp_path: Path) -> tuple[Path, Path, Path]:
    """Three copies of a tablet with rows on disk and in the log."""
    first, *others = (tmp_path / name for name in "abc")
    Tablet.create(first, simple_schema(), **OPTIONS).close()
    write(first, map(row, range(0, 100, 2)), flush=True)
    write(first, map(row, range(1, 20, 2)))
    for other in others:
        shutil.copytree(first, other)
    return first, others[0], others[1]


def run(*arguments: object) -> Result:
    return CliRunner().invoke(local_replica, ["compare", *map(str, arguments)])


# -- equal -------------------------------------------------------------------------------------------------------------
def test_equal_replicas_exit_0_whatever_store_their_rows_are_in(replicas: tuple[Path, Path, Path]) -> None:
    write(replicas[1], flush=True)
    result = run(*replicas)
    assert result.exit_code == 0, result.output
    assert result.stdout.splitlines()[-1] == "equal: all have the same 60 rows"
    sums = {line.partition(": ")[2].partition(";")[0] for line in result.stdout.splitlines()[1:4]}
    assert len(sums) == 1 and sums.pop().startswith("60 rows, checksum ")


def test_a_replica_that_lags_is_equal_as_of_its_last_operation(replicas: tuple[Path, Path, Path]) -> None:
    write(replicas[0], [row(0, "newer"), row(500)], gone=[2])
    result = run(*replicas)
    assert result.exit_code == 0, result.output
    assert result.stdout.count(" behind\n") == 2
    last = result.stdout.splitlines()[-1]
    assert last.startswith("equal as of operation ") and last.endswith(": all have the same 60 rows")


def test_a_replica_that_lags_behind_the_others_history_is_left_out(tmp_path: Path) -> None:
    places = [tmp_path / name for name in "abc"]
    Tablet.create(places[0], simple_schema(), history_seconds=0, **OPTIONS).close()
    write(places[0], [row(1)])
    shutil.copytree(places[0], places[2])
    write(places[0], [row(1, "newer")], flush=True)
    shutil.copytree(places[0], places[1])
    found = compare_replicas(places)
    assert [replica.trouble is None for replica in found.replicas] == [True, True, False]
    assert "history mark" in str(found.replicas[2].trouble) and not found.is_equal and found.difference is None


def test_operations_that_a_follower_did_not_know_as_committed_are_included(tmp_path: Path) -> None:
    def log(name: str, applied: int, pending: int, *, word: bytes = b"x") -> Path:
        crafted = CraftedLog()
        writes = [crafted.write([(RowOp.INSERT, {0: int64(i), 1: word if i == 3 else b"x"})])
                  for i in range(applied + pending)]
        for operation in writes[:applied]:
            crafted.commit(operation, 1)
        return crafted.save(tmp_path / name)

    leader = log("leader", 4, 0)
    found = compare_replicas([leader, log("follower", 2, 2), log("ahead", 3, 5)])
    assert found.is_equal and [(r.rows, r.awaiting) for r in found.replicas] == [(4, 0), (4, 2), (4, 1)]
    assert [r.rows for r in compare_replicas([leader, log("without", 2, 1)]).replicas] == [2, 2]
    assert not compare_replicas([leader, log("other", 3, 1, word=b"y")]).is_equal


def test_a_snapshot_can_be_named_if_all_have_reached_it(replicas: tuple[Path, Path, Path]) -> None:
    before = compare_replicas(replicas).replicas[0].timestamp + 1
    later = write(replicas[0], [row(3, "newer")])
    assert compare_replicas(replicas, at=before).is_equal
    with pytest.raises(InvalidArgument, match=f"has not reached {later}.*--at {before}"):
        compare_replicas(replicas, at=later)


# -- different ---------------------------------------------------------------------------------------------------------
def test_the_first_differing_row_is_named_with_what_each_has(replicas: tuple[Path, Path, Path]) -> None:
    write(replicas[0], [row(40), row(77, "one")])
    write(replicas[1], [row(40), row(77, "two")])
    write(replicas[2], [row(40), row(90, "three")])
    result = run(*replicas)
    assert result.exit_code == 1
    assert result.stdout.splitlines()[-5:] == [
        "the first row that differs: id=77", f'  {replicas[0]}: word="one"', f'  {replicas[1]}: word="two"',
        f"  {replicas[2]}: no such row", "different: the row id=77, and equal up to there"]


def test_a_range_ends_before_the_next_row_that_all_have_alike(replicas: tuple[Path, Path, Path]) -> None:
    write(replicas[0], gone=[4, 5, 6, 98])
    write(replicas[1], [row(7, "other")])
    found = compare_replicas(replicas[:2])
    assert f"{replicas[0]} has operation {found.replicas[0].applied} of hybrid time " in found.logs_differ
    difference = found.difference
    assert difference is not None and (difference.rows, difference.is_cut) == (4, False)
    assert [int.from_bytes(cells[0] or b"", "little") for cells in (difference.key_row, difference.last)] == [4, 7]


def test_comparison_of_entirely_different_tables_stops_at_a_limit(replicas: tuple[Path, Path, Path]) -> None:
    write(replicas[0], [row(key, "x") for key in range(3000)])
    write(replicas[1], [row(key, "y") for key in range(3000)])
    result = run(*replicas[:2])
    assert result.exit_code == 1 and "1000 or more consecutive rows, from id=0 to id=999" in result.stdout
    assert result.stdout.count(": 3000 rows, checksum ") == 2


# -- not to be compared ------------------------------------------------------------------------------------------------
def test_differing_columns_are_reported_and_the_others_compared(replicas: tuple[Path, Path, Path]) -> None:
    with Tablet.open(replicas[1], **OPTIONS) as tablet:
        alterer = tablet.new_table_alterer().drop_column("word")
        alterer.add_column("more", kudu.int8)
        tablet.alter(alterer)
    result = run(*replicas[:2])
    assert result.exit_code == 1
    assert f"schemas differ: column 'word' is STRING NULLABLE in {replicas[0]}, not there in" in result.stdout
    assert "schemas differ: column 'more' is " in result.stdout
    assert result.stdout.endswith(": all have the same 60 rows in the columns that all have\n")


def test_a_corrupt_replica_is_reported_and_the_others_compared(replicas: tuple[Path, Path, Path]) -> None:
    container = max((replicas[1] / "data").glob("*.data"), key=lambda path: path.stat().st_size)
    data = bytearray(container.read_bytes())
    for place in range(0, len(data), 16):
        data[place] ^= 1
    container.write_bytes(data)
    result = run(*replicas)
    assert result.exit_code == 1 and f"{replicas[1]}: not compared: " in result.stdout
    assert result.stdout.splitlines()[-1] == "equal: the 2 that were compared have the same 60 rows"


def test_a_replica_without_its_data_directories_gets_advice_on_naming_them(replicas: tuple[Path, Path, Path]) -> None:
    moved = replicas[1].parent / "elsewhere" / "data"
    moved.parent.mkdir()
    write(replicas[1], flush=True)
    min(replicas[1].glob("wals/*/wal-*")).unlink()      # as a Kudu server collects it
    drop_manifests(replicas[1])
    shutil.move(replicas[1] / "data", moved)
    trouble = compare_replicas(replicas).replicas[1].trouble
    assert trouble is not None and trouble.startswith("flushed_rowsets: ") and "WAL_DIR,DATA_DIR" in trouble
    assert compare_replicas([replicas[0], f"{replicas[1]},{moved.parent}"]).is_equal


def test_usage_errors_say_what_is_wrong(replicas: tuple[Path, Path, Path], tmp_path: Path) -> None:
    assert run().exit_code == run(replicas[0]).exit_code == 2
    with pytest.raises(InvalidArgument, match="specified twice"):
        compare_replicas([replicas[0], f"{replicas[0]}/"])
    with pytest.raises(NotFound):
        compare_replicas([replicas[0], tmp_path / "nowhere"])
    with pytest.raises(NotFound, match="no replica of tablet"):
        compare_replicas(replicas, "f" * 32)


# -- real servers ------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_replicas_of_real_servers_are_found_by_tablet_and_data_directories(tmp_path: Path) -> None:
    server = next(s for s in golden_servers() if s.name == "many-rowsets-part")
    one, other = (server.unpack(tmp_path / name) for name in ("one", "other"))
    places = [f"{directory / 'wal'},{directory / 'data'}" for directory in (one, other)]
    with pytest.raises(InvalidArgument, match="3 tablets in common"):
        compare_replicas(places)
    for tablet, checksum in server.checksums.items():
        found = compare_replicas(places, tablet)
        assert found.is_equal and [replica.checksum for replica in found.replicas] == [checksum] * 2
    missing = next(iter(server.checksums))
    shutil.rmtree(other / "wal" / "wals" / missing)
    for kind in ("tablet-meta", "consensus-meta"):
        (other / "wal" / kind / missing).unlink()
    found = compare_replicas(places, missing)
    assert found.replicas[1].trouble == f"no replica of tablet {missing} was found" and not found.is_equal
