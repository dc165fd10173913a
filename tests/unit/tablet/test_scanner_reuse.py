"""A scanner that is read more than once: all rows each time, from the same snapshot, or an error; never "no rows"."""
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import BadChecksum, InvalidArgument, WrongType
from kudu_storage.tablet.scans.scan_cursor import ScanReading
from kudu_storage.tablet.scans.scanner import Scanner

ROWS = 100


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    with Tablet.create(tmp_path_factory.mktemp("t") / "t", builder.build(), durability="os",
                       maintenance="manual") as opened:
        insert(opened, range(0, ROWS, 2))
        opened.flush()
        insert(opened, range(1, ROWS, 2))
        yield opened


def insert(tablet: Tablet, keys: Any) -> None:
    session = tablet.new_session()
    for key in keys:
        session.apply(tablet.new_upsert((key, str(key))))
    session.flush()


def scanner(tablet: Tablet) -> Scanner:
    return tablet.scanner().ordered().set_batch_rows(30)


def batches(scan: Scanner) -> int:
    count = 0
    while scan.has_more_rows():
        count += len(scan.next_batch())
    return count


WHOLE: dict[str, Callable[[Scanner], int]] = {
    "count": lambda scan: scan.count(),
    "rows": lambda scan: len(list(scan)),
    "tuples": lambda scan: len(scan.read_all_tuples()),
    "opened": lambda scan: len(scan.open().read_all_tuples()),
    "xbatches": lambda scan: sum(map(len, scan.xbatches())),
    "columns": lambda scan: len(scan.to_arrow()),
    "answers": lambda scan: sum(response.row_count for response in scan.rowwise_answers().all()),
}


@pytest.mark.parametrize("first", WHOLE)
@pytest.mark.parametrize("second", [*WHOLE, "batches"])
def test_methods_that_read_all_rows_can_be_called_again(tablet: Tablet, first: str, second: str) -> None:
    scan = scanner(tablet)
    assert WHOLE[first](scan) == ROWS
    assert {**WHOLE, "batches": batches}[second](scan) == ROWS


def test_a_second_read_uses_the_same_snapshot(tablet: Tablet) -> None:
    scan = scanner(tablet)
    before = list(scan)
    insert(tablet, [1000])
    tablet.flush()
    assert list(scan) == before and scan.count() == ROWS
    session = tablet.new_session()
    session.apply(tablet.new_delete({"id": 1000}))
    session.flush()


@pytest.mark.parametrize("read", WHOLE)
def test_after_some_batches_the_rest_is_read_and_a_further_read_raises(tablet: Tablet, read: str) -> None:
    scan = scanner(tablet)
    assert len(scan.next_batch()) == 30
    assert WHOLE[read](scan) == ROWS - 30
    if read != "count":         # it takes nothing
        assert not scan.has_more_rows()
        with pytest.raises(InvalidArgument, match=r"were already read.*open"):
            scan.to_arrow()
    assert WHOLE[read](scan.open()) == (ROWS - 30 if read == "count" else ROWS)


@pytest.mark.parametrize("read", WHOLE)
def test_after_all_batches_the_next_reading_is_refused_until_open(tablet: Tablet, read: str) -> None:
    scan = scanner(tablet)
    assert batches(scan) == ROWS and not scan.has_more_rows() and len(scan.next_batch()) == 0
    if read != "opened":
        with pytest.raises(InvalidArgument, match="open"):
            WHOLE[read](scan)
    assert batches(scan.open()) == ROWS
    assert WHOLE[read](scan.open()) == ROWS


def test_no_rows_remain_after_a_first_batch_that_had_them_all(tablet: Tablet) -> None:
    scan = tablet.scanner().ordered()
    assert len(scan.read_next_batch_tuples() + scan.read_all_tuples()) == ROWS


def test_iterators_of_one_scanner_do_not_disturb_each_other(tablet: Tablet) -> None:
    scan = scanner(tablet)
    pairs = [(a, b) for a in scan if a[0] % 40 == 0 for b in scan if b[0] % 50 == 0]
    assert [(a[0], b[0]) for a, b in pairs] == [(a, b) for a in (0, 40, 80) for b in (0, 50)]
    assert next(iter(scan)) == next(iter(scan)) == (0, "0")


@pytest.mark.parametrize("taken", [5, ROWS - 5])
def test_batches_continue_at_the_row_where_a_loop_stopped(tablet: Tablet, taken: int) -> None:
    scan = scanner(tablet)
    assert scan.has_more_rows()
    rows = list(islice(scan, taken))
    while scan.has_more_rows():
        rows += scan.read_next_batch_tuples()
        assert list(tablet.scanner().resume(scan.position)) == list(scanner(tablet))[len(rows):]
    assert rows == list(scanner(tablet))


def test_a_loop_over_batches_knows_its_last_one(tablet: Tablet) -> None:
    scan = scanner(tablet)
    assert [scan.has_more_rows() for _ in scan.xbatches()] == [True, True, True, False]
    assert [scan.has_more_rows() for _ in scan.xbatches()] == [True, True, True, False]


def test_a_has_more_rows_loop_ends_with_any_read_method(tablet: Tablet) -> None:
    for read in ("rows", "tuples", "columns", "xbatches"):
        scan, found = scanner(tablet), 0
        while scan.has_more_rows():
            found += WHOLE[read](scan)
        assert found == ROWS


def test_two_queries_see_the_same_arrow_stream(tablet: Tablet) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    scan = scanner(tablet)
    streams = [pyarrow.RecordBatchReader.from_stream(scan) for _ in range(2)]
    assert streams[0].read_next_batch().num_rows == 30
    assert streams[1].read_all().num_rows == pyarrow.table(scan).num_rows == ROWS
    assert streams[0].read_all().num_rows == ROWS - 30


def test_an_arrow_stream_continues_after_the_scanner_is_closed(tablet: Tablet) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    with scanner(tablet) as scan:
        stream = pyarrow.RecordBatchReader.from_stream(scan)
    assert stream.read_all().num_rows == ROWS


def test_a_closed_scanner_raises(tablet: Tablet) -> None:
    with scanner(tablet) as scan:
        begun, rows = iter(scan), iter(scan)
        next(begun)
    scan.close()
    for read in (scan.has_more_rows, scan.next_batch, scan.open, lambda: list(rows), lambda: list(begun), *(
            lambda read=read: read(scan) for read in WHOLE.values())):
        with pytest.raises(InvalidArgument, match="closed"):
            read()


def batch_loop(scan: Scanner) -> Iterator[Any]:
    while scan.has_more_rows():
        yield scan.next_batch()


@pytest.mark.parametrize("loop", [batch_loop, iter, Scanner.xbatches, Scanner.blocks])
def test_only_the_loop_that_closes_a_scanner_ends_quietly(tablet: Tablet, loop: Callable[[Scanner], Any]) -> None:
    scan, count = scanner(tablet), 0
    not_begun = iter(scan)
    for _ in loop(scan):
        count += 1
        scan.close()
    assert count == (30 if loop is iter else 1)
    assert not scan.has_more_rows() and len(scan.next_batch()) == 0
    for read in (scan.open, lambda: list(not_begun), *(lambda read=read: read(scan) for read in WHOLE.values())):
        with pytest.raises(InvalidArgument, match="closed"):
            read()

    scan = scanner(tablet)
    with pytest.raises(InvalidArgument, match="closed"), ThreadPoolExecutor(1) as other:
        for _ in loop(scan):
            other.submit(scan.close).result()


def test_a_stream_of_the_remaining_rows_is_not_cut_short_quietly_by_close(tablet: Tablet) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    scan = scanner(tablet)
    scan.next_batch()
    stream = pyarrow.RecordBatchReader.from_stream(scan)
    scan.close()
    with pytest.raises((pyarrow.ArrowException, OSError), match="closed"):
        stream.read_all()


# -- readings ----------------------------------------------------------------------------------------------------------
def test_a_failed_read_fails_again_and_keeps_its_rows(tablet: Tablet) -> None:
    blocks = list(scanner(tablet).blocks())

    def corrupted() -> Iterator[Any]:
        yield from blocks[:2]
        raise BadChecksum("a block")

    reading = ScanReading(corrupted())
    assert reading.take() is blocks[0]
    with pytest.raises(BadChecksum):
        reading.peek_all()
    assert reading.count == 30 and reading.take() is blocks[1]
    for _ in range(2):
        with pytest.raises(BadChecksum):
            reading.take()


def test_an_incomplete_read_after_a_signal_is_not_taken_for_complete(tablet: Tablet) -> None:
    blocks = list(scanner(tablet).blocks())

    def interrupted() -> Iterator[Any]:
        yield blocks[0]
        raise KeyboardInterrupt

    reading = ScanReading(interrupted())
    reading.take()
    with pytest.raises(KeyboardInterrupt):
        reading.take()
    for _ in range(2):
        with pytest.raises(InvalidArgument, match="interrupted"):
            reading.take()


# -- descriptions ------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("describe", [
    lambda scan: scan.set_limit("5"), lambda scan: scan.set_limit(1.5), lambda scan: scan.set_batch_rows(None),
    lambda scan: scan.set_threads([]), lambda scan: scan.set_snapshot("now"), lambda scan: scan.set_diff(1.5),
    lambda scan: scan.set_projected_column_names(5), lambda scan: scan.set_projected_column_indexes(0),
    lambda scan: scan.set_projected_column_indexes(["id"]), lambda scan: scan.add_predicate("id > 3"),
    lambda scan: scan.add_predicates(None), lambda scan: scan.add_predicate([True]),
])
def test_wrong_types_are_refused_by_name(tablet: Tablet, describe: Callable[[Scanner], object]) -> None:
    with pytest.raises(WrongType):
        describe(tablet.scanner())


@pytest.mark.parametrize("describe", [
    lambda scan: scan.set_limit(-1), lambda scan: scan.set_threads(0), lambda scan: scan.set_read_mode(5),
    lambda scan: scan.set_projected_column_names([5]), lambda scan: scan.set_projected_column_names([["id"]]),
    lambda scan: scan.set_projected_column_indexes([2]), lambda scan: scan.open().set_limit(5),
])
def test_invalid_values_are_refused(tablet: Tablet, describe: Callable[[Scanner], object]) -> None:
    with pytest.raises(InvalidArgument):
        describe(tablet.scanner())


def test_a_scanner_accepts_only_numbers_of_seconds_as_its_timeout(tablet: Tablet, tmp_path: Path) -> None:
    with pytest.raises(WrongType, match="timeout"):
        tablet.scanner(timeout="5")     # type: ignore[arg-type]
