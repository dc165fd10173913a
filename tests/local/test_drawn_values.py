"""On every path of every table, a value is refused or keeps its meaning for all readers, and no other row changes."""
import asyncio
import contextlib
import inspect
import operator
import random
from collections import Counter
from itertools import count, product

import pyarrow
import pytest
from pyarrow import parquet
from support.effort import EFFORT, tries

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.client import aio
from kudu_storage.errors import ConditionFailed, InvalidArgument, RowNotFound
from kudu_storage.row_files import open_rows

duckdb, pandas, polars = map(pytest.importorskip, ("duckdb", "pandas", "polars"))
from support.models.drawn_values import NEIGHBOURS, draw, meaning_of  # noqa: E402

# A warning counts as a refusal: a write gives one for text that is not UTF-8.
pytestmark = [pytest.mark.frames, pytest.mark.slow, pytest.mark.filterwarnings("error:column '")]
NUMBERS = count()


class NoSuchPath(Exception):
    """The table lacks the path, or the other library cannot represent the value."""


async def done(result):
    return await result if inspect.isawaitable(result) else result


def arrow_of(value):
    if isinstance(value, pyarrow.ExtensionScalar):
        return value.type.wrap_array(pyarrow.repeat(value.value, 1))
    try:
        array = pyarrow.repeat(value, 1) if isinstance(value, pyarrow.Scalar) else pyarrow.array([value])
    except (ValueError, TypeError, OverflowError, NotImplementedError):
        raise NoSuchPath from None
    if isinstance(value, pandas.Timestamp):     # pyarrow itself would change it.
        return pyarrow.array(pandas.Series([value]))
    return array


class Trial:
    """A table with the key `k` and the cell `v`, and the meanings of the rows that it must have."""

    def __init__(self, table, run_sql, kind, directory):
        self.table, self.run_sql, self.kind, self.directory = table, run_sql, kind, directory
        self.has_key = table.schema.columns[0].type is table.schema.columns[1].type
        self.first = [(cell if self.has_key else place, cell, 0) for place, cell in enumerate(NEIGHBOURS[kind])]
        self.key, self.rows = self.first[0][0], None

    def meanings(self, rows):
        return {meaning_of(key, self.kind): [meaning_of(cell, self.kind), number] for key, cell, number in rows}

    async def reset(self):
        if self.rows != self.meanings(self.first):
            await done(self.table.delete_where(self.table["k"].is_not_null()))
            for row in self.first:
                await done(self.table.insert(row))
            self.rows = self.meanings(self.first)

    async def check(self):
        rows = await done(self.table.scanner().read_all_tuples())
        assert self.meanings(rows) == self.rows
        if all(row in self.first for row in rows):
            return
        assert await done(self.table.get_many([row[0] for row in rows])) == rows
        for frame in (await done(self.table.to_arrow()), await done(self.table.scanner().to_polars()),
                      await done(self.table.scanner().to_pandas()), (await self.sql("FROM {}")).to_arrow_table()):
            assert self.meanings(row.values() for row in pyarrow.table(frame).to_pylist()) == self.rows

    async def sql(self, text, *params):
        return await done(self.run_sql(f"SET TimeZone = 'UTC'; {text.format(self.table.name)}", params=params,
                                       writable=True))

    # -- ways to upsert a row
    async def by_row(self, row):
        await done(self.table.upsert(row))

    async def by_session(self, row):
        if not hasattr(self.table, "new_session"):
            async with self.table.atomic_batch() as batch:
                batch.upsert(row)
            return
        with self.table.new_session() as session:
            session.apply(self.table.new_upsert(row))

    async def write_frame(self, frame):
        await done(self.table.upsert_arrow(frame))

    async def by_arrow(self, row):
        await self.write_frame(pyarrow.table({name: arrow_of(value) for name, value in row.items()}))

    async def by_pandas(self, row):
        await self.write_frame(pandas.DataFrame({name: pandas.Series([value], dtype=object)
                                                 for name, value in row.items()}))

    async def by_polars(self, row):
        await self.write_frame(polars.DataFrame([polars.Series(name, [value], dtype=polars.Object)
                                                 for name, value in row.items()]))

    def file_of(self, row):
        path = self.directory / f"{next(NUMBERS)}.parquet"
        try:
            parquet.write_table(pyarrow.table({name: arrow_of(value) for name, value in row.items()}), path)
        except pyarrow.ArrowException:
            raise NoSuchPath from None
        return path

    async def by_file(self, row):
        with open_rows(self.file_of(row), self.table.schema) as rows:
            await self.write_frame(rows)

    async def by_sql(self, row):
        for value in row.values():
            kind = arrow_of(value).type
            # DuckDB itself rounds the first two, and SQL rounds numbers for FLOAT and DOUBLE.
            if pyarrow.types.is_decimal256(kind) or str(kind).startswith("timestamp[ns, ") or (
                    self.kind in ("float", "double") and value is row["v"] and not pyarrow.types.is_floating(kind)):
                raise NoSuchPath
        # Without the cast, SQL stores the text of a UUID.
        cells = [name + "::BLOB" * (self.kind == "binary" and arrow_of(value).type == pyarrow.uuid())
                 for name, value in row.items()]
        await self.sql(f"UPSERT INTO {{}} ({', '.join(row)}) SELECT {', '.join(cells)} FROM read_parquet(?)",
                       str(self.file_of(row)))

    # -- paths
    async def write_cell(self, value, meaning, write):
        await write(self, {"k": self.key, "v": value})
        self.rows[meaning_of(self.key, self.kind)][0] = meaning

    async def write_key(self, value, meaning, write):
        await write(self, {"k": value, "v": self.key, "n": 1})
        self.rows[meaning] = [meaning_of(self.key, self.kind), 1]

    async def update_where(self, value, meaning):
        await done(self.table.update_where(self.table["k"] == self.key, {"v": value}))
        self.rows[meaning_of(self.key, self.kind)][0] = meaning

    async def compare(self, value, meaning, holds):
        found = await done(self.table.scan(holds(self.table["v"], value)).read_all_tuples())
        assert self.meanings(found) == {key: row for key, row in self.rows.items() if holds(row[0], meaning)}

    async def in_list(self, value, meaning):
        await done(self.table.delete_where(self.table["v"].in_list([value])))
        self.rows = {key: row for key, row in self.rows.items() if row[0] != meaning}

    async def expect(self, value, meaning):
        for key, *_ in self.first:
            with contextlib.suppress(ConditionFailed):
                await done(self.table.delete((key,), expect={"v": value}))
        self.rows = {key: row for key, row in self.rows.items() if row[0] != meaning}

    async def get(self, value, meaning):
        assert (await done(self.table.get((value,))) is not None) == (meaning in self.rows)

    async def delete(self, value, meaning):
        await done(self.table.delete_ignore((value,)))
        self.rows.pop(meaning, None)

    async def delete_frame(self, value, meaning):
        await done(self.table.apply_arrow(pyarrow.table({"k": arrow_of(value)}), "delete_ignore"))
        self.rows.pop(meaning, None)

    async def increment(self, value, meaning):
        with contextlib.suppress(RowNotFound):
            await done(self.table.increment((value,), {"n": 1}))
        if meaning in self.rows:
            self.rows[meaning][1] += 1

    async def bound(self, value, meaning):
        found = await done(self.table.scanner().add_lower_bound({"k": value}).read_all_tuples())
        assert self.meanings(found).keys() == {key for key in self.rows if key >= meaning}


WRITES = [Trial.by_row, Trial.by_session, Trial.by_arrow, Trial.by_pandas, Trial.by_polars, Trial.by_file, Trial.by_sql]
CELL_PATHS = [*((Trial.write_cell, write) for write in WRITES), (Trial.update_where,), (Trial.in_list,),
              (Trial.expect,), *((Trial.compare, holds) for holds in (operator.lt, operator.eq, operator.gt))]
KEY_PATHS = [*((Trial.write_key, write) for write in WRITES), (Trial.get,), (Trial.delete,), (Trial.delete_frame,),
             (Trial.increment,), (Trial.bound,)]


@pytest.fixture(scope="module")
def client():
    with LocalCluster(1) as cluster, cluster.connect(strict_values=True) as connected:      # for its sessions
        yield connected


async def opened(stack, request, place, is_async, schema, directory):
    """Return a new table, and the function that runs its SQL."""
    if place == "cluster":
        client = request.getfixturevalue("client")
        table = create_table(client, f"t{next(NUMBERS)}", schema, buckets=2, replicas=1)
        if is_async:
            table = await (await stack.enter_async_context(aio.connect(client.master_addrs))).table(table.name)
        return table, client.sql
    options = {"create": schema, "durability": "os", "shared": place == "guest", "table_name": "t"}
    if place == "guest":
        stack.enter_context(Tablet.open(directory, **options))
    table = await stack.enter_async_context(AsyncTablet.open(directory, **options)) if is_async \
        else stack.enter_context(Tablet.open(directory, **options))
    return table, (table.blocking if is_async else table).sql


# At the usual effort, each type meets two of the six tables.
@pytest.mark.parametrize(("place", "is_async", "kind"), [
    (*table, kind) for number, table in enumerate(product(["embedded", "guest", "cluster"], [False, True]))
    for kind in (NEIGHBOURS if EFFORT > 1 else list(NEIGHBOURS)[number % 3::3])])
def test_a_value_is_refused_or_keeps_its_meaning(request, tmp_path, place, is_async, kind):
    schema = schema_of({"k": f"{'int8' if kind in ('bool', 'float', 'double') else kind} key", "v": kind, "n": "int8"})
    rng, valid, outcomes = random.Random(request.node.name), NEIGHBOURS[kind][-1], Counter()

    async def run(trial, path, arguments, value, meaning):
        await trial.reset()
        try:
            await path(trial, value, meaning, *arguments)
        except (InvalidArgument, UserWarning, duckdb.InvalidInputException, duckdb.ConversionException, NoSuchPath):
            if value is valid:
                raise
            outcomes["refused"] += 1
        await trial.check()

    async def main():
        async with contextlib.AsyncExitStack() as stack:
            trial = Trial(*await opened(stack, request, place, is_async, schema, tmp_path / "t"), kind, tmp_path)
            for path, *arguments in CELL_PATHS + KEY_PATHS * trial.has_key:
                for value, meaning in [(valid, meaning_of(valid, kind)), *(draw(rng, kind) for _ in range(tries(4)))]:
                    try:
                        await run(trial, path, arguments, value, meaning)
                    except Exception as error:
                        error.add_note(f"{path.__name__}{arguments} with a {type(value)} that means {meaning!r}")
                        raise

    asyncio.run(main())
    assert outcomes["refused"]
