"""Replaces a segment by a copy with another end. Does blocking I/O."""
import itertools
import os
from collections.abc import Iterable
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage.common.limits import MIB
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import apply_cipher, content_offset, new_file
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.files.server_keys import key_for_reading
from kudu_storage.wal.reader import Segment

TEMPORARY_PREFIX: Final = ".kudutmp."
# Kudu and earlier releases remove this file before they append, as they do the manifest. See lineage.py.
PENDING_TRUNCATION: Final = kinds.PENDING_TRUNCATION.name


def rewrite_segment(segment: Segment, end_offset: int, tail: Iterable[bytes], disk: Disk, *,
                    target: str | None = None) -> None:
    """Durably and atomically replace what follows `end_offset` with `tail`. Raises DiskError or Truncated.

    The copy of an encrypted segment has a new file key. With `target`, the copy gets that path and the key of that
    directory, and the segment stays.
    """
    target = target or segment.path
    directory = os.path.dirname(target)
    header, cipher = new_file(None if segment.cipher is None else key_for_reading(directory))
    kept = (segment.read(at, min(MIB, end_offset - at))
            for at in range(content_offset(segment.cipher), end_offset, MIB))
    temporary = os.path.join(directory, f"{TEMPORARY_PREFIX}cut{segment.sequence:06d}")
    with replacing(target, disk, temporary=temporary) as fd:
        disk.pwrite(fd, header, 0)
        offset = len(header)
        for piece in itertools.chain(kept, tail):
            disk.pwrite(fd, apply_cipher(cipher, piece, offset), offset)
            offset += len(piece)
    disk.sync_dir(directory)
