"""What docs/quickstart.md and docs/client.md tell people to type, on a real cluster."""
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster

RUNNER = Path(__file__).resolve().parents[1] / "unit/docs/test_docs_samples.py"


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster")) as found:
        yield found


@pytest.mark.parametrize("page", ["docs/quickstart.md", "docs/client.md", "docs/lookups.md"])
def test_the_samples_run_as_they_stand_there(page: str, cluster: MiniCluster, tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, RUNNER, page], cwd=tmp_path, capture_output=True, text=True, timeout=120,
                          check=False, env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
                                            "KUDU_MASTER": cluster.master_address})
    assert done.returncode == 0, done.stdout + done.stderr
