"""A table with every type of column and every kind of store, and requests to scan it."""
import datetime
import random
import struct
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any

import kudu_storage.client as client
from kudu_storage import Tablet
from kudu_storage.common.protos import message_class
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema

LATEST, AT_SNAPSHOT, YOUR_WRITES = 1, 2, 3
ORDERED = 2
PADDED, COLUMNAR = 1, 2
DELETED = {"name": "gone", "type": 18, "read_default_value": b"\0"}
ROWS = 900
TYPES = ["int8", "int16", "int32", "int64", "bool", "float", "double", "string", "binary", "date", "unixtime_micros"]


def every_type() -> client.Schema:
    """Each type as one column that may be NULL and one that may not."""
    builder = client.schema_builder()
    builder.add_column("k1", client.string, nullable=False)
    builder.add_column("k2", client.int32, nullable=False)
    for prefix, nullable in (("n", True), ("c", False)):
        for name in TYPES:
            builder.add_column(f"{prefix}_{name}", name, nullable=nullable)
        builder.add_column(f"{prefix}_varchar", client.varchar, length=9, nullable=nullable)
        for precision in (9, 18, 38):
            builder.add_column(f"{prefix}_decimal{precision}", client.decimal, precision=precision, scale=2,
                               nullable=nullable)
    return builder.set_primary_keys(["k1", "k2"]).build()


def record(row: int, more: int = 0) -> dict[str, Any]:
    n = row * 7919 + more
    values: dict[str, Any] = {
        "int8": n % 256 - 128, "int16": n % 65536 - 32768, "int32": n * 12345 % 2**32 - 2**31, "int64": -n * 2**30,
        "bool": n % 3 == 0, "float": n / 8, "double": -n / 3, "string": "é" * (n % 5), "binary": bytes(range(n % 11)),
        "date": datetime.date(1970, 1, 1) + datetime.timedelta(days=n % 30000 - 9000),
        "unixtime_micros": datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC) + datetime.timedelta(microseconds=n),
        "varchar": "v" * (n % 10), "decimal9": Decimal(n % 10**9).scaleb(-2),
        "decimal18": Decimal(-n * 10**6).scaleb(-2),
        "decimal38": Decimal(n * 10**20).scaleb(-2)}
    found = {"k1": f"key {row:06d}", "k2": -row}
    for place, (name, value) in enumerate(values.items()):
        found[f"c_{name}"] = value
        found[f"n_{name}"] = None if (row + place) % 4 == 0 else value
    return found


def write(tablet: Tablet, verb: str, rows: Sequence[dict[str, Any]]) -> None:
    session = tablet.new_session()
    for row in rows:
        session.apply(getattr(tablet, f"new_{verb}")(row))
    session.flush()


def key_of(row: int) -> dict[str, Any]:
    return {"k1": f"key {row:06d}", "k2": -row}


def fill(tablet: Tablet) -> list[int]:
    """Rowsets that overlap, with changes in files and in memory, a schema change, rows in memory; moments between."""
    moments = [tablet.now()]
    for rows in (range(0, 400, 2), range(101, 500, 2), range(500, 600), range(600, 700)):
        write(tablet, "insert", [record(row) for row in rows])
        tablet.flush()
        moments.append(tablet.now())
    write(tablet, "upsert", [record(row, more=5) for row in range(0, 400, 7)])
    tablet.flush()
    alterer = tablet.new_table_alterer()
    alterer.add_column("added", client.int32, default=7)
    alterer.alter()
    for verb, records in (("insert", map(record, range(700, ROWS))), ("delete_ignore", map(key_of, range(0, ROWS, 5))),
                          ("upsert", (record(row, more=9) | {"added": row} for row in range(0, ROWS, 11)))):
        write(tablet, verb, list(records))
        moments.append(tablet.now())
    return moments


# -- requests ----------------------------------------------------------------------------------------------------------
def new_scan(tablet_id: str, schema: client.Schema, flags: int, **more: Any) -> Any:
    request = message_class("kudu.tserver.ScanRequestPB")()
    scan = request.new_scan_request
    scan.tablet_id, scan.row_format_flags = tablet_id.encode(), flags
    for column in schema:
        projected = scan.projected_columns.add()
        column.to_pb(projected)
        projected.ClearField("id")
        projected.is_key = False
    for name, value in more.items():
        setattr(scan, name, value)
    return request


def encoded_key(schema: client.Schema, row: int) -> bytes:
    return encode_key(schema, [cell_of(column, key_of(row)[column.name]) for column in schema.key_columns])


def bloom_of(cells: Iterable[bytes], log_bytes: int = 8, seed: int = 0) -> dict[str, Any]:
    """A kudu.BlockBloomFilterPB, made the slow way."""
    def mixed(word: int) -> int:
        word = (word ^ word >> 23) * 0x2127599bf4325c37 % 2**64
        return word ^ word >> 47

    words = [0] * 2**(log_bytes - 2)
    for cell in cells:
        data = cell or struct.pack("<I", 0x7dca7eee)
        state = seed ^ len(data) * 0x880355f21e6d1965 % 2**64
        for at in range(0, len(data), 8):
            state = (state ^ mixed(int.from_bytes(data[at:at + 8], "little"))) * 0x880355f21e6d1965 % 2**64
        hashed = (mixed(state) - (mixed(state) >> 32)) % 2**32
        bucket = (hashed * 0x7850f11ec6d14889 + 0x6773610597ca4c63 >> 32) % (len(words) // 8)
        for i, factor in enumerate([0x47b6137b, 0x44974d91, 0x8824ad5b, 0xa2b7289d, 0x705495c7, 0x2df1424b, 0x9efc4947,
                                    0x5c6bfb31]):
            words[8 * bucket + i] |= 1 << (factor * hashed % 2**32 >> 27)
    return {"log_space_bytes": log_bytes, "bloom_data": struct.pack(f"<{len(words)}I", *words), "always_false": False,
            "hash_algorithm": "FAST_HASH", "hash_seed": seed}


def _add_predicate(luck: random.Random, scan: Any, column: ColumnSchema) -> None:
    name = column.name.replace("n_", "c_", 1)
    values = sorted(record(luck.randrange(ROWS)).get(name, 7) for _ in range(luck.choice([2, 9, 60])))
    cells = [cell_of(column, value) for value in values]
    lower, upper = luck.choice([(cells[0], None), (None, cells[-1]), (cells[0], cells[-1])])
    luck.shuffle(cells)
    blooms = [bloom_of(cells, luck.randint(6, 9), luck.getrandbits(32)) for _ in range(luck.randint(1, 2))]
    kind = luck.choice([
        {"range": {"lower": lower, "upper": upper}}, {"equality": {"value": cells[0]}}, {"in_list": {"values": cells}},
        {"is_null": {}}, {"is_not_null": {}}, {"in_bloom_filter": {"bloom_filters": blooms}},
        {"in_bloom_filter": {"bloom_filters": blooms, "lower": lower, "upper": upper}}, None])
    if kind is None:
        column.to_pb(scan.DEPRECATED_range_predicates.add(lower_bound=lower, inclusive_upper_bound=upper).column)
    else:
        scan.column_predicates.add(column=column.name, **kind)


def key_scan(luck: random.Random, tablet: Tablet, moments: Sequence[int]) -> Any:
    """As random_scan(), for one key: by equalities, by bounds, or by both. Some of them keep other conditions."""
    request, row = random_scan(luck, tablet, moments), luck.randrange(ROWS + 9)
    scan, way = request.new_scan_request, luck.choice(["equalities", "bounds", "both"])
    if luck.random() < 0.8:
        del scan.column_predicates[:], scan.DEPRECATED_range_predicates[:]
    if way != "bounds":
        for column in luck.sample(tablet.schema.key_columns, 2):
            cell = cell_of(column, key_of(row)[column.name])
            scan.column_predicates.add(column=column.name, equality={"value": cell})
    if way != "equalities":
        scan.ClearField("last_primary_key")
        scan.start_primary_key = key = encoded_key(tablet.schema, row)
        scan.stop_primary_key = (int.from_bytes(key) + 1).to_bytes(len(key))
    return request


def random_scan(luck: random.Random, tablet: Tablet, moments: Sequence[int]) -> Any:
    """A ScanRequestPB without mistakes, for a tablet that fill() has filled."""
    schema = tablet.schema
    names = luck.sample(schema.names, luck.choice([0, 1, 3, 3, 8]))
    request = new_scan(tablet.tablet_id, schema.project(names), luck.choice([0, PADDED, COLUMNAR]),
                       read_mode=luck.choice([LATEST, AT_SNAPSHOT, AT_SNAPSHOT, YOUR_WRITES]),
                       propagated_timestamp=moments[-1], cache_blocks=luck.random() < 0.8)
    request.batch_size_bytes = luck.choice([1, 5000, 70_000, 2**32 - 1])
    scan = request.new_scan_request
    for column in luck.choices([*schema, *schema.key_columns * 4], k=luck.choice([0, 1, 1, 2])):
        _add_predicate(luck, scan, column)
    if scan.read_mode == AT_SNAPSHOT:
        since, scan.snap_timestamp = sorted(luck.choices(moments, k=2))
        if luck.random() < 0.7:
            scan.order_mode, scan.limit = ORDERED, luck.choice([1, 130, 2**63 - 1, 2**63 - 1])
            if luck.random() < 0.4:
                scan.snap_start_timestamp = since
    if scan.HasField("snap_start_timestamp") or luck.random() < 0.1:
        columns = scan.projected_columns
        columns.insert(luck.randint(0, len(columns)), message_class("kudu.ColumnSchemaPB")(**DELETED))
    bounds = luck.choice(["start_primary_key", "last_primary_key"]), "stop_primary_key"
    for field, row in zip(bounds, sorted(luck.sample(range(ROWS), 2)), strict=True):
        if luck.random() < 0.3:
            setattr(scan, field, encoded_key(schema, row))
    return request
