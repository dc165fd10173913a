"""The files beside a log's segments, for a scrub. They have a few KiB, so no rate applies to them."""
import contextlib
import os

from kudu_storage.errors import BadChecksum
from kudu_storage.fs.files.kinds import Loss, Place, kind_of
from kudu_storage.fs.files.verdict import FileState, State
from kudu_storage.wal.log_files import small_faults, verdict_of
from kudu_storage.wal.scrub.items import Item
from kudu_storage.wal.scrub.reader import DiskReader


def stored_faults(directory: str) -> list[FileState]:
    """Judge the files as the disk has them. Raises as verdict_of(), and OSError."""
    reader = DiskReader(None, lambda _: None)
    for name in os.listdir(directory):
        kind = None if name.startswith("wal-") else kind_of(Place.LOG, name)
        if kind is not None and kind.loss in (Loss.REOPENING, Loss.OWNER):
            with contextlib.suppress(OSError):      # The verdict meets the same error.
                reader.reload(os.path.join(directory, name))
    return small_faults(verdict_of(directory))


def small_files_item(directory: str) -> Item:
    """The log is in use, so a file may be empty or missing for a moment, and a read may see half of a write."""
    def verify(_: DiskReader) -> None:
        for fault in stored_faults(directory):
            if fault.state not in (State.EMPTY, State.MISSING) and fault in verdict_of(directory).faults:
                raise BadChecksum(f"the file is {fault.state.value}. {fault.kind.meaning}", path=fault.path)

    return Item("small files", verify)
