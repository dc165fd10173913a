"""One suite for the scanners and sessions of an embedded tablet and of a cluster. It uses only their protocols."""
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table, schema_of
from kudu_storage import Tablet
from kudu_storage.errors import KuduStorageError, RowErrors
from kudu_storage.table.protocols import BatchProtocol, RowErrorProtocol, ScannerProtocol, SessionProtocol

pytestmark = pytest.mark.simulated_servers
SCHEMA = schema_of({"host": "string key", "at": "int32 key", "load": "decimal(5, 1)"})
ROWS = [(host, at, Decimal(at) if at else None) for host in "ab" for at in range(5)]
NUMBERS = count()


class Only:
    """Hides what an object has beyond a protocol."""

    def __init__(self, protocol: type, target: Any) -> None:
        assert isinstance(target, protocol)
        self._protocol, self._target = protocol, target

    def __getattr__(self, name: str) -> Any:
        getattr(self._protocol, name)
        return getattr(self._target, name)


@dataclass
class Store:
    table: Tablet | kudu.Table
    new_session: Callable[[str], Any]
    now: Callable[[], Any]

    def session(self, mode: str = "manual") -> SessionProtocol:
        made = Only(SessionProtocol, self.new_session(mode))
        made.set_timeout_ms(60_000)
        return made

    def scanner(self) -> ScannerProtocol:
        return Only(ScannerProtocol, self.table.scanner())

    def rows(self) -> list[tuple[Any, ...]]:
        return sorted(self.scanner().read_all_tuples())


@pytest.fixture(scope="module")
def client() -> Iterator[kudu.Client]:
    with LocalCluster(1) as cluster, cluster.connect() as connected:
        yield connected


@pytest.fixture(params=["embedded", "cluster"])
def empty(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    if request.param == "embedded":
        with Tablet.create(tmp_path / "fs", SCHEMA, durability="os") as tablet:
            yield Store(tablet, tablet.new_session, tablet.now)
    else:
        client = request.getfixturevalue("client")
        yield Store(create_table(client, f"table {next(NUMBERS)}", SCHEMA), client.new_session,
                    lambda: client.cluster.latest_timestamp + 1)


@pytest.fixture
def store(empty: Store) -> Store:
    session = empty.session()
    for row in reversed(ROWS):
        session.apply(empty.table.new_insert(row))
    session.close()
    return empty


# -- scanners ----------------------------------------------------------------------------------------------------------
def test_every_setter_returns_the_scanner_and_fails_once_it_is_open(store: Store) -> None:
    condition = store.table["at"] >= 0
    settings = {
        "add_predicate": [condition], "add_predicates": [[condition]], "set_projected_column_names": [["at"]],
        "set_projected_column_indexes": [[1]], "add_lower_bound": [("a", 0)], "add_exclusive_upper_bound": [("c", 0)],
        "set_limit": [99], "set_read_mode": ["snapshot"], "set_snapshot": [store.now()], "set_fault_tolerant": [],
        "set_timeout_ms": [60_000]}
    assert set(settings) == {name for name in dir(ScannerProtocol) if name.startswith(("add_", "set_"))}
    scanner = store.table.scanner()
    for name, arguments in settings.items():
        assert getattr(scanner, name)(*arguments) is scanner
    assert scanner.open() is scanner
    for name, arguments in settings.items():
        with pytest.raises(KuduStorageError, match="already open"):
            getattr(scanner, name)(*arguments)
    assert scanner.read_all_tuples() == [row[1:2] for row in ROWS]


def test_predicates_projections_and_limits_select_rows(store: Store) -> None:
    table, scanner = store.table, store.scanner()
    scanner.add_predicates([table["load"].is_not_null(), (table["host"] == "b") & (table["at"] < 4)])
    scanner.set_projected_column_names(["load", "host"])
    scanner.set_fault_tolerant()
    scanner.set_limit(2)
    assert scanner.schema.names == scanner.get_projection_schema().names == ["load", "host"]
    assert scanner.count() == 2
    assert scanner.read_all_tuples() == [(1, "b"), (2, "b")]


def test_the_narrowest_key_bounds_hold(store: Store) -> None:
    scanner = store.scanner()
    bound = scanner.new_bound()
    bound["host"] = "a"
    with pytest.raises(KuduStorageError, match="All key columns must be set: at"):
        scanner.add_lower_bound(bound)
    bound["at"] = 3
    for lower, upper in ((bound, ("b", 4)), (("a", 1), {"host": "b", "at": 2}), (("", 0), ("c", 0))):
        scanner.add_lower_bound(lower)
        scanner.add_exclusive_upper_bound(upper)
    assert scanner.count() == 4 and sorted(scanner.read_all_tuples()) == ROWS[3:7]
    assert store.scanner().add_lower_bound(("b", 0)).add_exclusive_upper_bound(("a", 3)).read_all_tuples() == []


def test_each_way_of_reading_gives_the_same_rows(store: Store) -> None:
    assert sorted(store.table.scanner()) == ROWS
    assert sorted(row for batch in store.scanner().xbatches() for row in batch) == ROWS
    assert sorted(store.scanner().to_arrow().as_tuples()) == ROWS
    assert sorted(tuple(row.values()) for row in pyarrow.table(store.table.scanner()).to_pylist()) == ROWS
    scanner = store.scanner()
    for _ in range(2):
        rows = []
        scanner.open()
        while scanner.has_more_rows():
            batch = Only(BatchProtocol, scanner.next_batch())
            rows += batch.as_tuples()
        assert sorted(rows) == ROWS
    scanner = store.scanner()
    assert scanner.has_more_rows() and set(scanner.read_next_batch_tuples()) <= set(ROWS)


@pytest.mark.frames
def test_frames_take_the_same_options(store: Store) -> None:
    pytest.importorskip("pandas")
    pytest.importorskip("polars")
    assert sorted(store.scanner().to_polars().rows()) == ROWS
    frame = store.scanner().to_pandas(index="host", coerce_float=True, dtype_backend="numpy")
    assert (frame.index.name, str(frame["load"].dtype), frame["load"].sum()) == ("host", "float64", 20)


def test_a_snapshot_hides_later_writes(store: Store) -> None:
    before = store.now()
    store.session("sync").apply(store.table.new_delete(ROWS[0][:2]))
    assert sorted(store.scanner().set_snapshot(before).read_all_tuples()) == ROWS
    for mode in ("latest", "snapshot", "read_your_writes"):
        assert sorted(store.scanner().set_read_mode(mode).read_all_tuples()) == ROWS[1:]


def test_a_closed_scanner_gives_an_error_and_never_an_empty_result(store: Store) -> None:
    with store.table.scanner() as scanner:
        assert scanner.has_more_rows()
    scanner.close()
    for read in (scanner.read_all_tuples, scanner.to_arrow, scanner.count, scanner.has_more_rows, scanner.next_batch):
        with pytest.raises(KuduStorageError, match="closed"):
            read()


# -- sessions ----------------------------------------------------------------------------------------------------------
def test_a_manual_session_writes_in_order_when_it_is_flushed(empty: Store) -> None:
    table, session = empty.table, empty.session()
    for operation in (table.new_insert(("a", 1, 1)), table.new_delete(("a", 1)), table.new_upsert(("a", 1, 2))):
        session.apply(operation)
    assert (session.flush_mode, session.has_pending_operations(), session.pending_count) == ("manual", True, 3)
    assert empty.rows() == []
    with pytest.raises(KuduStorageError, match="flush mode"):
        session.set_flush_mode("sync")
    session.flush()
    assert (session.has_pending_operations(), session.pending_count, empty.rows()) == (False, 0, [("a", 1, 2)])
    session.close()
    session.close()


def test_rejected_rows_have_codes_and_leave_the_others_alone(store: Store) -> None:
    table, session = store.table, store.session()
    for operation in (table.new_insert(ROWS[0]), table.new_insert(("c", 1, 1)), table.new_update(("d", 1, 1))):
        session.apply(operation)
    with pytest.raises(RowErrors):
        session.flush()
    errors, overflowed = session.get_pending_errors()
    assert [Only(RowErrorProtocol, error).code for error in errors] == [6, 1] and not overflowed
    assert "key" in errors[0].message
    assert session.get_pending_errors() == ([], False) and store.rows() == [*ROWS, ("c", 1, 1)]
    session.set_flush_mode("sync")
    with pytest.raises(RowErrors):
        session.apply(table.new_insert(ROWS[0]))


def test_a_background_session_writes_after_its_interval(empty: Store) -> None:
    session = empty.session("background")
    session.set_mutation_buffer_flush_interval(1)
    session.apply(empty.table.new_insert(ROWS[0]))
    wait_until(lambda: empty.rows() == ROWS[:1], "the row")
    session.close()


def test_a_full_buffer_takes_operations_again_after_a_flush(empty: Store) -> None:
    session, accepted = empty.session(), []
    session.set_mutation_buffer_space(100)
    with pytest.raises(KuduStorageError, match="buffer"):
        for row in ROWS:
            session.apply(empty.table.new_insert(row))
            accepted.append(row)
    session.flush()
    session.apply(empty.table.new_insert(ROWS[-1]))
    session.close()
    assert accepted and empty.rows() == [*accepted, ROWS[-1]]


def test_a_with_block_flushes_unless_an_exception_ends_it(empty: Store) -> None:
    with empty.new_session("manual") as session:
        session.apply(empty.table.new_insert(ROWS[0]))
    with pytest.raises(ZeroDivisionError), empty.new_session("manual") as session:
        session.apply(empty.table.new_insert(ROWS[1]))
        raise ZeroDivisionError
    assert (session.pending_count, empty.rows()) == (0, ROWS[:1])
