"""A consumer of change streams that has no transactions: what it has applied stays when it is killed."""
from kudu_storage.changes import Checkpoint, Deleted, RangeAdded, RangeDropped, SchemaChanged, Upserted


class Mirror:
    """A copy of a table. Each row is a dict by column ID."""

    def __init__(self):
        self.schema = self.checkpoint = self.table_name = None
        self.ranges = set()
        self._rows = {}

    def rows(self):
        return sorted(tuple(row[column.id] for column in self.schema) for row in self._rows.values())

    def apply(self, event):
        match event:
            case SchemaChanged(schema, previous, table_name):
                if previous is None:
                    self._rows, self.ranges = {}, set()
                defaults = {column.id: event.default(column.name) for column in schema}
                self._rows = {key: {column_id: row.get(column_id, default) for column_id, default in defaults.items()}
                              for key, row in self._rows.items()}
                self.schema, self.table_name = schema, table_name
            case RangeDropped():
                names = self.schema.primary_keys()
                self._rows = {key: row for key, row in self._rows.items()
                              if not event.contains(dict(zip(names, key, strict=True)))}
                self.ranges.discard(event.encoded)
            case RangeAdded():
                self.ranges.add(event.encoded)
            case Upserted(rows):
                assert rows.schema == self.schema
                ids, key_count = [column.id for column in self.schema], self.schema.key_column_count
                self._rows.update((row[:key_count], dict(zip(ids, row, strict=True))) for row in rows.tuples())
            case Deleted(keys):
                for key in keys.tuples():
                    self._rows.pop(key, None)
            case Checkpoint():
                self.checkpoint = event[:]      # as plain text
            case _:
                raise AssertionError(f"unknown event {event!r}")
        return event

    def catch_up(self, table):
        """Apply all events since the last checkpoint, and return them."""
        with table.changes(self.checkpoint, follow=False) as stream:
            return [self.apply(event) for event in stream]

    def apply_until(self, stream, kind):
        """Apply the events up to the next one of a kind, and return that."""
        return next(event for event in map(self.apply, stream) if isinstance(event, kind))


def kinds(events):
    return [type(event).__name__ for event in events]
