"""The previous release's public-API tests and documentation samples pass on this build (README.md)."""
from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import pytest
from released.public_tests import PACKAGES, reduce_to_public_tests

import kudu_storage

pytestmark = [pytest.mark.real_time, pytest.mark.frames]

PREVIOUS_RELEASE = "d5385fcd"       # 0.6.0
# Test id -> reason. The test must expect a wrong result that has been corrected, or a refusal of what works now.
NO_LONGER_APPLY: dict[str, str] = {
    "tests/local/test_cell_rules.py::test_sql_says_when_it_takes_a_naive_time_in_a_zone":
        "SQL inherits no zone from the machine, so there is none to warn of",
    "tests/local/test_cell_rules.py::test_the_bound_of_a_partition_is_never_truncated":
        "such a bound works again, as in 0.5.0",
    **dict.fromkeys([
        "tests/interop/test_client.py::test_a_condition_never_becomes_another_one",
        "tests/local/test_cell_rules.py::test_sql_changes_no_row_for_a_value_that_duckdb_would_round",
        "tests/local/test_cell_rules.py::test_sql_refuses_rounded_text_beside_",
        "tests/unit/embedded/test_ordinary_values.py::test_text_that_is_not_exactly_a_time_is_refused"],
        "a bound between two values of its column works now"),
    **dict.fromkeys([f"tests/unit/wal/test_archive_record.py::{name}" for name in (
        "test_an_emptied_or_another_archive_gets_nothing_until_a_reset[plain-other]",
        "test_an_emptied_or_another_archive_gets_nothing_until_a_reset[shared-other]",
        "test_a_moved_archive_is_recognized_and_its_stale_copy_is_not")],
        "a log that is given another archive begins there again, as in 0.5.0")}
# (file, old text, new text), for tests that observe a mechanism which has been replaced. They keep their other claims.
ADAPTED = [
    # This one finds the extension modules by the sources beside it, which are deleted here. It gets those of the build.
    ("tests/unit/native/test_pickling.py", "from tidy.native_modules import EXTENSIONS",
     "import kudu_storage, pathlib; root = pathlib.Path(kudu_storage.__file__).parents[1]; "
     "EXTENSIONS = ['.'.join(path.relative_to(root).parts).partition('.cpython')[0] "
     "for path in root.glob('kudu_storage/**/*.so')]"),
    # This one compares all methods with a page of that release, which cannot list a later one.
    ("tests/unit/docs/test_table_differences.py", 'if not name.startswith("_")}',
     'if not name.startswith("_")} - {"get_range"}')]
HARMLESS_SKIPS = {"permissions do not bind root", "a read-only mount needs root", "only root can become another user",
                  "only root can give files to another user"}

HERE = Path(__file__).resolve().parent
BUILD = Path(kudu_storage.__file__).resolve().parents[1]


class Group(NamedTuple):
    pattern: str            # A file belongs to the first group that matches it.
    cases_min: int          # A fault in the selection must not leave a group nearly empty.
    markers: str = "not interop"


GROUPS = {
    "samples": Group("tests/unit/docs/test_*.py", 24),
    "embedded": Group("tests/unit/embedded/test_*.py", 450),
    "unit": Group("tests/unit/**/test_*.py", 1200),
    "local-a-to-l": Group("tests/local/test_[a-l]*.py", 75),
    "local-m-to-z": Group("tests/local/test_*.py", 125),
    "client": Group("tests/interop/test_client*.py", 28, "interop"),
}
GUARD = f'''
import importlib
import importlib.machinery
from pathlib import Path

import pytest


def pytest_configure(config):
    config.addinivalue_line("markers", "also_encrypted: runs only once here")


@pytest.fixture(scope="session", autouse=True)
def product_is_the_build_under_test(pytestconfig):
    for name in {(*PACKAGES, "pytest_kudu_storage")!r}:
        assert importlib.machinery.PathFinder.find_spec(name, [str(pytestconfig.rootpath)]) is None
        assert Path(importlib.import_module(name).__file__).resolve().is_relative_to({str(BUILD)!r})
'''


class Release(NamedTuple):
    tree: Path
    files: dict[str, list[Path]]        # by group


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Release:
    pytest.importorskip("pandas")
    try:
        archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE], cwd=HERE.parents[1], capture_output=True,
                                 check=True).stdout
    except (FileNotFoundError, subprocess.CalledProcessError):
        pytest.skip(f"needs git and the git history with the previous release, commit {PREVIOUS_RELEASE}")
    tree = tmp_path_factory.mktemp("release")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(tree)
    for name, old, new in ADAPTED:
        text = (tree / name).read_text()
        assert old in text, old
        (tree / name).write_text(text.replace(old, new))
    left = set(reduce_to_public_tests(tree, [group.pattern for group in GROUPS.values()], HERE.glob("*/api.json")))
    (tree / "tests/build_guard.py").write_text(GUARD)
    by_group = {}
    for name, group in GROUPS.items():
        by_group[name] = sorted(left.intersection(tree.glob(group.pattern)))
        left.difference_update(by_group[name])
    return Release(tree, by_group)


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.interop] if group.markers == "interop" else [])
                                  for name, group in GROUPS.items()])
def test_public_tests_of_the_previous_release_pass(name: str, release: Release,
                                                   tmp_path_factory: pytest.TempPathFactory) -> None:
    assert release.files[name], "no test was selected"
    directory = tmp_path_factory.mktemp(name)
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    # The full check keeps pandas and polars outside the environment.
    environment["PYTHONPATH"] += os.pathsep + str(Path(sys.modules["pandas"].__file__).parents[1])
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--full", "-n0", "-q", "--tb=short", "-p", "build_guard",
         "-m", f"{GROUPS[name].markers} and not slow",
         f"--basetemp={directory / 't'}", f"--junitxml={directory / 'results.xml'}",
         *(f"--deselect={test}" for test in NO_LONGER_APPLY), *release.files[name]],
        cwd=release.tree, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    results = ElementTree.parse(directory / "results.xml")
    assert len(list(results.iter("testcase"))) >= GROUPS[name].cases_min, done.stdout
    if reasons := {skipped.attrib["message"] for skipped in results.iter("skipped")} - HARMLESS_SKIPS:
        pytest.skip(f"no test failed, but some were skipped: {'; '.join(sorted(reasons))}")
