"""Replicas with flushed stores, logs collected behind them and schemas changed over them, from the recordings."""
import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
from support.files import truth
from support.fixtures import NO_RECORDINGS, fixtures_root

from kudu_storage.tablet.bootstrap.log_replay import replay


def cases() -> list[Any]:
    root = fixtures_root()
    manifest = root / "kudu-fixtures" / "manifest.json" if root is not None else None
    if manifest is None or not manifest.exists():
        return [pytest.param({}, manifest, marks=pytest.mark.skip(reason=NO_RECORDINGS))]
    return [pytest.param(case, manifest.parent, id=case["case"])
            for case in json.loads(manifest.read_text(encoding="utf-8"))["cases"] if case.get("data_dirs_kept")]


@pytest.mark.parametrize(("case", "directory"), cases())
def test_rows_and_checksums_are_those_of_the_server(case: dict[str, Any], directory: Path) -> None:
    found: dict[str, list[str]] = defaultdict(list)
    floats: dict[str, set[str]] = {}
    for facts in case["replicas"]:
        root = directory / case["case"] / facts["server"]
        result = replay(root, facts["tablet"], data_dirs=[root])
        assert result.report.problems == [] and result.tablet is not None
        assert result.report.checksum == facts["ksck_checksum"]
        floats[facts["table"]] = truth.float_columns(result.tablet)
        found[facts["table"]] += truth.comparable(truth.json_rows(result.tablet), floats[facts["table"]])
    for table in case["tables"]:
        reported = truth.truth_rows(directory / table["rows_file"])
        assert sorted(found[table["name"]]) == sorted(truth.comparable(reported, floats[table["name"]]))
