"""The settings of a block manager. Pure."""
from typing import NamedTuple

from kudu_storage.common.limits import (
    BLOCK_BUFFER_BYTES,
    CONTAINER_BYTES_MAX,
    CONTAINER_PREALLOCATE_BYTES,
    CONTAINER_RECORDS_MAX,
)


class BlockOptions(NamedTuple):
    """Settings of the log block manager. The file block manager uses only `idle_files_max`.

    Attributes:
        preallocate_bytes: The step by which data files grow; 0 disables preallocation.
        buffer_bytes: How much of a block is buffered in memory before it reserves a container.
        container_bytes_max, container_records_max: The limits at which a container is full.
        idle_files_max: The number of unused files kept open for future readers.
    """

    preallocate_bytes: int = CONTAINER_PREALLOCATE_BYTES
    buffer_bytes: int = BLOCK_BUFFER_BYTES
    container_bytes_max: int = CONTAINER_BYTES_MAX
    container_records_max: int = CONTAINER_RECORDS_MAX
    idle_files_max: int = 256
