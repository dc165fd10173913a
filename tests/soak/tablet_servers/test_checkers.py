"""The checkers notice what they are there for."""
from pathlib import Path
from typing import Any

import pytest

from kudu_storage.common.protos import message_class
from soak.harness import Broken
from soak.tablet_servers.history import ABSENT, Operation, require_linearizable
from soak.tablet_servers.linked_list import require_links
from soak.tablet_servers.logs import TabletLog

KEYS = [[7], [3], [5]]
LINKS = [(7, None, 0), (3, 7, 2), (5, 3, None)]


@pytest.mark.parametrize("found", [LINKS[1:], LINKS[:2], [*LINKS, LINKS[0]], [*LINKS, (9, 5, None)],
                                   [LINKS[0], (3, 7, None), LINKS[2]]],
                         ids=["hole", "lost end", "twice", "too new", "lost update"])
def test_a_corrupt_list_is_detected(found: list[Any]) -> None:
    require_links(LINKS, KEYS, "here")
    with pytest.raises(Broken):
        require_links(found, KEYS, "here")


def write(term: int, index: int, timestamp: int, request: int, rows: bytes = b"a") -> list[Any]:
    """Its REPLICATE and its COMMIT."""
    entry, op_id = message_class("kudu.log.LogEntryPB"), {"term": term, "index": index}
    return [entry(type="REPLICATE", replicate={
        "id": op_id, "timestamp": timestamp, "op_type": "WRITE_OP", "write_request": {"row_operations": {"rows": rows}},
        "request_id": {"client_id": "c", "seq_no": request}}), entry(type="COMMIT", commit={"commited_op_id": op_id})]


@pytest.mark.parametrize(("entries", "finding"), [
    (write(3, 1, 10, 0), "with term 3"), (write(2, 1, 10, 0, b"b"), "another log has"),
    (write(2, 2, 10, 1), "time goes back"), (write(2, 2, 11, 0), "committed twice")])
def test_logs_that_contradict_each_other_are_found(entries: list[Any], finding: str) -> None:
    log = TabletLog()
    for entry in [write(1, 1, 20, 0)[0], *write(2, 1, 10, 0), *write(2, 1, 10, 0)]:
        log.add(entry, "a")
    log.verify("t")
    assert log.replaced_count == 1
    with pytest.raises(Broken, match=finding):
        for entry in entries:
            log.add(entry, "b")
        log.verify("t")


@pytest.mark.usefixtures("porcupine")
@pytest.mark.parametrize(("kind", "value", "refused"), [("read", ABSENT, False), ("update", 2, True),
                                                        ("delete", ABSENT, True)])
def test_an_insert_may_be_missed_only_until_it_is_acknowledged(kind: str, value: int, refused: bool,
                                                               tmp_path: Path) -> None:
    insert = Operation(0, "insert", 1, 1, False, 10, 20)
    require_linearizable([insert, Operation(1, kind, 1, value, refused, 19, 30)], tmp_path)
    with pytest.raises(Broken, match="Illegal"):
        require_linearizable([insert, Operation(1, kind, 1, value, refused, 21, 30)], tmp_path)


@pytest.mark.usefixtures("porcupine")
@pytest.mark.parametrize("refused", [False, True])
def test_of_two_inserts_exactly_one_stands(refused: bool, tmp_path: Path) -> None:
    with pytest.raises(Broken, match="Illegal"):
        require_linearizable([Operation(client, "insert", 1, client, refused, 10, 20) for client in (1, 2)], tmp_path)


@pytest.mark.usefixtures("porcupine")
def test_a_swap_needs_its_expected_value_which_a_swap_without_a_response_may_have_written(tmp_path: Path) -> None:
    first, second = Operation(1, "swap", 1, 1, False, 10, 20), Operation(2, "swap", 1, 2, False, 30, 40)
    release = Operation(1, "maybe swap", 1, ABSENT, False, 21, 99, expected=1)
    require_linearizable([first, release, second], tmp_path)
    require_linearizable([first, release, Operation(2, "read", 1, 1, False, 30, 40)], tmp_path)
    for history in ([first, second], [first, release._replace(began=41), second]):
        with pytest.raises(Broken, match="Illegal"):
            require_linearizable(history, tmp_path)
