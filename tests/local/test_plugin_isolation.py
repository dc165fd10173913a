"""What one test does to the fixtures' cluster and tables does not reach the next test."""
import subprocess
import sys
from pathlib import Path

import pytest

from kudu_servers.local import LocalCluster
from kudu_storage.errors import InvalidArgument

LEAKING = """
import pytest
import kudu_storage.client as kudu

def test_makes_faults(kudu_session_cluster):
    kudu_session_cluster.pause(*kudu_session_cluster.masters)
    kudu_session_cluster.partition(kudu_session_cluster.tservers[0])

def test_makes_its_table_anew(kudu_session_cluster, kudu_table):
    assert not kudu_session_cluster.faults
    table = kudu_table({"id": "int64 key"}, name="stock", replicas=1)
    table.parent.new_table_alterer(table).rename("old").alter()
    table.parent.create_table("stock", table.schema, kudu.Partitioning().add_hash_partitions("id", 2), 1)
    table.parent.new_session("background").apply(table.new_update({"id": 1}))

@pytest.fixture(scope="class")
def degraded(kudu_session_cluster):
    kudu_session_cluster.pause(kudu_session_cluster.tservers[0])
    return kudu_session_cluster

class TestDegraded:
    @pytest.mark.parametrize("turn", [1, 2])
    def test_keeps_the_fault_of_its_fixture(self, degraded, turn):
        assert degraded.faults == {"tserver-1 is paused"}

def test_finds_nothing(kudu_cluster):
    assert not kudu_cluster.faults and kudu_cluster.connect().list_tables() == []
"""


def run_python(directory: Path, *arguments: str) -> str:
    """With the project's directory first on the path, as `python -m` usually has it."""
    return subprocess.run([sys.executable, "-c", "import runpy, sys; sys.path.insert(0, '.'); del sys.argv[0]; "
                           "runpy.run_module(sys.argv[0], run_name='__main__')", *arguments], cwd=directory, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=300).stdout


def test_faults_and_tables_end_with_the_test_or_fixture_that_made_them(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(LEAKING)
    said = run_python(tmp_path, "pytest")
    assert " 5 passed in " in said, said


def test_a_projects_own_consensus_package_stops_no_fixture_and_is_named_by_commands(tmp_path: Path) -> None:
    (tmp_path / "consensus").mkdir()
    (tmp_path / "consensus/__init__.py").touch()
    (tmp_path / "consensus/test_theirs.py").write_text("def test_a(kudu_cluster): pass\ndef test_b(): assert [1] == []")
    cause = f"{(tmp_path / 'consensus').resolve()} shadows the package `consensus` of kudu-storage"
    said = run_python(tmp_path, "pytest")
    assert "1 failed, 1 passed" in said and "Left contains one more item" in said, said
    assert cause in run_python(tmp_path, "kudu_storage", "quickstart")
    assert cause in run_python(tmp_path, "kudu_storage", "tserver", "run", "--help")


def test_an_unknown_client_option_is_refused_before_anything_starts() -> None:
    with pytest.raises(InvalidArgument, match=r"no option admin_timeout; try: admin_timeout_ms"):
        LocalCluster(client_options={"admin_timeout": 5})
