"""What is known about a state machine's own files beyond their index. Does blocking I/O."""
from kudu_storage.fs import Disk
from kudu_storage.wal.loss_record import record_losses


class StateRecord:
    """Writes those facts into the record of the log in `directory`. All methods may raise DiskError."""

    def __init__(self, directory: str, disk: Disk) -> None:
        self._directory, self._disk = directory, disk

    def begin_load(self) -> None:
        record_losses(self._directory, self._disk, is_loading=True)

    def end_load(self) -> None:
        record_losses(self._directory, self._disk, is_loading=False)

    def set_outgrown_bytes(self, size_bytes: int) -> None:
        record_losses(self._directory, self._disk, outgrown_bytes=size_bytes)
