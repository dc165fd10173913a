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

PREVIOUS_RELEASE = "51fcce59"       # 0.5.0
# Test id -> reason. The test must expect a wrong result that has been corrected, or a refusal of what works now.
NO_LONGER_APPLY: dict[str, str] = {}
# (file, old text, new text), for tests that observe a mechanism which has been replaced. They keep their other claims.
ADAPTED = [
    # These three expect a refusal of what works now: bytes for a string, and a time without a zone.
    ("tests/unit/embedded/test_tablet.py", '"name": b"x"}', '"name": 5}'),
    ("tests/unit/common/test_schema_builder.py", 'kudu.string, default=b"x"', "kudu.string, default=5"),
    ("tests/unit/embedded/test_frames.py", ' ("at", datetime.datetime(2020, 1, 1), "no time zone"),', ""),
    # This one has a frame store a day on which all reads of its row failed. Only a column that a scan has marked may.
    ("tests/unit/query/test_same_conversions.py", '.cast("date32")}))',
     '.cast("date32")}, pyarrow.schema([pyarrow.field("day", "date32", metadata={"kudu.type": "DATE"})])))'),
    # This one lists the blocking methods that asyncio does not need, and cannot know a later one.
    ("tests/local/test_asyncio_client.py", '"read_next_batch_tuples"}', '"read_next_batch_tuples", "rows"}'),
    # This one compares its release's manual with all methods, which must leave out the later ones.
    ("tests/unit/docs/test_table_differences.py", 'if not name.startswith("_")', 'if f"`{name}`" in PAGE.read_text()'),
    # These two have a race instead: on newer Pythons, a call can have ended before it is cancelled.
    ("tests/unit/embedded/test_async_tablet.py",
     "cancelled.cancel()\n        assert [key async",
     "taken = [] if cancelled.cancel() else [key for key, _ in cancelled.result()]\n        assert taken + [key async"),
    ("tests/unit/embedded/test_async_tablet.py",
     "closing.cancel()\n        await asyncio.wait([closing])\n        assert closing.cancelled()",
     "in_time = closing.cancel()\n        await asyncio.wait([closing])\n"
     "        assert closing.cancelled() == in_time"),
    # This one deletes segments in place of log GC, which a log now reports as a loss. Log GC itself no longer leaves
    # a gap in the archive unless it is told to.
    ("tests/unit/replay/test_archived_logs.py",
     'for sequence in 1, 2:\n        os.unlink(f"log/wal-{sequence:09d}")',
     'with Log.open("log") as log:\n        log.reset_archive()\n        assert log.gc().segments == 2'),
    # These two set their faults up through private attributes, which the log's backend has now.
    ("tests/unit/embedded/shared/test_shared_exit.py", "first._log._writer", "first._backend.writable().writer"),
    ("tests/unit/embedded/shared/test_shared_processes.py", "first._log._files", "first._backend.writable()._files"),
    # This one finds the extension modules by their file names, most of which now begin with an underscore.
    ("tests/unit/native/test_pickling.py", 'root.rglob("[!_]*.so")',
     '(*root.rglob("[!_]*.so"), *root.rglob("_extension.*.so"))'),
    # This one uses an argument that Python has only since 3.11.4.
    ("tests/local/test_backup.py", ', filter="data")', ")"),
    # This one does not quote Python's path, which has a space in the checks.
    ("tests/local/test_operations_guide.py", "unit.replace(PROGRAM, sys.executable)",
     "unit.replace(PROGRAM, repr(sys.executable))")]
HARMLESS_SKIPS = {"permissions do not bind root", "a read-only mount needs root", "only root can become another user",
                  "only root can give files to another user"}

HERE = Path(__file__).resolve().parent
BUILD = Path(kudu_storage.__file__).resolve().parents[1]


class Group(NamedTuple):
    pattern: str            # A file belongs to the first group that matches it.
    cases_min: int          # A fault in the selection must not leave a group nearly empty.
    markers: str = "not interop"


GROUPS = {
    "samples": Group("tests/unit/docs/test_*.py", 18),
    "embedded": Group("tests/unit/embedded/test_*.py", 350),
    "unit": Group("tests/unit/**/test_*.py", 650),
    "local-a-to-l": Group("tests/local/test_[a-l]*.py", 60),
    "local-m-to-z": Group("tests/local/test_*.py", 120),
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
