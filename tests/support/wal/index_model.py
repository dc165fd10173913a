"""The log index that a directory's segments must have, computed slowly from the format's specification."""
import struct
from pathlib import Path

from support.wal import wal_format as spec

from kudu_storage.common.protos import message_class
from kudu_storage.wal.log_index import SLOT_BYTES, SLOTS_PER_CHUNK, chunk_name

Slots = dict[int, tuple[int, int, int]]


def slots_of(directory: Path) -> Slots:
    """An operation voids the slots from its index on."""
    slots: Slots = {}
    for data in map(Path.read_bytes, sorted(directory.glob("wal-*"))):
        segment = spec.parse_segment(data)
        for batch in spec.read_batches(data, segment)[0]:
            entries = message_class("kudu.log.LogEntryBatchPB").FromString(batch.data).entry
            for at in (entry.replicate.id for entry in entries if entry.type == 1):
                while slots and next(reversed(slots)) >= at.index:
                    slots.popitem()
                slots[at.index] = (at.term, segment.header.sequence_number, batch.offset)
    return slots


def put_slot(path: Path, slot: int, fields: tuple[int, int, int]) -> None:
    with open(path, "r+b" if path.exists() else "w+b") as file:
        file.seek(slot * SLOT_BYTES)
        file.write(struct.pack("<qQQ", *fields))


def write_index(directory: Path) -> None:
    for index, fields in slots_of(directory).items():
        put_slot(directory / chunk_name(index // SLOTS_PER_CHUNK), index % SLOTS_PER_CHUNK, fields)
