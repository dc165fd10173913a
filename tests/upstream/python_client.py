"""Runs the tests of Kudu's own Python client on this package: our client, and our servers.

    KUDU_SRC=/path/to/kudu python tests/upstream/python_client.py [--real] [--faults] [ARGUMENTS OF PYTEST]

KUDU_SRC is a checkout of Kudu at the tag of the release that .ci/fetch-kudu fetches: the tests are read from there, and
`import kudu` in them is `import kudu_storage.client as kudu`. They need pandas, pytz and six.
With `--real` the servers are Kudu's. With `--faults` tables get three replicas, and a server is
killed or paused every few seconds.
"""
import importlib
import os
import sys
import tempfile
import types
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests")]

from faults import with_faults  # noqa: E402
from harness import sources, write_kudu_tool  # noqa: E402

from kudu_storage.client import install_as_kudu  # noqa: E402


def stand_in(directory: Path) -> None:
    """Let `kudu` and its modules be ours, and `kudu.tests` those of the checkout."""
    install_as_kudu()
    tests = types.ModuleType("kudu.tests")
    tests.__path__ = [str(directory)]
    sys.modules["kudu.tests"] = tests


def main(arguments: list[str], home: Path) -> int:
    directory = sources("python/kudu/tests")
    write_kudu_tool(home, "real" if "--real" in arguments else "ours")
    arguments = [argument for argument in arguments if argument != "--real"]
    os.environ["KUDU_BUILD"] = str(home)
    stand_in(directory)
    done: list[str] = []
    if arguments[:1] == ["--faults"]:
        del arguments[0]
        done = with_faults(importlib.import_module("kudu.tests.common").KuduTestBase)
    files = [str(path) for path in sorted(directory.glob("test_*.py"))]
    chosen = [argument for argument in arguments if argument.endswith(".py") or "::" in argument]
    given = [argument if "/" in argument else str(directory / argument) for argument in chosen] or files
    others = [argument for argument in arguments if argument not in chosen]
    result = pytest.main(
        ["-p", "no:cacheprovider", "--import-mode=importlib", f"--rootdir={directory}", "-c", os.devnull,
         *others, *given])
    if done:
        print("faults:", ", ".join(f"{count} x {fault}" for fault, count in sorted(Counter(done).items())))
    return result


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(main(sys.argv[1:], Path(temporary)))
