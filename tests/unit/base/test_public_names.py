"""`kudu_servers` lists the servers and the local cluster, and loads them on first use."""
import subprocess
import sys

import pytest

PROGRAM = """
import sys, kudu_servers
homes = {"TabletServer": "kudu_servers.tserver.server", "Master": "kudu_servers.master.server",
         "LocalCluster": "kudu_servers.local.cluster"}
assert set(homes) <= set(dir(kudu_servers)) and not set(homes.values()) & set(sys.modules)
assert all(getattr(kudu_servers, name) is getattr(sys.modules[home], name) for name, home in homes.items())
"""


@pytest.mark.slow
def test_servers_are_listed_and_imported_lazily() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
