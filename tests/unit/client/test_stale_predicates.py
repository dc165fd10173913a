"""A predicate is refused once its column has been replaced by one that would read its values differently."""
import pickle
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument


@pytest.fixture
def tablet(tmp_path: Path) -> Iterator[Tablet]:
    schema = schema_of({"id": "int64 key", "v": "int64", "price": "decimal(9, 2)", "note": "string"})
    with Tablet.create(tmp_path / "t", schema, durability="os", maintenance="manual") as opened:
        with opened.new_session() as session:
            session.apply(opened.new_insert({"id": 1}))
        yield opened


def replace_column(tablet: Tablet, name: str, describe: Callable[[Any], object]) -> None:
    tablet.new_table_alterer().drop_column(name).alter()
    alterer = tablet.new_table_alterer()
    describe(alterer.add_column(name))
    alterer.alter()


def test_another_type_of_the_same_width_is_refused(tablet: Tablet) -> None:
    predicates = [tablet["v"] > 5, tablet["v"].in_list([5]), tablet["v"].between(1, 9), tablet["v"] != 2**63 - 1]
    described_before = tablet.scanner().add_predicate(predicates[0])
    replace_column(tablet, "v", lambda column: column.type("double").default(0.5))
    for scanner in (described_before, *(tablet.scanner().add_predicate(predicate) for predicate in predicates)):
        with pytest.raises(InvalidArgument, match=r"built for type int64.*now has type double"):
            scanner.read_all_tuples()


def test_another_scale_is_refused(tablet: Tablet) -> None:
    predicate = tablet["price"] > 5
    replace_column(tablet, "price", lambda column: column.type("decimal").precision(9).scale(4).default(1))
    with pytest.raises(InvalidArgument, match="built for type"):
        tablet.scanner().add_predicate(predicate).count()


def test_predicates_that_keep_their_meaning_are_accepted(tablet: Tablet) -> None:
    predicates = [tablet["note"] == "a", tablet["v"].is_not_null(), pickle.loads(pickle.dumps(tablet["id"] == 1))]
    replace_column(tablet, "note", lambda column: column.type("varchar").length(5).default("a"))
    replace_column(tablet, "v", lambda column: column.type("double").default(0.5))
    assert tablet.scanner().add_predicates(predicates).count() == 1
