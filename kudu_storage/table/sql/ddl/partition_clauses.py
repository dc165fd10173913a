"""Parses PARTITION BY and range partitions. Pure."""
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.ddl.constants import read_constant
from kudu_storage.table.sql.ddl.statements import Bound, Constant, Hash, PartitionBy, Range
from kudu_storage.table.sql.sql_text import Reader

_COMPARISONS: Final = ("<", "<=", ">", ">=")
_AFTER_BOUND: Final = frozenset({*_COMPARISONS, "HASH", "PARTITION", "VALUES"})
_SEED_MAX: Final = 2**32 - 1


def read_partition_by(reader: Reader) -> PartitionBy:
    """Read the PARTITION BY clause, if that comes next. As in Impala, the commas between its parts are optional."""
    if not reader.take("PARTITION BY"):
        return PartitionBy()
    if not reader.sees("HASH", "RANGE"):
        raise reader.error("HASH or RANGE")
    hashes = _read_hashes(reader)
    if not reader.take_any("RANGE", ", RANGE"):
        return PartitionBy(hashes)
    columns = () if reader.sees("( PARTITION", "( )") else reader.list_of(reader.name)
    if not reader.take("("):
        raise reader.error("the ranges, such as (PARTITION 0 <= VALUES < 10), or () for none yet")
    ranges = []
    while not reader.take(")"):
        ranges.append(read_range(reader))
        reader.take(",")
    return PartitionBy(hashes + _read_hashes(reader), columns, tuple(ranges))


def read_range(reader: Reader) -> Range:
    """Read one range, from the word PARTITION on."""
    reader.expect("PARTITION")
    lower: Bound | None = None
    upper: Bound | None = None
    if reader.take("VALUE ="):
        lower = upper = Bound(_read_values(reader), True)
    elif not reader.take("UNBOUNDED"):
        lower, upper = _read_bounds(reader)
    return Range(lower, upper, _read_hashes(reader) or None)


def _read_bounds(reader: Reader) -> tuple[Bound | None, Bound | None]:
    bounds: dict[str, Bound] = {}
    if not reader.take("VALUES"):
        values, sign = _read_values(reader), reader.expect(*_COMPARISONS)
        bounds["lower" if "<" in sign else "upper"] = Bound(values, "=" in sign)
        reader.expect("VALUES")
    if not bounds or reader.sees(*_COMPARISONS):
        sign = reader.expect(*_COMPARISONS)
        if (side := "upper" if "<" in sign else "lower") in bounds:
            raise InvalidArgument(f"a range partition cannot have two {side} bounds", advice="0 <= VALUES < 10")
        bounds[side] = Bound(_read_values(reader), "=" in sign)
    return bounds.get("lower"), bounds.get("upper")


def _read_values(reader: Reader) -> tuple[Constant, ...]:
    start = reader.position
    if reader.sees("(") and len(values := reader.list_of(lambda: read_constant(reader))) > 1:
        return values
    reader.position = start      # parentheses around one value may be only the beginning of an expression
    return (read_constant(reader, _AFTER_BOUND),)


def _read_hashes(reader: Reader) -> tuple[Hash, ...]:
    hashes = []
    while reader.take_any("HASH", ", HASH"):
        columns = reader.list_of(reader.name) if reader.sees("(") else ()
        reader.expect("PARTITIONS")
        hashes.append(Hash(columns, reader.integer(), reader.integer(_SEED_MAX) if reader.take("SEED") else 0))
    return tuple(hashes)
