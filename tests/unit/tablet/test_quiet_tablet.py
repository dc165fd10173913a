"""A tablet that receives no more writes still gives back the disk space of what can no longer be read."""
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import DiskError
from kudu_storage.fs.block_references import rowset_blocks
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.tablet.maintenance.delta_policy import DeltaFileFacts, RowSetDeltas, garbage_bytes
from kudu_storage.tablet.maintenance.facts import MemoryFacts
from kudu_storage.tablet.maintenance.op_scores import MaintenancePolicy
from kudu_storage.tablet.maintenance.policies import Policy, next_action

ROW_COUNT = 200
POLICY = Policy(MaintenancePolicy(flush_bytes=1))


def filled(path: Path, history_seconds: int = 0) -> Tablet:
    """One rowset, whose two text columns are equally large."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False).primary_key()
    builder.add_column("a", kudu.string, encoding="plain")
    builder.add_column("b", kudu.string, encoding="plain")
    made = Tablet.create(path / "t", builder.build(), durability="os", history_seconds=history_seconds,
                         maintenance="manual")
    write(made, "insert", ({"id": key, "a": f"{key:500}", "b": f"{key:500}"} for key in range(ROW_COUNT)))
    made.flush()
    return made


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    with filled(tmp_path) as made:
        yield made


def write(tablet: Tablet, verb: str, rows: Iterable[dict[str, Any]]) -> None:
    session = tablet.new_session()
    for row in rows:
        session.apply(getattr(session, f"new_{verb}")(row))
    session.flush()


def delete(tablet: Tablet, keys: range) -> None:
    write(tablet, "delete", ({"id": key} for key in keys))


def settle(tablet: Tablet, policy: Policy = POLICY) -> list[str]:
    """Run what the scheduler would, until it would rest. Returns the kinds of the actions on rows and blocks."""
    kinds: list[str] = []
    while len(kinds) < 20:
        facts = tablet.maintained.facts()
        assert facts is not None
        chosen = next_action({0: facts}, MemoryFacts(0, 1 << 30), policy, dice=lambda: 0.0)
        if chosen is None:
            return [kind for kind in kinds if kind != "log_gc"]
        tablet.maintained.plan(chosen[1])
        assert tablet.maintained.run(chosen[1])
        kinds.append(chosen[1].kind)
    raise AssertionError(f"maintenance does not come to rest: {kinds}")


def stored_bytes(tablet: Tablet) -> int:
    maintenance = tablet.maintenance
    return sum(map(maintenance.sizes.block_bytes, maintenance._blocks.live_blocks()))


@pytest.mark.parametrize("is_manual", [False, True])
@pytest.mark.parametrize("is_reopened", [False, True])
@pytest.mark.parametrize("deleted_count", [ROW_COUNT, ROW_COUNT - 10])
def test_deleted_rows_give_their_space_back(tmp_path: Path, deleted_count: int, is_reopened: bool,
                                            is_manual: bool) -> None:
    tablet = filled(tmp_path)
    before = stored_bytes(tablet)
    delete(tablet, range(deleted_count))
    if is_reopened:
        tablet.close()
        tablet = Tablet.open(tmp_path / "t", maintenance="manual")
    with tablet:
        assert tablet.compact() if is_manual else settle(tablet)
        assert stored_bytes(tablet) <= (before // 5 if deleted_count < ROW_COUNT else 0)
    with Tablet.open(tmp_path / "t", maintenance="manual") as tablet:
        assert [row[0] for row in tablet.scanner().ordered()] == list(range(deleted_count, ROW_COUNT))


def test_overwritten_values_give_their_space_back_by_the_end_of_a_compaction(tablet: Tablet) -> None:
    before = stored_bytes(tablet)
    write(tablet, "update", ({"id": key, "a": "", "b": ""} for key in range(ROW_COUNT)))
    tablet.flush()
    tablet.compact()
    assert stored_bytes(tablet) < before // 5


@pytest.mark.slow
def test_the_sizes_of_deleted_blocks_are_forgotten(tablet: Tablet) -> None:
    for number in range(40):
        write(tablet, "update", [{"id": 0, "a": str(number), "b": ""}])
        tablet.flush()
        tablet.maintained.facts()
        tablet.compact()
    assert len(tablet.maintenance.sizes) < 50


def test_a_dropped_column_gives_its_space_back(tablet: Tablet) -> None:
    before = stored_bytes(tablet)
    tablet.alter(SchemaAlterer().drop_column("b"))
    assert "merge" in settle(tablet)
    assert stored_bytes(tablet) < 0.6 * before
    assert tablet.get(7) == (7, f"{7:500}")


def test_blocks_that_a_scan_kept_are_deleted_after_it(tablet: Tablet) -> None:
    scanner = tablet.scanner().set_batch_rows(10).open()
    delete(tablet, range(ROW_COUNT))
    assert "rowset_gc" in settle(tablet)
    assert len(scanner.read_all_tuples()) == ROW_COUNT
    scanner.close()
    assert settle(tablet) == ["block_gc"]
    assert stored_bytes(tablet) == 0


def test_blocks_whose_deletion_failed_are_deleted_later(tablet: Tablet) -> None:
    def fail(_: object) -> None:
        raise DiskError("injected")

    delete(tablet, range(ROW_COUNT))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tablet.maintenance._blocks, "delete_blocks", fail)
        tablet.compact()
    assert stored_bytes(tablet) > 0
    assert settle(tablet) == ["block_gc"]
    assert stored_bytes(tablet) == 0


def test_blocks_of_the_current_view_are_safe_between_a_commit_and_its_new_view(
        tablet: Tablet, monkeypatch: pytest.MonkeyPatch) -> None:
    maintenance, install = tablet.maintenance, tablet.maintenance._install

    def delete_then_install(make: Any) -> None:
        maintenance.delete_orphans()        # as a step of another thread does when it ends
        in_view = {found.block_id for rowset in tablet._backend.rows.view.rowsets
                   for found in rowset_blocks(rowset.message)}
        assert in_view <= maintenance._blocks.live_blocks().keys()
        install(make)

    monkeypatch.setattr(maintenance, "_install", delete_then_install)
    assert maintenance.merge([0]) is not None


def test_deleted_rows_stay_while_history_needs_them(tmp_path: Path) -> None:
    with filled(tmp_path, history_seconds=3600) as tablet:
        at = tablet.now()
        delete(tablet, range(ROW_COUNT - 10))
        assert settle(tablet) == ["flush_deltas"] and not tablet.compact()
        assert tablet.count(at) == ROW_COUNT


def test_no_rowset_is_rewritten_for_a_few_deleted_rows_or_while_compaction_is_disabled(tablet: Tablet) -> None:
    delete(tablet, range(10))
    assert "merge" not in settle(tablet)
    delete(tablet, range(10, ROW_COUNT - 10))
    assert "merge" not in settle(tablet, Policy(POLICY.maintenance, merges=False))


def test_only_deletes_before_the_history_mark_count_as_garbage() -> None:
    redos = (DeltaFileFacts(1, 10, 10, 20, delete_count=30), DeltaFileFacts(2, 10, 30, 40, delete_count=50))
    rowset = RowSetDeltas(0, {0: 600, 1: 400}, redos, live_row_count=20, row_count=100)
    assert [garbage_bytes(rowset, mark, None) for mark in (10, 21, 30, 41)] == [0, 300, 300, 800]
    assert [garbage_bytes(rowset, mark, {0}) for mark in (10, 21)] == [400, 580]


def test_old_deletes_count_as_garbage_although_their_file_also_holds_new_ones() -> None:
    redo = DeltaFileFacts(1, 10, 100, 199, delete_count=80)
    rowset = RowSetDeltas(0, {0: 1000}, (redo,), live_row_count=20, row_count=100)
    assert [garbage_bytes(rowset, mark, None) for mark in (50, 110, 150, 175)] == [0, 0, 400, 600]
