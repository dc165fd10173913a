"""Where the large recordings of real Kudu servers are. They are not part of the repository."""
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

VARIABLE = "KUDU_STORAGE_RECORDINGS"
DIRECTORIES = ("kudu-fixtures", "kudu-fixtures-disk")
NO_RECORDINGS = f"needs the recordings of real Kudu: set {VARIABLE} to their directory"


def fixtures_root() -> Path | None:
    """Return the directory that KUDU_STORAGE_RECORDINGS names, or None if the variable is not set."""
    named = os.environ.get(VARIABLE)
    if not named:
        return None
    root = Path(named).resolve()
    if not all((root / name).is_dir() for name in DIRECTORIES):
        raise FileNotFoundError(f"{VARIABLE} names {root}, which must contain {' and '.join(DIRECTORIES)}")
    return root


needs_recordings = pytest.mark.skipif(fixtures_root() is None, reason=NO_RECORDINGS)


def recorded(cases: Sequence[Any], width: int = 1) -> Sequence[Any]:
    """Return parameters that come from the recordings. Without those, return one skipped case of `width` values."""
    if fixtures_root() is None:
        return [pytest.param(*[None] * width, id="recordings", marks=needs_recordings)]
    assert cases, f"{VARIABLE} names a directory that has no recordings for this test"
    return cases
