"""A write stores the values of the time of its call, although the program then uses their objects again."""
import asyncio

import pytest

from kudu_storage import AsyncTablet, Tablet, schema_of


@pytest.fixture
def table(tmp_path):
    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "data": "binary", "tags": "string"})) as tablet:
        yield tablet


def rows(view):
    data, tags = bytearray(1), []
    for number in range(2):
        data[0] = number
        tags.append(number)
        yield {"id": number, "data": view(data), "tags": tags}


@pytest.mark.parametrize("view", [lambda data: data, memoryview])
def test_an_atomic_batch_keeps_its_values(table, view):
    with table.atomic_batch() as batch:
        for row in rows(view):
            batch.insert(row)
    assert table.get_many([0, 1]) == [(0, b"\0", "[0]"), (1, b"\1", "[0,1]")]


def test_a_transaction_for_asyncio_keeps_a_row_with_a_memoryview(table):
    async def write():
        async with AsyncTablet(table).transaction() as t:
            with t._transaction._lock:      # Its thread must not be ahead of this one.
                writes = [t.insert(row) for row in rows(memoryview)]
            await asyncio.gather(*writes)

    asyncio.run(write())
    assert table.get_many([0, 1]) == [(0, b"\0", "[0]"), (1, b"\1", "[0,1]")]
