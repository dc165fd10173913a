"""Rows to tablets, natively, held against the slow form in schema/partition.py."""
import random
from array import array
from itertools import pairwise, product

import pytest

from kudu_storage._native.rows import Router, RowBatch
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.builder import schema_builder
from kudu_storage.schema.partition import HashDimension, PartitionSchema
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.row_codec import RowOp, decode_row_operations
from kudu_storage.schema.schema import Schema

INSERT = 1


def table_of(rng: random.Random) -> Schema:
    builder = schema_builder()
    keys = rng.randrange(1, 4)
    for i in range(keys):
        builder.add_column(f"k{i}", rng.choice(("int8", "int32", "int64", "string", "binary")), nullable=False)
    for i in range(rng.randrange(4)):
        builder.add_column(f"v{i}", rng.choice(("int16", "string", "double")), nullable=rng.random() < 0.7)
    return builder.set_primary_keys([f"k{i}" for i in range(keys)]).build()


def value_of(rng: random.Random, kind: str) -> object:
    if kind in ("STRING", "BINARY"):
        text = "".join(rng.choice("ab\0z") for _ in range(rng.randrange(7)))
        return text if kind == "STRING" else text.encode()
    return rng.random() if kind == "DOUBLE" else rng.randrange(-100, 100)


def dimensions_of(rng: random.Random, keys: int) -> tuple[HashDimension, ...]:
    """Levels of hashing over columns of their own, as masters want them."""
    columns = rng.sample(range(keys), keys)
    cut = rng.randrange(keys + 1)
    groups = [tuple(sorted(group)) for group in (columns[:cut], columns[cut:]) if group]
    return tuple(HashDimension(group, rng.randrange(2, 5), rng.choice((0, 7)))
                 for group in groups[:rng.randrange(len(groups) + 1)])


@pytest.mark.parametrize("seed", range(40))
def test_each_row_goes_where_its_partition_key_says(seed: int) -> None:
    rng = random.Random(seed)
    schema = table_of(rng)
    keys = schema.key_column_count
    dimensions = dimensions_of(rng, keys)
    partitions = PartitionSchema(schema, dimensions, tuple(sorted(rng.sample(range(keys), rng.randrange(1, keys + 1)))))
    rows = [[value_of(rng, column.type.name) for column in schema] for _ in range(300)]
    cells = [[cell_of(column, value) for column, value in zip(schema.key_columns, row, strict=False)] for row in rows]

    # Ranges between some of the rows' own bounds, one of them left out.
    cuts = sorted({partitions.encode_range(cells[i]) for i in rng.sample(range(300), 5)} - {b""})
    bounds = [b"", *cuts, b""]
    ranges = list(pairwise(bounds))
    gone = ranges.pop(rng.randrange(len(ranges)))
    buckets = list(product(*(range(d.bucket_count) for d in dimensions)))
    router = Router(keys, partitions.range_columns, [
        (start, end, [(d.columns, d.bucket_count, d.seed) for d in dimensions],
         range(i * len(buckets), (i + 1) * len(buckets))) for i, (start, end) in enumerate(ranges)])

    batch = RowBatch(schema)
    for row in rows:
        batch.add(INSERT, row)
    parts, uncovered = router.split(batch)

    found = {}
    for part in parts:
        positions = list(part.positions_in_batch())
        assert positions == sorted(positions)
        operations = decode_row_operations(bytes(part.rows_data), bytes(part.indirect_data), schema, schema)
        assert len(operations) == part.count == len(positions)
        for position, operation in zip(positions, operations, strict=True):
            assert operation.op is RowOp.INSERT
            assert [operation.cells[i] for i in range(keys)] == cells[position]
            found[position] = part.tablet
    for position, key in enumerate(cells):
        encoded = partitions.encode_range(key)
        if encoded >= gone[0] and (not gone[1] or encoded < gone[1]):
            assert position in uncovered
            continue
        place = next(i for i, (start, end) in enumerate(ranges) if encoded >= start and (not end or encoded < end))
        bucket = buckets.index(tuple(partitions.bucket(d, key) for d in dimensions))
        assert found[position] == place * len(buckets) + bucket


def one_column() -> Schema:
    builder = schema_builder()
    builder.add_column("k", "int64", primary_key=True)
    builder.add_column("v", "string")
    return builder.build()


def test_only_the_rows_asked_for_are_split() -> None:
    router = Router(1, [0], [(b"", b"", [((0,), 3, 0)], [0, 1, 2])])
    batch = RowBatch(one_column())
    for i in range(50):
        batch.add(INSERT, [i, "x" * i])
    wanted = memoryview(array("q", [3, 17, 49]))
    parts, uncovered = router.split(batch, wanted)
    assert sorted(p for part in parts for p in part.positions_in_batch()) == [3, 17, 49]
    assert not uncovered


def test_an_operation_without_its_key_is_named() -> None:
    batch = RowBatch(one_column())
    batch.add(INSERT, [1])
    batch.add(INSERT, [])
    with pytest.raises(InvalidArgument, match="operation 1 "):
        Router(1, [0], [(b"", b"", [], [0])]).split(batch)


def test_rows_for_unknown_tablets_are_returned_as_uncovered() -> None:
    batch = RowBatch(one_column())
    for i in range(20):
        batch.add(INSERT, [i])
    parts, uncovered = Router(1, [0], [(b"", b"", [((0,), 2, 0)], [-1, 0])]).split(batch)
    assert parts[0].count + len(uncovered) == 20
    assert uncovered
