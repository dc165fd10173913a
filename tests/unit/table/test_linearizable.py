"""The option `linearizable` on embedded tablets. tests/sim/cluster/scripted/test_leader_reads.py has the clusters."""
from __future__ import annotations

from typing import NamedTuple

import pytest
from support.waiting import in_loop

from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.errors import InvalidArgument, ReadOnly

SCHEMA = schema_of({"id": "int64 key"})


class Key(NamedTuple):
    id: int


LOOKUPS = pytest.mark.parametrize(("method", "arguments", "expected"), [
    ("get", (1,), (1,)), ("get_many", ([1, 2],), [(1,), None]), ("contains", (1,), True),
    ("get_object", (Key, 1), (1,))])


@LOOKUPS
def test_only_the_latest_rows_of_a_writable_tablet_are_linearizable(tmp_path, method, arguments, expected):
    with Tablet.open(tmp_path / "t", create=SCHEMA) as tablet:
        tablet.insert((1,))
        assert getattr(tablet, method)(*arguments, linearizable=True) == expected
        with pytest.raises(InvalidArgument, match="cannot have `at`"):
            getattr(tablet, method)(*arguments, at=tablet.now(), linearizable=True)
        with Tablet.open(tmp_path / "t", read_only=True) as view, pytest.raises(ReadOnly, match="linearizable"):
            getattr(view, method)(*arguments, linearizable=True)


@LOOKUPS
@in_loop
async def test_an_asyncio_tablet_passes_the_option_on(tmp_path, method, arguments, expected):
    async with await AsyncTablet.open(tmp_path / "t", create=SCHEMA) as tablet:
        await tablet.insert((1,))
        assert await getattr(tablet, method)(*arguments, linearizable=True) == expected
        with pytest.raises(InvalidArgument, match="cannot have `at`"):
            await getattr(tablet, method)(*arguments, at=1, linearizable=True)
