"""Arguments of a wrong type are refused where they enter, by this package's errors, and leave nothing behind."""
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    return builder.build()


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    with Tablet.create(tmp_path_factory.mktemp("t") / "t", schema(), **OPTIONS) as opened:
        yield opened


CALLS: dict[str, Callable[[Any, Any], object]] = {
    "column": lambda t, wrong: t[wrong],
    "get at": lambda t, wrong: t.get(1, at=wrong),
    "count at": lambda t, wrong: t.count(wrong),
    "get_many": lambda t, wrong: t.get_many(wrong),
    "range's bound": lambda t, wrong: t.get_range(after=wrong),
    "range's limit": lambda t, wrong: t.get_range(limit=wrong),
    "range's columns": lambda t, wrong: t.get_range(columns=wrong),
    "alter": lambda t, wrong: t.alter(wrong),
    "session's timeout": lambda t, wrong: t.new_session(timeout=wrong),
    "session's interval": lambda t, wrong: t.new_session(flush_interval=wrong),
    "session's errors": lambda t, wrong: t.new_session(error_limit=wrong),
    "session's buffer": lambda t, wrong: t.new_session(buffer_size=wrong),
    "session's mode": lambda t, wrong: t.new_session(wrong),
    "apply": lambda t, wrong: t.new_session().apply(wrong),
    "timeout in ms": lambda t, wrong: t.new_session().set_timeout_ms(wrong),
    "operation's column": lambda t, wrong: t.new_insert().__setitem__(wrong, 1),
    "arrow data": lambda t, wrong: t.upsert_arrow(wrong),
    "arrow's verb": lambda t, wrong: t.apply_arrow(t.scanner().to_arrow(), wrong),
    "arrow's errors": lambda t, wrong: t.apply_arrow(t.scanner().to_arrow(), error_limit=wrong),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("wrong", [b"x", [[]], {"a": []}, object(), ...], ids=type)
def test_methods_refuse_arguments_of_wrong_types(tablet: Tablet, call: str, wrong: Any) -> None:
    if (call, type(wrong)) == ("get_many", list):
        wrong = 5
    with pytest.raises(KuduStorageError) as refused:
        CALLS[call](tablet, wrong)
    assert isinstance(refused.value, InvalidArgument)


@pytest.mark.parametrize("wrong", [
    {"path": None}, {"path": 5}, {"schema": None}, {"schema": {"id": "int64"}}, {"schema": kudu.schema_builder()},
    {"table_name": 5}, {"tablet_id": 5}, {"history_seconds": "a day"}, {"history_seconds": 1.5}, {"fs_data_dirs": 5},
    {"fs_data_dirs": [None]}, {"fs_metadata_dir": None}, {"fs_target_data_dirs_per_tablet": 1.5},
])
def test_a_wrong_argument_creates_nothing(tmp_path: Path, wrong: dict[str, Any]) -> None:
    with pytest.raises(WrongType):
        Tablet.create(**{"path": tmp_path / "t", "schema": schema(), **OPTIONS, **wrong})
    assert not (tmp_path / "t").exists()
