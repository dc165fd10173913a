"""The pytest plugin, in runs of pytest on other projects' tests."""
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from kudu_servers.local.tables import schema_of
from kudu_storage.errors import InvalidArgument

GUIDE = Path(__file__).resolve().parents[2] / "docs/testing.md"
CARELESS = """
def test_fails_and_leaves_a_mess(kudu_cluster, kudu_table):
    table = kudu_table({"id": "int32 key"})
    table.parent.new_table_alterer(table).rename("renamed").alter()
    table.parent.delete_table(kudu_table({"id": "int32 key"}).name)
    table.parent.close()
    kudu_cluster.restart(kudu_cluster.tservers[0])
    kudu_cluster.kill_leader()
    kudu_cluster.pause(kudu_cluster.tservers[1])
    kudu_cluster.partition(*kudu_cluster.servers)
    assert False

def test_finds_no_mess(kudu_cluster, kudu_session_cluster, kudu_table):
    assert kudu_cluster is kudu_session_cluster
    assert kudu_table({"id": "int32 key"}, name="new", replicas=3).parent.list_tables() == ["new"]
"""
UNCONCERNED = """
import sys

def test_nothing_is_loaded_or_rewritten(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("kudu_storage")
    assert not {"kudu_storage", "consensus", "kudu_servers"} & sys.modules.keys()
    import kudu_storage.errors
    assert type(kudu_storage.errors.__loader__).__name__ == "SourceFileLoader"
"""


def run_pytest(directory: Path, tests: str) -> str:
    (directory / "test_theirs.py").write_text(tests)
    (directory / "tmp").mkdir()
    done = subprocess.run([sys.executable, "-m", "pytest", "--strict-markers", "-Werror", "-rs"], cwd=directory,
                          text=True,
                          env={**os.environ, "TMPDIR": str(directory / "tmp"), "KUDU_BIN_DIR": str(directory)},
                          stdout=subprocess.PIPE, timeout=300)
    assert not os.listdir(directory / "tmp")
    return done.stdout


def test_the_guides_tests_pass_and_a_failed_one_shows_logs_and_harms_no_other(tmp_path: Path) -> None:
    said = run_pytest(tmp_path, "".join(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)) + CARELESS)
    assert " 1 failed, 4 passed, 1 skipped in " in said, said
    assert "needs Apache Kudu's servers" in said
    assert said.partition("Captured log of tserver-1")[2].count("listens on") == 1, "only what this test has caused"


def test_a_project_that_does_not_use_it_pays_nothing(tmp_path: Path) -> None:
    said = run_pytest(tmp_path, UNCONCERNED)
    assert " 1 passed in " in said, said


def test_columns_can_be_described_in_shorthand() -> None:
    schema = schema_of({"a": "INT64  key", "b": "varchar(20) key", "c": "decimal(9, 2) not null", "d": "string"})
    assert schema.primary_keys() == ["a", "b"]
    assert [schema[name].nullable for name in "abcd"] == [False, False, False, True]
    assert (schema["b"].type_attributes.length, schema["c"].type_attributes.scale) == (20, 2)


@pytest.mark.parametrize("text", ["int64", "", "int65 key", "int64 kee", "int64(3) key", "varchar key", 7])
def test_a_wrong_description_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument):
        schema_of({"a": text})
