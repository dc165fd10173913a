"""What released versions promised: programs written against them go on working, and what they stored opens whole."""
from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from support.fixtures import fixtures_root

SHARED = fixtures_root()
CHECKS = sorted(path for pattern in ("*/api_check.py", "*/stored/stored_check.py")
                for path in (SHARED / "released").glob(pattern)) if SHARED is not None else []


@pytest.mark.parametrize("check", CHECKS or [None], ids=lambda path: path and path.stem)
def test_the_promises_of_a_release_hold(check: Path | None, tmp_path: Path) -> None:
    if check is None:
        pytest.skip("there are no files of released versions: KUDU_STORAGE_SHARED names no folder with released/")
    done = subprocess.run([sys.executable, str(check)], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
