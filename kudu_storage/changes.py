"""Change streams: the events and checkpoints that `table.changes()` yields.

    for event in table.changes(since=stored_checkpoint):
        match event:
            case Upserted(rows): ...
            case Deleted(keys): ...
            case Checkpoint(): ...
"""
from kudu_storage.table.changes.checkpoints import Checkpoint
from kudu_storage.table.changes.events import Deleted, Event, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.table.changes.iterator import ChangeStream
lazy from kudu_storage.client.change_stream import AsyncChangeStream

__all__ = ["AsyncChangeStream", "ChangeStream", "Checkpoint", "Deleted", "Event", "RangeAdded", "RangeDropped",
           "SchemaChanged", "Upserted"]
