"""A source whose STRING and VARCHAR columns are BINARY. Engines need text to be UTF-8, and Kudu does not."""
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, cast

from kudu_storage._native.rows import ColumnBlock, restored
from kudu_storage.schema.schema import Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.rankings import Ranking
from kudu_storage.table.sql.source import ReadPoint, Source


class BinaryStrings:
    """Implements Source."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self.schema = Schema(tuple(replace(one, type=BY_NAME["BINARY"], length=0) if one.type.is_binary else one
                                   for one in source.schema))

    @property
    def origin(self) -> object:
        return self._source.origin

    @property
    def table_id(self) -> str:
        return self._source.table_id

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        return self._as_binary(columns, self._source.scan(columns, _untyped(predicates), limit, at))

    def scan_ranked(self, columns: Sequence[str], predicates: Sequence[Predicate], rankings: Sequence[Ranking],
                    at: ReadPoint) -> Iterator[ColumnBlock]:
        return self._as_binary(columns, self._source.scan_ranked(columns, _untyped(predicates), rankings, at))

    def _as_binary(self, columns: Sequence[str], blocks: Iterator[ColumnBlock]) -> Iterator[ColumnBlock]:
        schema = self.schema.project(columns)
        for block in blocks:
            yield restored(schema, *cast("tuple[Any, ...]", block.__reduce__())[1][1:])

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return [BinaryStrings(part) for part in self._source.split(_untyped(predicates))]

    def estimate_rows(self) -> int | None:
        return self._source.estimate_rows()


def _untyped(predicates: Sequence[Predicate]) -> list[Predicate]:
    """Return predicates that fit the real columns. Kudu compares text byte by byte, so their cells stay the same."""
    return [replace(one, built_for=None) if one.built_for is not None and one.built_for.type.is_binary else one
            for one in predicates]
