"""What a guest knows of a tablet that another process owns. It stands in for TabletRows in sessions and scanners."""
import contextlib
from collections.abc import Callable
from typing import NamedTuple

from kudu_storage._native.rows import KeyEncoder, RowBatch, RowLayout
from kudu_storage.common.process.event_loop import current_loop
from kudu_storage.embedded.shared.link import OwnerLink
from kudu_storage.embedded.shared.messages import encode
from kudu_storage.embedded.shared.tablet_service import TabletService
from kudu_storage.errors import InvalidArgument, KuduStorageError, WaitTimeout
from kudu_storage.schema.builder import without_column_ids
from kudu_storage.schema.cell_text import key_value
from kudu_storage.schema.schema import Schema

_PLAIN_TYPES = frozenset({int, str, bytes})
_LOOP_PATIENCE_S = 0.5


class TabletDescription(NamedTuple):
    version: int
    schema: Schema
    table_name: str
    tablet_id: str


class GuestRows:
    """It is thread-safe. Its description is replaced when the owner sends a newer one, or a caller asks for it."""

    applied_timestamp = None        # Only the owner knows it.

    def __init__(self, link: OwnerLink[TabletService], description: TabletDescription, cell_bytes_max: int) -> None:
        self.link = link
        self.tablet_id = description.tablet_id
        self.cell_bytes_max = cell_bytes_max
        self.description = description
        self._has_loop_waited = False
        self._empty: tuple[Schema, RowBatch] | None = None      # for the schema that was used last
        self._pickled: tuple[Schema, bytes] | None = None
        self._keys: tuple[Schema, KeyEncoder] | None = None

    @property
    def closed(self) -> bool:
        return self.link.is_closed

    @property
    def is_of_this_process(self) -> bool:
        return not self.link.is_inherited

    def require_usable(self) -> None:
        if self.link.is_closed:
            raise self.link.closed_error()

    def explained(self, error: KuduStorageError) -> KuduStorageError:
        return error

    @property
    def schema(self) -> Schema:
        """It waits for the owner only in a forked child that has not connected yet, and an event loop only once."""
        if (sent := self.link.description) is None:
            if not self.closed and current_loop() is None:
                self.describe()
            elif not self.closed and not self._has_loop_waited:
                self._has_loop_waited = True
                with contextlib.suppress(WaitTimeout):
                    self.describe(_LOOP_PATIENCE_S)
            return self.description.schema
        if sent[0] > self.description.version:
            self.description = TabletDescription(*sent)
        return self.description.schema

    def describe(self, timeout_s: float | None = None) -> TabletDescription:
        """Ask the owner for the current description."""
        if (changed := self.link.call("describe", self.description.version, timeout=timeout_s)) is not None:
            self.description = TabletDescription(*changed)
        return self.description

    def with_schema[T](self, act: Callable[[Schema], T]) -> T:
        """Call `act` with the known schema, and again with a newer one if it refuses its arguments."""
        schema = self.schema
        try:
            return act(schema)
        except InvalidArgument:
            if self.closed or (current := self.describe().schema) is schema:
                raise
        return act(current)

    def new_batch(self, schema: Schema) -> RowBatch:
        empty = self._empty
        if empty is None or empty[0] is not schema:
            empty = self._empty = schema, RowBatch(without_column_ids(schema), cell_bytes_max=self.cell_bytes_max)
        return empty[1].empty_copy()

    def pickled(self, client_schema: Schema) -> bytes:
        pickled = self._pickled
        if pickled is None or pickled[0] is not client_schema:
            pickled = self._pickled = client_schema, encode(client_schema)
        return pickled[1]

    def plain_key(self, key: object) -> object:
        """Return a key in built-in types, whatever form the caller has given it. Raises InvalidArgument."""
        if type(key) in _PLAIN_TYPES or (type(key) is tuple and _PLAIN_TYPES.issuperset(map(type, key))):
            return key
        return self.with_schema(lambda schema: self._values_of(schema, key))

    def _values_of(self, schema: Schema, key: object) -> tuple[object, ...]:
        keys = self._keys
        if keys is None or keys[0] is not schema:
            keys = self._keys = schema, KeyEncoder(RowLayout(schema))
        return tuple(map(key_value, schema.key_columns, keys[1].cells_of(key), strict=True))
