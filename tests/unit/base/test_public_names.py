"""The servers and the local cluster can be imported from `consensus`, which loads them on first use."""
from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import sys, consensus
homes = {"TabletServer": "kudu_servers.tserver.server", "Master": "kudu_servers.master.server",
         "LocalCluster": "kudu_servers.local.cluster"}
assert set(homes) <= set(dir(consensus)) and not set(homes.values()) & set(sys.modules)
assert all(getattr(consensus, name) is getattr(sys.modules[home], name) for name, home in homes.items())
assert {name: getattr(consensus, name).__module__ for name in homes} == {
    name: home.replace("kudu_servers", "consensus") for name, home in homes.items()}
"""


@pytest.mark.slow
def test_servers_are_listed_and_imported_lazily() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
