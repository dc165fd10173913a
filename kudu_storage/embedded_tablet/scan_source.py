"""An open tablet as a source for query engines."""
from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.query.source import ReadPoint, Source
from kudu_storage.table.predicates import Predicate

if TYPE_CHECKING:
    from kudu_storage.embedded_tablet.read_api import TabletReading

_THREADS_MAX: Final = 8


class TabletSource:
    """Implements query.source.Source. A scan whose ReadPoint has no time reads all operations applied so far."""

    def __init__(self, tablet: TabletReading) -> None:
        self._tablet = tablet
        self.schema = tablet.schema

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: int | None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        scanner = self._tablet.scanner().set_projected_column_names(columns).add_predicates(predicates)
        if at.timestamp is not None:
            scanner.set_snapshot(at.timestamp)
        if limit is None:
            scanner.set_threads(min(len(os.sched_getaffinity(0)), _THREADS_MAX))
        else:
            scanner.set_limit(limit)
        try:
            yield from scanner.blocks()
        finally:
            scanner.close()

    def split(self, predicates: Sequence[Predicate]) -> Sequence[Source]:
        return [self]

    def estimate_rows(self) -> int:
        return self._tablet._estimate_rows()
