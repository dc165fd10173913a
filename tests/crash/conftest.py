"""Counts of what the crash and fault tests went through, and directories in memory."""
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.files.crash_disk import scratch_root
from support.plugins.crash_counts import COUNTS, Counts


@pytest.fixture(scope="module")
def counts(pytestconfig: pytest.Config) -> Iterator[Counts]:
    yield (counts := Counts())
    pytestconfig.stash[COUNTS] = counts


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """In memory if possible: what the disk would do is computed here, and a real one only makes the tests slow."""
    with tempfile.TemporaryDirectory(prefix="crash-", dir=scratch_root()) as path:
        yield Path(path)
