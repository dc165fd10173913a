"""Tells whether two consecutive segments are of one history of their log. Opens nothing.

Two copies of a log that are both written use the same sequence numbers, terms and indexes again. So each writer draws a
random id, and its segment headers carry that id and the id of the writer that it continues (docs/formats/wal.md).
Segments that Kudu or a release before 0.5.0 wrote have no writer, and fit any neighbour.
"""
import os
import struct
from typing import NamedTuple

lazy from google.protobuf.message import DecodeError

from kudu_storage._native.base import crc32c
from kudu_storage.common.protos import pb


class SegmentWriter(NamedTuple):
    """One opening of a log for writing. `previous_id` wrote the segment before `first_sequence`; 0 means unknown."""

    id: int
    first_sequence: int
    previous_id: int

    @classmethod
    def after(cls, sequence: int, previous: SegmentWriter | None) -> SegmentWriter:
        """Return a new writer that continues a log after the segment `sequence`, which `previous` wrote."""
        return cls(int.from_bytes(os.urandom(8)) or 1, sequence + 1, 0 if previous is None else previous.id)

    @property
    def _checksum(self) -> int:
        return crc32c(struct.pack("<3Q", *self))

    def header_field(self, *, is_sole_voter: bool = False) -> bytes:
        """Return the bytes that add this writer to a serialized LogSegmentHeaderPB."""
        writer = pb.SegmentWriterPB(id=self.id, first_sequence=self.first_sequence, previous_id=self.previous_id,
                                    checksum=self._checksum)
        extras = pb.SegmentHeaderExtrasPB(writer=writer, sole_voter=self.id if is_sole_voter else None)
        return extras.SerializeToString()


def writer_of(header: pb.LogSegmentHeaderPB) -> SegmentWriter | None:
    """Return the writer that a segment's header records, or None if it has none or that field is corrupt."""
    try:
        stored = pb.SegmentHeaderExtrasPB.FromString(header.SerializePartialToString()).writer
    except DecodeError:
        return None
    writer = SegmentWriter(stored.id, stored.first_sequence, stored.previous_id)
    return writer if writer.id and stored.checksum == writer._checksum else None


def writer_id_of(header: pb.LogSegmentHeaderPB) -> int:
    """Return 0 if it is unknown."""
    writer = writer_of(header)
    return 0 if writer is None else writer.id


def is_of_sole_voter(header: pb.LogSegmentHeaderPB) -> bool:
    """Return whether a segment records that its tablet's only voter has written it."""
    writer = writer_of(header)
    return writer is not None \
        and pb.SegmentHeaderExtrasPB.FromString(header.SerializePartialToString()).sole_voter == writer.id


def continues(before: pb.LogSegmentHeaderPB, after: pb.LogSegmentHeaderPB) -> bool:
    """Return False if the headers of two consecutive segments prove that they are of different histories."""
    earlier, later = writer_of(before), writer_of(after)
    if earlier is None or later is None or earlier.id == later.id:
        return True
    return later.previous_id == earlier.id and later.first_sequence == after.sequence_number
