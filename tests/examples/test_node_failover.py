"""examples/node_failover.py, as a new user runs it."""
import os
import re
import subprocess
import sys

import pytest
from support.waiting import TEST_S
from support.web_servers import EXAMPLES

pytestmark = pytest.mark.real_time


def test_the_demo_loses_no_row_and_leaves_nothing_behind(tmp_path):
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    done = subprocess.run([sys.executable, EXAMPLES / "node_failover.py"], cwd=tmp_path, env=environment,
                          capture_output=True, text=True, timeout=TEST_S, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    (leader,) = re.findall(r"Killing the leader, node (\w)", done.stdout)
    assert {leader, *re.findall(r"Node (\w) goes on writing", done.stdout)} == set("abc")
    assert f"Node {leader} has refilled itself" in done.stdout
    counts = re.findall(r"has (\d+) of the (\d+) acknowledged rows", done.stdout)
    assert counts == [(counts[0][1],) * 2] * 3 and int(counts[0][1]) >= 800
    assert not list(tmp_path.iterdir())
