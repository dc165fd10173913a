"""Predicates as people write them: joined by &, and never taken for true or false."""
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.table.predicates import Column


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int8).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    builder.add_column("even", kudu.bool_)
    with Tablet.create(tmp_path_factory.mktemp("t") / "t", builder.build(), durability="os") as opened:
        session = opened.new_session()
        for key in range(10):
            name, even = None if key == 3 else "x" * (key % 3), None if key == 4 else not key % 2
            session.apply(opened.new_insert((key, name, even)))
        session.flush()
        yield opened


def found(tablet: Tablet, *predicates: Any) -> list[int]:
    return [row[0] for row in tablet.scanner().add_predicates(predicates).ordered()]


def test_conditions_are_joined(tablet: Tablet) -> None:
    key, even = tablet["id"], tablet["even"]
    assert found(tablet, (key > 3) & (key < 6)) == [4, 5]
    assert found(tablet, (key > 1) & (key < 8) & (even == True)) == [2, 6]      # noqa: E712
    assert found(tablet, key > 3, [key < 8, (key != -128) & even.notnull()]) == [5, 6, 7]
    assert found(tablet, [key > 7] & (key < 9)) == [8]
    assert found(tablet, []) == list(range(10))


def test_between_includes_both_bounds_by_default(tablet: Tablet) -> None:
    ends = {how: found(tablet, tablet["id"].between(3, 5, how)) for how in ("both", "left", "right", "neither")}
    assert ends == {"both": [3, 4, 5], "left": [3, 4], "right": [4, 5], "neither": [4]}
    assert found(tablet, tablet["id"].between(3, 5)) == [3, 4, 5] and found(tablet, tablet["id"].between(5, 3)) == []


def test_not_equal_works_only_where_kudu_can_express_it(tablet: Tablet) -> None:
    assert found(tablet, tablet["even"] != True) == [1, 3, 5, 7, 9]      # noqa: E712
    assert found(tablet, tablet["even"] != False) == [0, 2, 6, 8]        # noqa: E712
    assert found(tablet, tablet["name"] != "") == [1, 2, 4, 5, 7, 8]
    assert found(tablet, tablet["id"] != 127) == found(tablet, tablet["id"] != -128) == list(range(10))
    with pytest.raises(InvalidArgument, match="not equal"):
        _ = tablet["id"] != 5


@pytest.mark.frames
def test_values_of_numpy_may_stand_on_the_left(tablet: Tablet) -> None:
    numpy = pytest.importorskip("numpy")
    assert (numpy.int64(3) < tablet["id"]) == (tablet["id"] > 3)
    with pytest.raises(InvalidArgument):
        _ = numpy.int64(3) < tablet["id"] < 6


def test_method_names_of_pandas_and_polars_are_accepted(tablet: Tablet) -> None:
    assert found(tablet, tablet["id"].is_in({1, 2})) == found(tablet, tablet["id"].isin(iter([2, 1]))) == [1, 2]
    assert found(tablet, tablet["name"].isnull()) == [3] and 3 not in found(tablet, tablet["name"].notnull())


@pytest.mark.parametrize("written", [
    lambda c: (c > 3) and (c < 6), lambda c: (c > 3) or (c < 1), lambda c: not (c > 3), lambda c: 3 < c < 6,
    lambda c: c in [1, 2], lambda c: 1 in c, lambda c: c and (c > 3), lambda c: not c,
    lambda c: bool((c > 3) & (c < 6)),
    lambda c: (c > 3) | (c < 1), lambda c: ~(c > 3), lambda c: ~((c > 3) & (c < 6)), lambda c: c > 3 & c < 6,
    lambda c: (c > 3) & c, lambda c: (c > 3) & True, lambda c: c == None, lambda c: c.between(None, 5),     # noqa: E711
    lambda c: c == c, lambda c: c.in_list(5), lambda c: c.between(1, 2, "none"),
])
def test_expressions_that_would_drop_a_condition_are_refused(tablet: Tablet,
                                                             written: Callable[[Column], object]) -> None:
    with pytest.raises(InvalidArgument) as refused:
        written(tablet["id"])
    assert refused.value.advice


@pytest.mark.parametrize("wrong", [True, "id > 3", 3, None, {"id": 3}])
def test_non_predicates_are_refused(tablet: Tablet, wrong: Any) -> None:
    with pytest.raises(WrongType, match="not a predicate"):
        tablet.scanner().add_predicate(wrong)
    with pytest.raises(WrongType, match="alone is not a predicate"):
        tablet.scanner().add_predicate(tablet["even"])      # type: ignore[arg-type]
