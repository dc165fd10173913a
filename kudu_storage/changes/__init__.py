"""Change streams: the events and checkpoints that `table.changes()` yields.

    for event in table.changes(since=stored_checkpoint):
        match event:
            case Upserted(rows): ...
            case Deleted(keys): ...
            case Checkpoint(): ...

This package holds what the streams of a cluster's table and of an embedded tablet share. Opens nothing.
"""
from kudu_storage.changes.checkpoints import Checkpoint
from kudu_storage.changes.events import Deleted, Event, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.changes.iterator import ChangeStream

__all__ = ["ChangeStream", "Checkpoint", "Deleted", "Event", "RangeAdded", "RangeDropped", "SchemaChanged", "Upserted"]
