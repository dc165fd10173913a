"""How a table is partitioned: one tablet for each range and each combination of that range's hash buckets. Pure.

- Ranges do not overlap, but there may be gaps between them.
- All ranges have as many hash dimensions as the table, so that partition keys compare as bytes.
"""
import bisect
import itertools
import math
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from consensus.transport.codes import AppStatus
from kudu_servers.master.rules.bounds import LOWER_KINDS, SPLIT_ROW, UPPER_KINDS, put_bounds, read_bounds
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, as_invalid_schema, quoted
from kudu_storage.common.protos import pb
from kudu_storage.schema.partition import HashDimension, PartitionSchema
from kudu_storage.schema.partition import RangeHashSchema as Range
from kudu_storage.schema.schema import Schema

# Maximum tablets that one request may create, because they are a single write to the catalog.
NEW_TABLETS_MAX: Final = 10_000
ADD_RANGE: Final = 5        # AlterTableRequestPB.StepType
DROP_RANGE: Final = 6

_Dimensions = tuple[HashDimension, ...]


def new_ranges(request: pb.CreateTableRequestPB, schema: Schema, *,
               has_policy: bool = False) -> tuple[PartitionSchema, list[Range]]:
    """Return the partition schema and the ranges of a new table. Raises MasterRefusal."""
    message = request.partition_schema
    check_count(len(message.custom_hash_schema_ranges))
    with as_invalid_schema():
        rules = PartitionSchema(schema, _dimensions(message.hash_schema, schema), _range_columns(message, schema))
        own = _in_order([_range(one.range_bounds, schema, rules, _dimensions(one.hash_schema, schema))
                         for one in message.custom_hash_schema_ranges], rules)
    for number, place in enumerate(rules.range_columns):
        if place in rules.range_columns[:number]:
            raise MasterRefusal(f"duplicate column in range partition: {schema.columns[place].name}")
    splits, ranges = _splits_and_ranges(request.split_rows_range_bounds, rules)
    if own and (splits or ranges):
        raise MasterRefusal(f"both {'split rows' if splits else 'range bounds'} and custom hash schema ranges must not "
                            "be populated at the same time")
    for one in own:
        _check_depth(one.dimensions, rules)
    if not ranges and not request.allow_empty_partition and (splits or not has_policy):
        ranges = [Range(b"", b"", rules.hash_dimensions)]
    return _with_ranges(rules, own), own or _split(_in_order(ranges, rules), splits, rules)


class RangeChanges:
    """Applies the steps of one alteration to a table's ranges.

    Attributes:
        added: The new ranges, with their dimension labels.
        dropped: The lower bounds of the dropped ranges that the table had before.
    """

    def __init__(self, rules: PartitionSchema, existing: Iterable[tuple[bytes, bytes]]) -> None:
        self._rules = rules
        self._ranges = [Range(lower, upper, rules.dimensions_at(lower)) for lower, upper in sorted(existing)]
        self.added: dict[Range, str | None] = {}
        self.dropped: set[bytes] = set()

    @property
    def rules(self) -> PartitionSchema:
        return _with_ranges(self._rules, self._ranges)

    @property
    def bounds(self) -> list[tuple[bytes, bytes]]:
        return [(one.lower, one.upper) for one in self._ranges]

    def take_bounds(self, added: Iterable[tuple[bytes, bytes]], dropped: Iterable[tuple[bytes, bytes]],
                    label: str | None) -> None:
        """Drop ranges, and add ranges that have the table's hash schema."""
        for lower, upper in dropped:
            self._drop(Range(lower, upper, ()))
        for lower, upper in added:
            self._add(Range(lower, upper, self._rules.hash_dimensions), label)

    def take(self, step: pb.AlterTableRequestPB.Step, client: Schema) -> None:
        rules, adding = self._rules, step.add_range_partition
        if step.type == DROP_RANGE:
            self._drop(_range(step.drop_range_partition.range_bounds, client, rules, ()))
            return
        dimensions = rules.hash_dimensions
        if adding.HasField("custom_hash_schema"):
            _check_depth(adding.custom_hash_schema.hash_schema, rules)
            dimensions = _dimensions(adding.custom_hash_schema.hash_schema, rules.schema)
        self._add(_range(adding.range_bounds, client, rules, dimensions),
                  adding.dimension_label if adding.HasField("dimension_label") else None)

    def _add(self, new: Range, label: str | None) -> None:
        at = bisect.bisect_right(self._ranges, new.lower, key=_lower)
        for other in sorted(self._ranges[max(at - 1, 0):at + 1], key=self.added.__contains__):
            if (other.lower, other.upper) == (new.lower, new.upper):
                text = "new range partition duplicates another newly added one" if other in self.added else \
                    "range partition already exists"
                raise MasterRefusal(f"{text}: {_text(new, self._rules)}", AppStatus.ALREADY_PRESENT)
            if _overlap(other, new):
                which = "another newly added" if other in self.added else "existing"
                raise MasterRefusal(f"new range partition conflicts with {which} one: {_text(new, self._rules)}")
        self._ranges.insert(at, new)
        self.added[new] = label

    def _drop(self, named: Range) -> None:
        at = bisect.bisect_right(self._ranges, named.lower, key=_lower) - 1
        if at < 0 or replace(self._ranges[at], dimensions=()) != named:
            if at >= 0:
                self._check_not_part(named, self._ranges[at])
            raise MasterRefusal(f"no range partition to drop: {_text(named, self._rules)}")
        found = self._ranges.pop(at)
        if found in self.added:
            del self.added[found]
        else:
            self.dropped.add(found.lower)

    def _check_not_part(self, named: Range, whole: Range) -> None:
        """Raise Kudu's specific errors if `named` overlaps a range that has its own hash schema."""
        if whole.dimensions != self._rules.hash_dimensions and _overlap(named, whole):
            lower, upper, right = map(self._rules.describe_key, (named.lower, named.upper, whole.upper))
            if named.lower != whole.lower:
                raise MasterRefusal(f"'{lower}': range with specified lower bound not found", AppStatus.NOT_FOUND)
            raise MasterRefusal(f"range ['{lower}', '{upper}'): '{right}' vs '{upper}': upper bound does not match")


def count_tablets(ranges: Iterable[Range]) -> int:
    return sum(math.prod(dimension.bucket_count for dimension in one.dimensions) for one in ranges)


def check_count(tablet_count: int) -> None:
    if tablet_count > NEW_TABLETS_MAX:
        raise MasterRefusal(f"one request may create at most {NEW_TABLETS_MAX} tablets; more may be added as range "
                            "partitions later", code=MasterError.TOO_MANY_TABLETS)


def rules_message(rules: PartitionSchema) -> pb.PartitionSchemaPB:
    """Encode a partition schema. Its bounds are rows of the table's schema, so they change with the columns."""
    def ids(places: Iterable[int]) -> list[pb.PartitionSchemaPB.ColumnIdentifierPB.Fields]:
        return [{"id": rules.schema.columns[place].id} for place in places]

    def hashed(dimensions: _Dimensions) -> list[pb.PartitionSchemaPB.HashBucketSchemaPB.Fields]:
        return [{"columns": ids(one.columns), "num_buckets": one.bucket_count, "seed": one.seed} for one in dimensions]

    message = pb.PartitionSchemaPB(hash_schema=hashed(rules.hash_dimensions),
                                   range_schema={"columns": ids(rules.range_columns)})
    for own in rules.range_hash_schemas:
        added = message.custom_hash_schema_ranges.add(hash_schema=hashed(own.dimensions))
        put_bounds(own.lower, own.upper, rules, added.range_bounds)
    return message


# -- columns -----------------------------------------------------------------------------------------------------------
def _places(identifiers: Sequence[pb.PartitionSchemaPB.ColumnIdentifierPB], schema: Schema, part: str) -> tuple[int,
                                                                                                                ...]:
    by_id, places = {column.id: place for place, column in enumerate(schema)}, []
    for identifier in identifiers[:len(schema) + 1]:        # any more include a duplicate, which is rejected
        has_id = identifier.HasField("id")
        place = by_id.get(identifier.id) if has_id else schema.find(identifier.name)
        if place is None:
            raise MasterRefusal(f"unknown column{' id' if has_id else ''}: {quoted(identifier)}")
        if not schema.columns[place].is_key:
            raise MasterRefusal(f"must specify only primary key columns for {part}")
        places.append(place)
    return tuple(places)


def _range_columns(message: pb.PartitionSchemaPB, schema: Schema) -> tuple[int, ...]:
    if message.HasField("range_schema"):
        return _places(message.range_schema.columns, schema, "range partition component")
    return tuple(place for place, column in enumerate(schema.key_columns) if not column.auto_incrementing)


def _dimensions(messages: Iterable[pb.PartitionSchemaPB.HashBucketSchemaPB], schema: Schema) -> _Dimensions:
    dimensions, used = [], list[int]()
    for message in messages:
        places = sorted(_places(message.columns, schema, "hash bucket partition components"))
        if message.num_buckets < 2 or not places:
            raise MasterRefusal("must have at least "
                                + ("two hash buckets" if message.num_buckets < 2 else "one hash column"))
        used += places
        if len(set(used)) < len(used):
            raise MasterRefusal("hash bucket schema components must not contain columns in common")
        dimensions.append(HashDimension(tuple(places), message.num_buckets, message.seed))
    return tuple(dimensions)


def _check_depth(dimensions: Sequence[object], rules: PartitionSchema) -> None:
    if len(dimensions) != len(rules.hash_dimensions):       # Otherwise partition keys would not compare as bytes.
        raise MasterRefusal("varying number of hash dimensions per range is not yet supported", AppStatus.NOT_SUPPORTED)


# -- ranges ------------------------------------------------------------------------------------------------------------
def _range(message: pb.RowOperationsPB, client: Schema, rules: PartitionSchema, dimensions: _Dimensions) -> Range:
    bounds = list(itertools.islice(read_bounds(message, client, rules), 3))
    if len(bounds) != 2 or bounds[0].kind not in LOWER_KINDS or bounds[1].kind not in UPPER_KINDS:
        raise MasterRefusal("expected two row operations for a range partition: a lower bound and an upper bound")
    return _not_empty(Range(bounds[0].key, bounds[1].key, dimensions), rules)


def _splits_and_ranges(message: pb.RowOperationsPB, rules: PartitionSchema) -> tuple[list[bytes], list[Range]]:
    splits, ranges = [], []
    bounds = read_bounds(message, rules.schema, rules)
    for kind, key in bounds:
        if kind == SPLIT_ROW:
            splits.append(key)
        elif kind in LOWER_KINDS:
            upper = next(bounds, None)
            if upper is None or upper.kind not in UPPER_KINDS:
                raise MasterRefusal("missing upper range bound in create table request")
            ranges.append(_not_empty(Range(key, upper.key, rules.hash_dimensions), rules))
        else:
            raise MasterRefusal(f"Illegal row operation type in create table request: {kind}")
        check_count(len(splits) + len(ranges))
    return sorted(splits), ranges


def _split(ranges: list[Range], splits: list[bytes], rules: PartitionSchema) -> list[Range]:
    """Split the ranges at the split keys. Both lists must be sorted. Raises MasterRefusal."""
    if b"" in splits:
        raise MasterRefusal("split rows must contain a value for at least one range partition column")
    for key, following in itertools.pairwise(splits):
        if key == following:
            raise MasterRefusal(f"duplicate split row: {rules.describe_key(key)}")
    for key in splits:
        at = bisect.bisect_right(ranges, key, key=_lower) - 1
        if at < 0 or b"" < ranges[at].upper < key:
            raise MasterRefusal(f"split out of bounds: {rules.describe_key(key)}")
        if key in (ranges[at].lower, ranges[at].upper):
            raise MasterRefusal(f"split matches lower or upper bound: {rules.describe_key(key)}")
        ranges[at:at + 1] = replace(ranges[at], upper=key), replace(ranges[at], lower=key)
    return ranges


def _not_empty(one: Range, rules: PartitionSchema) -> Range:
    if b"" < one.upper <= one.lower:
        raise MasterRefusal(f"range partition lower bound must be less than the upper bound: {_text(one, rules)}")
    return one


def _in_order(ranges: list[Range], rules: PartitionSchema) -> list[Range]:
    ranges = sorted(ranges, key=_lower)
    for first, second in itertools.pairwise(ranges):
        if _overlap(first, second):     # A row must belong to only one range.
            raise MasterRefusal(f"overlapping range partitions: first range partition: {_text(first, rules)}, "
                                f"second range partition: {_text(second, rules)}")
    return ranges


def _with_ranges(rules: PartitionSchema, ranges: Iterable[Range]) -> PartitionSchema:
    return replace(rules, range_hash_schemas=tuple(one for one in ranges if one.dimensions != rules.hash_dimensions))


def _overlap(one: Range, other: Range) -> bool:
    return not (b"" < one.upper <= other.lower or b"" < other.upper <= one.lower)


def _lower(one: Range) -> bytes:
    return one.lower


def _text(one: Range, rules: PartitionSchema) -> str:
    return rules.describe_range(one.lower, one.upper)
