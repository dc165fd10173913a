"""Scans that go on where another one stopped: each row once, at its snapshot, here, after opening again, elsewhere."""
import asyncio
import copy
import json
import pickle
import shutil
import time
import zlib
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from support.files.copies import filled, new_target, serving

import kudu_storage.client as kudu
from kudu_servers.tablet_copy import copy_tablet
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.consensus_metadata import Peer, rewrite_config
from kudu_storage.fs.file_system import server_instance
from kudu_storage.table.scan_position import ScanPosition
from kudu_storage.tablet.scans.scanner import Scanner

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}
KEYS = [(text, number) for text in ("", "a", "a\0", "b") for number in range(-5, 5)]


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("text", kudu.string, nullable=False)
    builder.add_column("number", kudu.int32, nullable=False)
    builder.add_column("value", kudu.int64)
    return builder.set_primary_keys(["text", "number"]).build()


def write(tablet: Tablet, operation: str, rows: Any) -> None:
    session = tablet.new_session()
    for row in rows:
        session.apply(getattr(tablet, f"new_{operation}")(row))
    session.flush()


def fill(tablet: Tablet) -> None:
    """Rows in two rowsets and in memory, changes and deletes of each."""
    write(tablet, "insert", [(*key, 0) for key in KEYS[::3]])
    tablet.flush()
    write(tablet, "insert", [(*key, 1) for key in KEYS[1::3]])
    tablet.flush()
    write(tablet, "insert", [(*key, 2) for key in KEYS[2::3]])
    write(tablet, "update", [(*key, 10) for key in KEYS[::5]])
    write(tablet, "delete", [key for key in KEYS[::7]])


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    with Tablet.create(tmp_path / "t", schema(), **OPTIONS) as opened:
        fill(opened)
        yield opened


def disturb(tablet: Tablet) -> None:
    """What a scan that goes on must not see."""
    write(tablet, "upsert", [("a", number, 99) for number in range(-50, 50)])
    write(tablet, "delete_ignore", [("b", number) for number in range(5)])
    tablet.flush()


def go_on(tablet: Tablet, scan: Scanner) -> list[Any]:
    return list(tablet.scanner().resume(scan.position))


def test_each_row_comes_once_wherever_the_scan_stopped(tablet: Tablet) -> None:
    whole = list(tablet.scanner().ordered())
    for stop in range(len(whole) + 1):
        scan = tablet.scanner().ordered().set_batch_rows(7)
        assert list(islice(scan, stop)) + go_on(tablet, scan) == whole
    disturb(tablet)
    assert go_on(tablet, scan) == []
    assert list(islice(scan, 10)) + go_on(tablet, scan) == whole


def test_every_call_that_hands_out_rows_moves_the_position(tablet: Tablet) -> None:
    whole = list(tablet.scanner().ordered())
    scan = tablet.scanner().ordered().set_batch_rows(7)
    assert go_on(tablet, scan) == whole
    disturb(tablet)
    assert scan.read_next_batch_tuples() + go_on(tablet, scan) == whole
    assert scan.has_more_rows() and scan.count() == len(whole) - 7
    assert go_on(tablet, scan) == whole[7:], "looking ahead hands out nothing"
    assert next(scan.xbatches()) + go_on(tablet, scan) == whole[7:]
    scan.to_arrow()
    assert go_on(tablet, scan) == []
    with tablet.scanner().set_snapshot(scan.position.snapshot).ordered() as other:
        rows = list(islice(other, 5))
    assert rows + go_on(tablet, other) == whole, "closed"


def test_a_resumed_scan_takes_its_predicates_columns_and_limit_again(tablet: Tablet) -> None:
    def wanted() -> Scanner:
        found = tablet.scanner().add_predicate((tablet["value"] >= 1) & tablet["number"].between(-3, 3))
        return found.ordered().set_projected_column_names(["value"]).set_batch_rows(2)

    whole = list(wanted())
    assert len(whole) > 10
    pages: list[Any] = []
    position = wanted().position
    while page := list(scan := wanted().set_limit(3).resume(position)):
        pages.append(page)
        position = scan.position
        disturb(tablet)
    assert [row for page in pages for row in page] == whole and {len(page) for page in pages[:-1]} == {3}
    scan = wanted().set_snapshot(position.snapshot)
    for _ in range(3):          # without the key among the columns it is found by reading keys
        scan.next_batch()
        assert list(wanted().resume(scan.position)) == whole[len(whole) - scan.count():]


def test_a_diff_scan_can_be_resumed(tablet: Tablet) -> None:
    since = tablet.now()
    disturb(tablet)
    until = tablet.now()
    whole = list(tablet.scanner().set_diff(since, until))
    scan = tablet.scanner().set_diff(since, until)
    begun = list(islice(scan, 20))
    disturb(tablet)
    assert begun + go_on(tablet, scan) == whole
    assert begun + list(tablet.scanner().set_diff(since, until).resume(scan.position)) == whole
    for other in (tablet.scanner().set_diff(since + 1), tablet.scanner().set_snapshot(until - 1)):
        with pytest.raises(InvalidArgument, match="snapshot"):
            other.resume(scan.position).open()


def test_a_scan_resumes_after_reopening_and_in_a_copy(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema(), **OPTIONS) as tablet:
        fill(tablet)
        whole = list(tablet.scanner().ordered())
        scan = tablet.scanner().ordered()
        begun, position = list(islice(scan, 11)), str(scan.position)
        at_a_time = tablet.scanner().set_snapshot(tablet.now()).ordered().position
        disturb(tablet)
        tablet.compact()
        tablet.log.gc()
    shutil.copytree(tmp_path / "t", tmp_path / "copy")
    for place in ("t", "copy"):
        for _ in range(2):
            with Tablet.open(tmp_path / place, **OPTIONS) as tablet:
                assert begun + list(tablet.scanner().resume(position)) == whole
                assert list(tablet.scanner().resume(at_a_time)) == whole
                write(tablet, "upsert", [("a", 1, 5)])
                tablet.flush()
                tablet.log.gc()


def test_a_scan_resumes_in_a_copy_made_over_the_network(tmp_path: Path) -> None:
    roots = new_target(tmp_path / "b")
    with filled(tmp_path / "a") as tablet:
        scan = tablet.scanner().ordered()
        begun = list(islice(scan, 50))

        async def run() -> None:
            async with serving(tablet) as source:
                await copy_tablet(tablet.tablet_id, source.address, roots)
        asyncio.run(run())
        position = scan.position
        rewrite_config(roots.metadata_root / "consensus-meta" / tablet.tablet_id,
                       [Peer(server_instance(roots).uuid, "VOTER", "127.0.0.1", 7050)])
        with Tablet.open(roots.wal_root, **OPTIONS) as copied:
            assert begun + list(copied.scanner().resume(position)) == list(scan)


def test_a_replica_that_lacks_operations_of_the_snapshot_refuses(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema(), **OPTIONS) as tablet:
        fill(tablet)
    shutil.copytree(tmp_path / "t", tmp_path / "older")
    with Tablet.open(tmp_path / "t", **OPTIONS) as tablet:
        before = tablet.now()
        write(tablet, "insert", [("z", 1, 1)])
        position = tablet.scanner().ordered().position
        earlier = tablet.scanner().set_snapshot(before).ordered().position
    with Tablet.open(tmp_path / "older", **OPTIONS) as tablet:
        with pytest.raises(InvalidArgument, match="operations up to"):
            tablet.scanner().resume(position).open()
        assert list(tablet.scanner().resume(earlier)) == list(tablet.scanner().ordered())


def test_a_snapshot_without_its_history_is_refused(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema(), history_seconds=0, **OPTIONS) as tablet:
        fill(tablet)
        position = tablet.scanner().ordered().position
        write(tablet, "delete", KEYS[1:3])
        tablet.flush()
        tablet._backend.rows.move_history_mark()
        with pytest.raises(InvalidArgument, match="history mark"):
            tablet.scanner().resume(position).open()


def test_a_position_lasts_as_long_as_history_does_also_after_weeks_without_a_write(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Tablet.create(tmp_path / "t", schema(), history_seconds=3600, **OPTIONS) as tablet:
        fill(tablet)
        whole = list(tablet.scanner().ordered())
        weeks_later = time.time_ns() + 10**15
        monkeypatch.setattr(time, "time_ns", lambda: weeks_later)
        position = tablet.scanner().ordered().position
        write(tablet, "upsert", [(*key, 99) for key in KEYS])
        tablet.flush()
        assert tablet._backend.rows.move_history_mark() > 0
        assert list(tablet.scanner().resume(position)) == whole


def test_an_unordered_scan_cannot_be_resumed(tablet: Tablet) -> None:
    with pytest.raises(InvalidArgument, match=r"not ordered.*ordered"):
        _ = tablet.scanner().open().position


def test_a_position_is_plain_text(tablet: Tablet) -> None:
    scan = tablet.scanner().ordered()
    next(iter(scan))
    position = scan.position
    assert json.loads(json.dumps({"at": position}))["at"] == position == str(position)
    for same in (pickle.loads(pickle.dumps(position)), copy.deepcopy(position), ScanPosition(str(position))):
        assert type(same) is ScanPosition and vars_of(same) == vars_of(position)
    assert position.last_key is not None and position.snapshot <= tablet.now()


def vars_of(position: ScanPosition) -> list[object]:
    return [getattr(position, name) for name in ("op_index", "snapshot", "since", "last_key")]


def test_a_position_cannot_be_forged_from_what_its_holder_knows(tablet: Tablet) -> None:
    position = tablet.scanner().ordered().position
    fields = position.split(".")[:-1]
    assert tablet.tablet_id not in position
    edits = [(0, "d1"), (1, tablet.tablet_id), (2, "123456"), (3, str(position.snapshot - 1)), (4, "1"), (5, "00")]
    texts = [".".join([*fields[:place], value, *fields[place + 1:]]) for place, value in edits]
    for forged in [*(f"{text}.{zlib.crc32(text.encode()):08x}" for text in texts),
                   *(ScanPosition.of(guess, 0, 1, None, None) for guess in (tablet.tablet_id, fields[1], ""))]:
        with pytest.raises(InvalidArgument, match=r"was edited.*before 0\.8\.0.*from the first row"):
            tablet.scanner().resume(forged)


def test_a_position_that_is_not_of_this_tablet_is_refused(tablet: Tablet, tmp_path: Path) -> None:
    position = tablet.scanner().ordered().position
    for wrong in (None, 5, "", "x", b"s1", position[:-1], position + "0", position[:-11] + position[-9:],
                  position.replace("s1", "s2")):
        with pytest.raises(InvalidArgument, match="not a valid scan position"):
            tablet.scanner().resume(wrong)      # type: ignore[arg-type]
    elsewhere = ScanPosition.of(tablet._backend.scan_opener().position_secret(), 0, position.snapshot, None, b"\0")
    with pytest.raises(InvalidArgument, match="different primary key"):
        tablet.scanner().resume(elsewhere)
    with Tablet.create(tmp_path / "other", schema(), **OPTIONS) as other, \
            pytest.raises(InvalidArgument, match="belongs to another table"):
        other.scanner().resume(position)
