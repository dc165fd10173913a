"""The manual's typed samples pass mypy and pyright."""
from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kudu_storage

pytestmark = pytest.mark.real_time
ROOT = Path(__file__).resolve().parents[3]
PAGES = ("README.md", "docs/protocols.md", "docs/objects.md")
SAMPLE = '''
from dataclasses import dataclass
from datetime import timedelta
from typing import assert_type

from kudu_storage import AsyncTableProtocol, AsyncTablet, Log, TableProtocol, Tablet
from kudu_storage.client import Table, aio

@dataclass
class User:
    id: int

def blocking(table: Tablet | Table | TableProtocol) -> TableProtocol:
    table.insert(User(1), timeout="500ms")
    table.get(1, timeout=timedelta(seconds=1))
    table.changes(timeout="5s")
    table.scan().resume(table.scan().ordered().position)
    assert_type(table.get_object(User, 1, timeout="1s"), User | None)
    assert_type(table.scan().to_objects(User), list[User])
    for row in table.scan().rows():
        print(row["id"], dict(row)["id"], row[0])
    table.insert(1)                                     # wrong
    table.count().upper()                               # wrong
    return table

async def awaited(table: AsyncTablet | aio.Table | AsyncTableProtocol) -> AsyncTableProtocol:
    await table.insert(User(1), timeout="500ms")
    assert_type(await table.insert_many([User(1), {"id": 2}], timeout="1s"), int)
    assert_type(await table.scan().ordered().to_objects(User), list[User])
    await table.get(1, timeout=[])                      # wrong
    return table

Tablet.open("data", shared=True, timeout="5s").transaction(timeout="500ms")
Tablet.open("data").new_session(timeout="1s").flush()
Log.open("log", shared=True, timeout="5s").append(b"").wait(timeout="500ms")
aio.connect("127.0.0.1:7051", write_timeout="5s")
'''


@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_a_type_checker_finds_only_the_deliberate_mistakes(checker: str, tmp_path: Path) -> None:
    pytest.importorskip("fastapi")
    module = pytest.importorskip(checker)
    for page in PAGES:
        blocks = re.findall(r"^```python\n(.*?)^```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
        (tmp_path / f"{Path(page).stem}.py").write_text("".join(blocks))
    shutil.copy(ROOT / "examples/notes_service.py", tmp_path)
    (tmp_path / "sample.py").write_text(SAMPLE)
    if checker == "mypy":
        command = [sys.executable, "-m", "mypy", "--strict", "--disable-error-code=import-untyped"]
    elif shutil.which("node"):      # The package's own launcher would look for a newer version on the internet.
        command = ["node", str(Path(module.__file__).with_name("dist") / "index.js"), "--pythonpath", sys.executable]
    else:
        pytest.skip("pyright needs node")

    checked = subprocess.run([*command, "."], cwd=tmp_path, capture_output=True, text=True,
                             env={**os.environ, "PYTHONPATH": str(Path(kudu_storage.__file__).parents[1])})

    found = set(re.findall(r"(\w+\.pyi?:\d+):(?:\d+ -)? error:", checked.stdout))
    wrong = {f"sample.py:{number}" for number, line in enumerate(SAMPLE.split("\n"), 1) if "# wrong" in line}
    assert found == wrong, checked.stdout + checked.stderr
