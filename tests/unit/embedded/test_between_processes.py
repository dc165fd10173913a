"""What goes from process to process, or is copied: rows, results, operations and errors arrive with all they had."""
import concurrent.futures
import copy
import inspect
import multiprocessing
import pickle
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.other_process import read_in_a_process

import consensus
import kudu_storage
import kudu_storage.client as kudu
import kudu_storage.errors
from kudu_storage import Tablet
from kudu_storage.errors import BadFormat, KuduStorageError, RowExists, WrongType
from kudu_storage.table.result import Row

WAYS: dict[str, Callable[[Any], Any]] = {
    "pickle": lambda value: pickle.loads(pickle.dumps(value)), "copy": copy.copy, "deepcopy": copy.deepcopy}
ERRORS = [kind for kind in vars(kudu_storage.errors).values()
          if isinstance(kind, type) and issubclass(kind, KuduStorageError)]
SOME = {"detail": "what happened", "operation": "insert", "key": {"id": 1}, "reason": "why", "why": "a full disk",
        "count": 3, "code": 5, "errors": (RowExists("insert", {"id": 1}, "it is there"),)}


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("text", kudu.string)
    builder.add_column("amount", kudu.decimal, precision=9, scale=2)
    builder.add_column("yes", kudu.bool_)
    with Tablet.create(tmp_path / "t", builder.build(), durability="os") as opened:
        session = opened.new_session()
        for key in range(20):
            session.apply(opened.new_insert((key, None if key % 3 else "x" * key, Decimal(key), not key % 2)))
        session.flush()
        yield opened


@pytest.mark.real_time
def test_rows_results_and_errors_come_back_from_a_process_pool(tablet: Tablet) -> None:
    expected, whole = tablet.get(1), list(tablet.scanner().ordered())
    tablet.close()
    with concurrent.futures.ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as pool:
        row, result, error = pool.submit(read_in_a_process, tablet.path).result(timeout=120)
        with pytest.raises(KuduStorageError) as raised:
            pool.submit(Tablet.open, tablet.path + "/none").result(timeout=120)
    assert row == expected and row["id"] == 1 and row.as_dict() == dict(zip(result.column_names, row, strict=True))
    assert list(result.tuples()) == whole
    assert error.count == 1 and error.errors[0].key == {"id": 1}
    assert raised.value.path == tablet.path + "/none"


@pytest.mark.parametrize("way", WAYS)
def test_rows_keep_their_names(tablet: Tablet, way: str) -> None:
    rows = tablet.get_many([1, 2])
    again = WAYS[way](rows)
    assert again == rows and type(again[0]) is type(again[1])
    assert isinstance(again[0], Row) and again[0]["amount"] == Decimal(1)


@pytest.mark.parametrize("way", WAYS)
def test_results_keep_all_cells(tablet: Tablet, way: str) -> None:
    for result in (tablet.scanner().ordered().to_arrow(), tablet.scanner().set_limit(0).to_arrow()):
        again = WAYS[way](result)
        assert again.schema == result.schema and list(again.tuples()) == list(result.tuples())


def test_unpickling_an_inconsistent_block_is_refused(tablet: Tablet) -> None:
    [block] = tablet.scanner().set_projected_column_names(["id", "text"]).to_arrow().blocks
    restore, (schema, rows, columns) = block.__reduce__()
    validity, offsets, data = columns[1]
    swapped = offsets[:4] + offsets[-4:] + offsets[8:]
    for wrong in ((validity, offsets, data[:-1]), (validity, offsets[:-4], data), (validity[:-1], offsets, data),
                  (validity, swapped, data), (validity, b"\1" + offsets[1:], data), (validity, None, data)):
        with pytest.raises(BadFormat):
            restore(schema, rows, [columns[0], wrong])
    for count in (rows + 1, -1):
        with pytest.raises(BadFormat):
            restore(schema, count, columns)


@pytest.mark.parametrize("way", WAYS)
def test_copied_operations_set_the_same_columns(tablet: Tablet, way: str) -> None:
    operations = WAYS[way]([tablet.new_upsert({"id": 3, "text": "new"}), tablet.new_delete({"id": 4})])
    session = tablet.new_session()
    for operation in operations:
        session.apply(operation)
    session.flush()
    assert tablet.get(3) == (3, "new", Decimal(3), False) and tablet.get(4) is None


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", ERRORS)
def test_copied_errors_keep_all_their_details(kind: type[KuduStorageError], way: str) -> None:
    needed = [p.name for p in inspect.signature(kind).parameters.values()
              if p.default is p.empty and p.kind is not p.VAR_KEYWORD]
    error: Any = kind(**{name: SOME[name] for name in needed})
    error.path, error.advice, error.said_later = "/somewhere", "do something", 5
    error.add_note("a note")
    if isinstance(error, OSError):
        error.errno = 28
    again = WAYS[way](error)
    assert type(again) is kind and str(again) == str(error) and repr(again) == repr(error)
    assert {name: repr(value) for name, value in vars(again).items()} == {
        name: repr(value) for name, value in vars(error).items()}
    assert getattr(again, "errno", None) == getattr(error, "errno", None)


@pytest.mark.parametrize("way", ["pickle", "deepcopy"])
def test_tablets_and_scanners_cannot_be_pickled(tablet: Tablet, way: str) -> None:
    for value in (tablet, tablet.scanner()):
        with pytest.raises(WrongType, match="cannot be pickled"):
            WAYS[way](value)


@pytest.mark.parametrize("package", [kudu_storage, consensus])
def test_dir_lists_all_public_names_and_each_resolves(package: Any) -> None:
    assert set(package.__all__) <= set(dir(package))
    assert all(getattr(package, name) is not None for name in dir(package))
