"""A native object that `__new__` alone made is refused, or raises when it is used. It never crashes the interpreter."""
import subprocess
import sys
from pathlib import Path

import pytest

from kudu_storage._native.rows import ColumnBlock

# In a process of its own, whose last line of output names what crashed it.
USE_ALL = """
import contextlib, copy, importlib, itertools, pathlib, pickle, types
import consensus, kudu_storage

def native_classes():
    for package in (kudu_storage, consensus):
        root = pathlib.Path(package.__file__).parent
        for path in sorted(root.rglob("*.so")):
            name = ".".join(path.relative_to(root.parent).parts).partition(".cpython")[0]
            members = vars(importlib.import_module(name)).values()
            yield from (member for member in members if isinstance(member, type) and member.__module__ == name)

def uses(kind):
    for use in (copy.copy, copy.deepcopy, pickle.dumps, repr, hash, len, next, memoryview):
        yield use.__name__, use
    for name, member in vars(kind).items():
        if isinstance(member, types.GetSetDescriptorType):
            yield name, member.__get__
        elif callable(member) and (not name.startswith("_") or name.startswith("__arrow")):
            yield name, member

for kind in native_classes():
    for name, use in uses(kind):
        print(kind.__name__, name, flush=True)
        for count in range(4):
            for arguments in itertools.product((0, b"a", [], [b"a"]), repeat=count):
                with contextlib.suppress(Exception):
                    use(kind.__new__(kind), *arguments)
"""


@pytest.mark.slow
def test_no_bare_object_crashes_when_it_is_copied_read_or_called(tmp_path: Path) -> None:
    # Some methods take 0 for a descriptor, and b"a" for a path.
    done = subprocess.run([sys.executable, "-c", USE_ALL], stdin=subprocess.DEVNULL, cwd=tmp_path, capture_output=True,
                          text=True, timeout=120)
    assert done.returncode == 0, (done.stdout.splitlines()[-1:], done.stderr)
    assert "ColumnBlock copy" in done.stdout
    assert "Exception ignored" not in done.stderr


def test_there_is_no_block_without_buffers() -> None:
    with pytest.raises(TypeError, match="come from scans"):
        ColumnBlock.__new__(ColumnBlock)
