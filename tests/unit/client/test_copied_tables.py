"""What a copy of a table is made of: columns with the first one's ids, and partitions."""
import pytest

from kudu_storage._native.rows import generated_block
from kudu_storage.client.admin.placement import PlacedTablet
from kudu_storage.client.admin.table_copy import partitions_of, throttled, with_gaps_filled
from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.partition import HashDimension, Partition, PartitionSchema, RangeHashSchema
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME

SCHEMA = Schema((ColumnSchema("a", BY_NAME["INT8"], is_key=True, id=10),
                 ColumnSchema("b", BY_NAME["STRING"], is_key=True, id=11),
                 ColumnSchema("v", BY_NAME["INT8"], id=14)))
BY_A, BY_B = HashDimension((0,), 2, 7), HashDimension((1,), 3, 0)


def tablet(start: bytes, end: bytes, *buckets: int) -> PlacedTablet:
    prefix = b"".join(bucket.to_bytes(4, "big") for bucket in buckets)
    return PlacedTablet("", Partition(buckets, prefix + start, prefix + end), ())


def table(*dimensions: HashDimension, ranged: tuple[int, ...] = (0,),
          own: tuple[RangeHashSchema, ...] = ()) -> TableInfo:
    return TableInfo("1", "t", SCHEMA, PartitionSchema(SCHEMA, dimensions, ranged, own), 1)


def test_gaps_in_column_ids_are_filled_with_temporary_columns() -> None:
    schema, dropped = with_gaps_filled(SCHEMA)
    assert schema.names == ["a", "b", *dropped, "v"] and len(set(dropped)) == 2
    assert schema.key_column_count == 2 and with_gaps_filled(schema) == (schema, [])


def test_each_range_is_listed_once_with_its_own_hash_schema() -> None:
    five = b"\x85"
    found = partitions_of(table(BY_A, own=(RangeHashSchema(five, b"", (BY_B,)),)), [
        tablet(b"", five, 0), tablet(b"", five, 1), *(tablet(five, b"", bucket) for bucket in range(3))])
    assert found == Partitions((HashLevel(("a",), 2, 7),), ("a",), (
        KeyRange({}, {0: b"\x05"}), KeyRange({0: b"\x05"}, {}, hashed=(HashLevel(("b",), 3),))))


def test_a_table_may_have_no_ranges() -> None:
    assert partitions_of(table(), []) == Partitions((), ("a",), has_none_yet=True)
    assert partitions_of(table(ranged=()), [tablet(b"", b"")]) == Partitions((), ())


def test_bucket_counts_can_be_overridden() -> None:
    assert partitions_of(table(BY_A, BY_B, ranged=()), [], [4, 5]).hashed == (
        HashLevel(("a",), 4, 7), HashLevel(("b",), 5))
    for dimensions, buckets in (((), [2]), ((BY_A,), [2, 2]), ((BY_A,), [1])):
        with pytest.raises(InvalidArgument):
            partitions_of(table(*dimensions), [], buckets)


def test_copied_rows_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    monkeypatch.setattr("time.monotonic", lambda: now[0])
    monkeypatch.setattr("time.sleep", lambda seconds: now.append(now.pop() + seconds))
    blocks = [generated_block(SCHEMA.project(["v"]), 0, 50) for _ in range(4)]
    assert list(throttled(blocks, 20)) == blocks and now == [110.0]
