"""Tables that go through all kinds of changes, and a comparison of tables, for tests of backups and copies.

A history is a generator. It yields the table's current name at each moment at which a backup is to be taken.
"""
import datetime
import math
from dataclasses import replace
from decimal import Decimal

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.client.backup.definition import definition_of

UTC = datetime.UTC
# Each column's type with its settings, and its default.
COLUMNS = {
    "i8": ("int8", {"encoding": "rle"}, -8), "i16": ("int16", {"compression": "zlib"}, 16),
    "i32": ("int32", {"encoding": "plain", "block_size": 4096}, 32), "i64": ("int64", {}, -2**63),
    "f": ("float", {}, 0.1), "d": ("double", {"compression": "lz4"}, -math.inf), "yes": ("bool", {}, False),
    "s": ("string", {"encoding": "prefix"}, ""), "a.b c": ("binary", {"compression": "snappy"}, b"\xff\0"),
    "day": ("date", {}, datetime.date(1066, 10, 14)),
    "t": ("unixtime_micros", {}, datetime.datetime(1969, 1, 1, tzinfo=UTC)),
    "d32": ("decimal", {"precision": 9, "scale": 8}, Decimal("0.00000001")),
    "d64": ("decimal", {"precision": 18, "scale": 2}, Decimal("-1.50")),
    "d128": ("decimal", {"precision": 38}, Decimal(10**38 - 1)),
    "backup_row_action": ("varchar", {"length": 5, "encoding": "dict"}, "Zür"),
}
ROWS = [
    (0, -128, -2**15, -2**31, -2**63, -0.0, 5e-324, True, "", b"", datetime.date(1, 1, 1),
     datetime.datetime(1, 1, 1, tzinfo=UTC), Decimal("-9.99999999"), Decimal("-0.01"), Decimal(1 - 10**38), "ä\n"),
    (1, 127, 2**15 - 1, 2**31 - 1, 2**63 - 1, math.inf, math.nan, False, "Zürich\0'\"", b"\xff\0a",
     datetime.date(9999, 12, 31), datetime.datetime(9999, 12, 31, 23, 59, 59, 999999, UTC), Decimal(1),
     Decimal(10**16 - 1), Decimal(2**64), "12345"),
    (2, *[None] * len(COLUMNS)),
    {"id": 3},
    {"id": 4, "day": datetime.date(1582, 10, 4), "t": datetime.datetime(1500, 3, 1, 1, 2, 3, 4, UTC)},
    {"id": 5, "day": datetime.date(1500, 2, 28), "t": datetime.datetime(1969, 12, 31, 23, 59, 59, 999999, UTC)},
]


def write(table, kind, *rows):
    session = table.client.new_session(timeout_ms=60_000)
    for row in rows:
        session.apply(getattr(table, f"new_{kind}")(row))
    session.flush()


def altered(table, change):
    alterer = table.client.new_table_alterer(table)
    change(alterer)
    return alterer.alter()


def all_types(client, name):
    """Every type and default. Columns are added, renamed and dropped, and the table is renamed."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False, primary_key=True)
    for column, (kind, settings, default) in COLUMNS.items():
        builder.add_column(column, kind, default=default, **settings).comment(f"the {kind}")
    client.create_table(f"{name} /é~", builder.build(), kudu.Partitioning().add_hash_partitions("id", 2, seed=7),
                        n_replicas=1, owner="ada", comment="all\ntypes")
    table = client.table(f"{name} /é~")
    write(table, "insert", *ROWS)
    yield table.name

    table = altered(table, lambda it: (it.add_column("added", kudu.int32, nullable=False, default=7),
                                       it.alter_column("i16", rename_to="short"), it.drop_column("i32")))
    write(table, "update", {"id": 3, "added": 8, "s": None})
    write(table, "delete", {"id": 2})
    write(table, "insert", {"id": 6})
    yield table.name

    table = altered(table, lambda it: (it.add_column("i32", kudu.string), it.rename(name)))
    write(table, "insert", {"id": 2, "i32": "again"})
    yield table.name


def _day(number):
    return {"day": datetime.date(2026, 1, number)}


def _visits(*days):
    return [{**_day(day), "host": host, "hits": day} for day in days for host in ("a", "b\0", "c", "d")]


def ranges(client, name, *, own_hashing=False):
    """Ranges are dropped, and one of them is added again. With `own_hashing`, two have hash schemas of their own."""
    def key_range(lower, upper, buckets):
        found = kudu.RangePartition(lower, upper)
        return found.add_hash_partitions("host", buckets, seed=1) if own_hashing else found

    partitioning = kudu.Partitioning().add_hash_partitions("host", 2).set_range_partition_columns("day")
    partitioning.add_range_partition(None, _day(10)).add_range_partition(_day(10), _day(20))
    partitioning.add_custom_range_partition(key_range(_day(20), None, 3))
    table = create_table(client, name, {"day": "date key", "host": "string key", "hits": "int64"}, replicas=1,
                         partitioning=partitioning)
    write(table, "insert", *_visits(1, 10, 19, 20))
    yield name

    write(table, "delete", {**_day(1), "host": "a"}, {**_day(10), "host": "a"})
    table = altered(table, lambda it: it.drop_range_partition(_day(20), None))
    yield name

    table = altered(table, lambda it: (it.drop_range_partition(_day(10), _day(20)),
                                       it.add_custom_range_partition(key_range(_day(10), _day(20), 3))))
    write(table, "insert", *_visits(2, 11))
    yield name


def hashed_ranges(client, name):
    return ranges(client, name, own_hashing=True)


def counted(client, name):
    """A key that is not unique, in a table without partitions."""
    builder = kudu.schema_builder()
    builder.add_column("word", kudu.string, nullable=False).non_unique_primary_key()
    builder.add_column("note", kudu.string)
    client.create_table(name, builder.build(), kudu.Partitioning().set_range_partition_columns([]), n_replicas=1)
    table = client.table(name)
    write(table, "insert", *({"word": "same", "note": note} for note in "abc"))
    yield name

    write(table, "delete", {"word": "same", "auto_incrementing_id": 1})
    yield name

    write(table, "insert", {"word": "same", "note": "d"})
    yield name


HISTORIES = [all_types, ranges, hashed_ranges, counted]


def rows_of(table):
    """The rows as raw cells, in which NaN equals NaN and any time or text can be shown."""
    blocks = table.client.open_table(table.name, table.id).scanner().set_read_mode("snapshot").blocks()
    return sorted((block.cells(row) for block in blocks for row in range(len(block))), key=repr)


def contents(table, *, with_owner=True):
    """All that a copy must have in common with a table."""
    found = table.client.run(definition_of(table.client.cluster, table.info, 60))
    info = found.table
    return {"columns": [replace(column, id=None, read_default=None) for column in info.schema],
            "partitions": found.partitions(), "rows": rows_of(table),
            "properties": (info.num_replicas, info.comment, info.extra_configs, with_owner and info.owner)}
