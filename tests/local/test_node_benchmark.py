"""The benchmark of nodes runs. Its figures are not judged."""
import os
import re
import subprocess
import sys
from pathlib import Path

from support.waiting import TEST_S

BENCH = Path(__file__).parents[2] / "bench"


def test_all_parts_print_figures_without_dqlite_and_leave_no_files(tmp_path):
    done = subprocess.run([sys.executable, BENCH, "node.run", "--rounds", "1", "--seconds", "0.05", "--mib", "1",
                           "--rows", "1000", "--dir", tmp_path], env={**os.environ, "PATH": str(tmp_path)},
                          capture_output=True, text=True, timeout=TEST_S)
    assert done.returncode == 0, done.stderr
    assert "skipping dqlite" in done.stderr and "dqlite" not in done.stdout
    for name in ("follower, 64 in flight: writes/s", "follower, local: mean us", "ms", "the member's peak MiB",
                 "CPU us/write", "a process that does not serve"):
        assert re.search(rf"^  {name} +\d", done.stdout, re.MULTILINE), done.stdout
    assert not list(tmp_path.iterdir())
