"""Validates the predicates, key bounds and limit of a NewScanRequestPB. Pure.

The rules are those of Kudu's tablet_service.cc (SetupScanSpec), wire_protocol.cc and block_bloom_filter.cc.
"""
from bisect import bisect_left
from itertools import product
from math import prod
from typing import Final

from google.protobuf.message import DecodeError, Message

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tserver.scans.projections import IS_DELETED, check_defaults, matching_column
from kudu_servers.tserver.scans.refusals import bad_spec, invalid
from kudu_storage.common.limits import MIB
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat
from kudu_storage.schema.keys import decode_key_cell, encode_key_cell
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.predicates import Predicate, PredicateKind, only_key
from kudu_storage.table.rankings import RANKINGS_MAX, Ranking, SortColumn, are_servable
from kudu_storage.tablet.scans.served_scan import RowFilter, sorted_keys
from kudu_storage.tablet.stores.view import View

# Clients merge the predicates of a column, so they send a few hundred at most. Each bloom filter counts as one.
PREDICATE_COUNT_MAX: Final = 2_000
# Maximum values in all IN-lists of one scan. Each uses VALUE_BYTES of memory in addition to its own size.
VALUE_COUNT_MAX: Final = 2_000_000
VALUE_BYTES: Final = 80
# Kudu's keys have 16 KiB at most, but a client makes bounds of whatever a key column is compared with.
BOUND_BYTES_MAX: Final = MIB
# IN lists that form more keys, or keys of more bytes, are evaluated by a scan, unless the client looks up keys.
_LISTED_KEYS_MAX: Final = 4096
_LISTED_BYTES_MAX: Final = MIB
# Combining lists may give so many keys. Beyond that, the work must stay proportional to the request's size.
_COMBINED_KEYS_MAX: Final = 256
_FAST_HASH: Final = 3
_BLOOM_FIELDS: Final = ("log_space_bytes", "bloom_data", "hash_algorithm", "always_false")
_BLOOM_LOG_BYTES_MIN: Final = 6


def selection_of(scan: pb.NewScanRequestPB, view: View, *, ordered: bool) -> RowFilter:
    """Return the rows that the scan selects. Raises TabletRefusal."""
    schema = view.schema
    predicates: list[Predicate] = []
    if scan.column_predicates or scan.DEPRECATED_range_predicates:
        _check_counts(scan)
        for message in scan.column_predicates:
            predicates += _predicates(message, schema)
        for bounds in scan.DEPRECATED_range_predicates:
            predicates += _inclusive_range(bounds, schema)
    lower = key_bound(scan, "start_primary_key", schema)
    upper = key_bound(scan, "stop_primary_key", schema)
    order = _order_of(scan)
    if order.descending and (not ordered or scan.HasField("snap_start_timestamp")):
        raise bad_spec("a descending scan must be ORDERED, and cannot be a diff scan")
    if ordered and (last := key_bound(scan, "last_primary_key", schema)) is not None:
        if order.descending:
            upper = last if upper is None else min(upper, last)
        elif lower is not None:
            raise bad_spec("a scan may have a start_primary_key or a last_primary_key, not both")
        else:
            lower = _behind(last, schema)
    limit = None
    if scan.HasField("limit"):
        limit = scan.limit if scan.limit < 2**63 else 0         # Kudu reads it as a signed number
    keys = _listed_keys(scan, view, predicates) if limit is None and not order.descending else None
    if keys is not None:
        keys = keys[bisect_left(keys, lower or b""):None if upper is None else bisect_left(keys, upper)]
    rankings = _rankings(scan, order) if order.rankings and not ordered and limit is None else ()
    return RowFilter(predicates, lower, upper, limit, keys, order.descending, rankings)


def _rankings(scan: pb.NewScanRequestPB, order: pb.ScanOrderPB) -> tuple[Ranking, ...]:
    """Return the rankings, or none if they cannot be served: they are a hint.

    Their columns must be projected, because a user may lack the privilege to learn anything about the others.
    """
    rankings = tuple(Ranking(tuple(SortColumn(one.name, one.descending) for one in ranking.order), ranking.limit)
                     for ranking in order.rankings[:RANKINGS_MAX + 1])
    projected = [one.name for one in scan.projected_columns if one.type != IS_DELETED]
    return rankings if are_servable(rankings, projected) else ()


def _order_of(scan: pb.NewScanRequestPB) -> pb.ScanOrderPB:
    try:
        return pb.ScanOrderPB.FromString(scan.SerializePartialToString())
    except DecodeError:
        raise bad_spec("the scan's sort order is not a valid ScanOrderPB") from None


def _listed_keys(scan: pb.NewScanRequestPB, view: View, predicates: list[Predicate]) -> list[bytes] | None:
    """Return the sorted encoded keys if the predicates are one IN list or equality for each key column, or None."""
    columns = view.schema.key_columns
    if len(predicates) != len(columns) or scan.HasField("snap_start_timestamp"):
        return None
    by_name = {one.column: one.cells for one in predicates if one.kind in ("eq", "in")}
    lists = [by_name[column.name] for column in columns if column.name in by_name]
    if len(lists) != len(columns):
        return None
    if len(set(map(len, lists))) == 1 and pb.LookupExtrasPB.FromString(scan.SerializeToString()).lists_form_keys:
        return sorted_keys(view, zip(*lists, strict=True))
    count = prod(map(len, lists))
    if count > min(_LISTED_KEYS_MAX, max(_COMBINED_KEYS_MAX, *map(len, lists))) \
            or count * sum(max(map(len, cells), default=0) for cells in lists) > _LISTED_BYTES_MAX:
        return None
    return sorted_keys(view, product(*lists))


def key_of(scan: pb.NewScanRequestPB, schema: Schema) -> bytes | None:
    """Return the encoded key if the scan selects one row by equalities, bounds or both, with no other condition.

    Returns None for any other scan, including one that selection_of() rejects.
    """
    predicates, columns, key = scan.column_predicates[:], schema.key_columns, None
    if predicates:
        if len(predicates) != len(columns):
            return None
        cells, key = {one.column: one.equality for one in predicates}, b""
        for column in columns:
            equality = cells.get(column.name)
            if equality is None or not equality.HasField("value"):
                return None
            cell = equality.value
            if column.type.width_bytes not in (0, len(cell)):
                return None
            key += encode_key_cell(column, cell, is_last=column is columns[-1])
    has = scan.HasField
    if (scan.DEPRECATED_range_predicates or has("last_primary_key") or has("snap_start_timestamp")
            or (not 0 < scan.limit < 2**63 and has("limit"))):
        return None
    try:
        lower, upper = key_bound(scan, "start_primary_key", schema), key_bound(scan, "stop_primary_key", schema)
    except TabletRefusal:
        return None
    if key is None:
        return only_key(schema, lower, upper)
    return key if (lower is None or lower <= key) and (upper is None or key < upper) else None


def key_bound(message: Message, field: str, schema: Schema, code: TabletError = TabletError.INVALID_SCAN_SPEC
              ) -> bytes | None:
    """Return the encoded key in a field, without any bytes after its last column. Raises TabletRefusal with `code`."""
    if not message.HasField(field):
        return None
    key: bytes = getattr(message, field)
    if len(key) > BOUND_BYTES_MAX:
        raise invalid(code, f"{field} has {len(key)} bytes, the limit is {BOUND_BYTES_MAX}")
    rest, columns = key, schema.key_columns
    try:
        for column in columns:
            _, rest = decode_key_cell(column, rest, is_last=column is columns[-1])
    except BadFormat as error:
        raise invalid(code, f"{field}: {error.detail}") from None
    return key[:len(key) - len(rest)]


def _behind(key: bytes, schema: Schema) -> bytes:
    if not key.strip(b"\xff") and not any(column.type.is_binary for column in schema.key_columns):
        raise TabletRefusal(TabletError.INVALID_SCAN_SPEC, AppStatus.ILLEGAL_STATE,
                            "cannot resume the scan: no key is greater than last_primary_key")
    return key + b"\0"


def _check_counts(scan: pb.NewScanRequestPB) -> None:
    count = len(scan.column_predicates) + len(scan.DEPRECATED_range_predicates)
    values = 0
    for message in scan.column_predicates[:PREDICATE_COUNT_MAX]:
        count += len(message.in_bloom_filter.bloom_filters)
        values += len(message.in_list.values)
    if count > PREDICATE_COUNT_MAX:
        raise bad_spec(f"the scan has {count} predicates and bloom filters, the limit is {PREDICATE_COUNT_MAX}")
    if values > VALUE_COUNT_MAX:
        raise bad_spec(f"the scan has {values} values in IN-list predicates, the limit is {VALUE_COUNT_MAX}")


def _predicates(message: pb.ColumnPredicatePB, schema: Schema) -> list[Predicate]:
    """Convert a kudu.ColumnPredicatePB to predicates. Raises TabletRefusal."""
    place = schema.find(message.column)
    if place is None:
        raise bad_spec(f"unknown column in predicate: {message.column!r:.300}")
    column = schema.columns[place]
    match message.WhichOneof("predicate"):
        case "range":
            return _required(column, _comparisons(column, message.range, lower="ge", upper="lt"))
        case "equality":
            return _required(column, _comparisons(column, message.equality, value="eq"))
        case "in_list":
            return [_with_cells(column, "in", tuple(message.in_list.values))]
        case "is_null":
            return [Predicate(column.name, "null")]
        case "is_not_null":
            return [Predicate(column.name, "not_null")] if column.nullable else []
        case "in_bloom_filter":
            blooms = _required(column, [_bloom(column, one) for one in message.in_bloom_filter.bloom_filters])
            return _comparisons(column, message.in_bloom_filter, lower="ge", upper="lt") + blooms
    raise bad_spec(f"a predicate of column {column.name!r} has an unknown type")


def _inclusive_range(message: pb.ColumnRangePredicatePB, schema: Schema) -> list[Predicate]:
    """Convert a kudu.tserver.ColumnRangePredicatePB, which the oldest clients send, to predicates."""
    check_defaults(message.column, TabletError.INVALID_SCAN_SPEC)
    column = matching_column(schema, message.column)
    return _required(column, _comparisons(column, message, lower_bound="ge", inclusive_upper_bound="le"))


def _required(column: ColumnSchema, predicates: list[Predicate]) -> list[Predicate]:
    if not predicates:
        raise bad_spec(f"a predicate of column {column.name!r} has no value to compare with")
    return predicates


def _comparisons(column: ColumnSchema, message: Message, **kinds: PredicateKind) -> list[Predicate]:
    """Return a comparison predicate for each field in `kinds` that is set in the message."""
    return [_with_cells(column, kind, (getattr(message, field),))
            for field, kind in kinds.items() if message.HasField(field)]


def _with_cells(column: ColumnSchema, kind: PredicateKind, cells: tuple[bytes, ...]) -> Predicate:
    width = column.type.width_bytes
    if width and (others := set(map(len, cells)) - {width}):
        raise bad_spec(f"a predicate of column {column.name!r} has a value of {min(others)} bytes, "
                       f"a cell of {column.type.name} has {width}")
    return Predicate(column.name, kind, cells)


def _bloom(column: ColumnSchema, message: pb.BlockBloomFilterPB) -> Predicate:
    """Convert a kudu.BlockBloomFilterPB to a predicate. Raises TabletRefusal."""
    if not all(message.HasField(name) for name in _BLOOM_FIELDS) or message.hash_algorithm != _FAST_HASH:
        raise bad_spec(f"a bloom filter of column {column.name!r} needs {', '.join(_BLOOM_FIELDS)}, and FAST_HASH")
    data, log_bytes = message.bloom_data, max(message.log_space_bytes, _BLOOM_LOG_BYTES_MIN)
    if len(data).bit_count() != 1 or len(data).bit_length() - 1 != log_bytes:
        raise bad_spec(f"a bloom filter of column {column.name!r} has {len(data)} bytes, not 2**{log_bytes}")
    if message.always_false:
        return Predicate(column.name, "in")
    return Predicate(column.name, "bloom", (message.hash_seed.to_bytes(4, "little") + data,))
