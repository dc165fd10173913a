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


@pytest.mark.parametrize("record", [dict, lambda row: tuple(row.values())])
@pytest.mark.parametrize("view", [lambda data: data, memoryview])
def test_a_list_for_asyncio_keeps_its_values(table, view, record):
    async def write(target):
        await asyncio.gather(*[target.upsert_many([record(row)]) for row in rows(view)])

    asyncio.run(write(AsyncTablet(table)))
    assert table.get_many([0, 1]) == [(0, b"\0", "[0]"), (1, b"\1", "[0,1]")]


def test_changes_for_asyncio_keep_their_predicates_and_values(table):
    async def write(target):
        where, data = [target["id"] == 0], bytearray(b"a")
        updating = target.update_where(where, {"data": data})
        where[0], data[0] = target["id"] == 1, 0
        deleting = target.delete_where(where)
        where[0] = target["id"] >= 0
        await asyncio.gather(updating, deleting)

    table.insert_many([(0,), (1,)])
    asyncio.run(write(AsyncTablet(table)))
    assert table.to_rows() == [(0, b"a", None)]


@pytest.mark.parametrize("key_of", [lambda data: data, lambda data: (data,), lambda data: {"data": data}])
def test_lookups_and_lists_take_each_value_of_a_generator(tmp_path, key_of):
    def values():
        return (row["data"] for row in rows(lambda data: data))

    with Tablet.create(tmp_path, schema_of({"data": "binary key"}), shared=True) as owner, \
            Tablet.open(tmp_path, shared=True) as guest:
        owner.insert_many(stored := [(b"\0",), (b"\1",)])
        for table in (owner, guest):
            assert table.get_many(map(key_of, values())) == stored
            assert table.scan(table["data"].is_in(values())).to_rows() == stored
