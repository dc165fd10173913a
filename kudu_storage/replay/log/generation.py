"""The hidden file beside a tablet's log that holds the generation of its latest superblock (superblock_age.A2)."""
from __future__ import annotations

import os
from typing import Final

from kudu_storage.wal.number_file import NumberFile

_NAME: Final = ".kudu-storage.superblock-generation"


def generation_file(log_directory: str | os.PathLike[str]) -> NumberFile:
    """Read the file. Raises OSError."""
    return NumberFile(os.path.join(log_directory, _NAME))
