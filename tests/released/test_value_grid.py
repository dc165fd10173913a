"""What an earlier release did with a value, this build does too, or the notes on upgrading name the wrong result."""
from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from released.earlier_build import COMPARING_COMMIT, SHARING_COMMIT, earlier_packages

import kudu_storage

pytestmark = [pytest.mark.real_time, pytest.mark.frames]

HERE = Path(__file__).resolve().parent
RELEASES = {"0.5.0": COMPARING_COMMIT, "0.6.0": SHARING_COMMIT}
# The words of those notes for a corrected result, and the names of the outcomes that they excuse.
CORRECTED = {
    "SQL takes a time without a zone as UTC": r"sql .* \| unixtime_micros \| (naive|naive text|date|numpy)",
    "`seen < ?` missed a row of the same microsecond": r"sql (select|delete) < \| unixtime_micros \| nanoseconds",
    "0.5.0 truncated a scan's bound": r"(lower|upper) bound \| (int8 \| (decimal )?fraction|varchar \| too long"
                                      r"|date \| (aware|naive|other zone))",
    "rounded a predicate's number to the nearest": r"predicate (<|=|>=) \| double \| long (int|decimal)",
    "rounded text such as `id < '7.4'` to the nearest": r"sql delete < \| \w+ \| text fraction",
    "`WHERE id = '7.6'`": r"sql delete = \| \w+ \| text fraction",
    "0.5.0 cut them off, and so stored or matched another time":
        r"sql (cell|key|delete =) \| unixtime_micros \| nanoseconds.*",
    "A frame's UUIDs are text in a string column": r"frame (cell|key) \| string \| uuid",
    'Text such as `"nein"` fits no bool': r"(session|asyncio) cell \| bool \| nein",
}
# Operations that give one result wherever they take the value. DuckDB compares floats and UUIDs by rules of its own.
ALIKE = [("predicate <", "sql select <", "upper bound"), ("predicate >=", "lower bound"),
         ("predicate =", "sql select ="), ("predicate >", "sql select >"),
         *([f"{way} {what}" for way in ("row", "session", "asyncio", "frame", "sql")] for what in ("cell", "key"))]
EXACT_TYPES = ("int8", "decimal", "varchar", "date", "unixtime_micros")


def grids_of(builds, directory):
    """Run the grid on all builds at once, in a zone that is not UTC."""
    libraries = Path(pytest.importorskip("pandas").__file__).parents[1]
    with ExitStack() as stack:
        runs = {}
        for name, packages in builds.items():
            (place := directory / name).mkdir()
            runs[name] = stack.enter_context(subprocess.Popen(
                [sys.executable, HERE / "value_grid.py", place], cwd=place, stdout=subprocess.PIPE,
                env={**os.environ, "TZ": "America/New_York", "PYTHONPATH": f"{packages}{os.pathsep}{libraries}"}))
        printed = {name: json.loads(run.communicate()[0]) for name, run in runs.items()}
    for name, packages in builds.items():
        assert Path(printed[name]["package"]).resolve().is_relative_to(packages.resolve())
    return {name: one["outcomes"] for name, one in printed.items()}


def disagreements(grid):
    results = {}
    for name, result in grid.items():
        _, operation, kind, value = name.split(" | ")
        for group, operations in enumerate(ALIKE):
            if operation in operations and kind in EXACT_TYPES and result is not None:
                results.setdefault((group, kind, value), {})[name] = result
    return [found for found in results.values() if len(set(found.values())) > 1]


def test_values_give_the_results_of_earlier_releases_or_a_named_correction(tmp_path):
    pytest.importorskip("duckdb")
    builds = {version: earlier_packages(commit) for version, commit in RELEASES.items()}
    grids = grids_of({**builds, "now": Path(kudu_storage.__file__).parents[1]}, tmp_path)
    now, unexplained, used = grids.pop("now"), {}, set()
    for version, grid in grids.items():
        assert grid.keys() == now.keys() and sum(result is not None for result in grid.values()) > len(grid) / 2
        for name, result in grid.items():
            if result not in (None, now[name]):
                excuses = {words for words, names in CORRECTED.items() if re.fullmatch(rf"\w+ \| {names}", name)}
                used |= excuses
                if not excuses:
                    unexplained[name] = f"{result} in {version}, and now {now[name] or 'a refusal'}"
    assert not unexplained
    assert used == CORRECTED.keys()
    upgrading = " ".join(word for page in ("docs/upgrading.md", "docs/reference/earlier_upgrades.md")
                         for word in (HERE.parents[1] / page).read_text().split())
    assert not [words for words in CORRECTED if words not in upgrading]
    assert not disagreements(now)
