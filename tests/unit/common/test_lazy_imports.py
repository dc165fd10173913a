"""The package leaves the import system alone, so a program may make all of its imports lazy."""
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import sys

hooks = [*sys.meta_path, *sys.path_hooks]
from kudu_storage import Log, Tablet, schema_of

with Log.open("log", create=True) as log:
    log.append(b"one").wait()
    assert [bytes(entry) for entry in log.read()] == [b"one"]
with Tablet.open("tablet", create=schema_of({"id": "int64 key", "name": "string"})) as tablet:
    tablet.insert({"id": 1, "name": "one"})
    tablet.flush()
    assert tablet.to_dicts() == [{"id": 1, "name": "one"}]
import csv

assert csv.QUOTE_ALL == 1 and hooks == [*sys.meta_path, *sys.path_hooks]
"""


def test_logs_and_tablets_work_when_all_imports_are_lazy(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-X", "lazy_imports=all", "-c", PROGRAM], cwd=tmp_path, check=True)
