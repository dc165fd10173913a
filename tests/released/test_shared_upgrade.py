"""Processes of the previous release and of this one do not share a log or a tablet, and take over each other's."""
import os
import subprocess
import sys

import pytest
from released.earlier_build import earlier_packages
from support.waiting import WAIT_S

pytestmark = pytest.mark.real_time

# It writes its name, prints all names, and keeps the store open until its input ends.
WORKER = """
import sys
import kudu_storage
from kudu_storage import Log, Tablet, schema_of

name, packages, kind = sys.argv[1:]
assert kudu_storage.__file__.startswith(packages)
if kind == "log":
    store = Log.open("store", create=True, shared=True, archive="archive")
    store.append(name.encode()).wait()
    print(*(payload.decode() for payload in store.payloads()), flush=True)
else:
    store = Tablet.open("store", create=schema_of({"name": "string key"}), shared=True, archive="archive")
    store.insert((name,))
    print(*(row[0] for row in store.get_range()), flush=True)
sys.stdin.read()
store.close()
"""


@pytest.mark.parametrize("ending", ["closed", "killed"])
@pytest.mark.parametrize("releases", [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_a_process_of_another_release_is_refused_until_the_first_has_ended(tmp_path, kind, releases, ending):
    def start(name, release):
        own = str(earlier_packages()) if release == "old" else ""
        return subprocess.Popen([sys.executable, "-c", WORKER, name, own, kind], cwd=tmp_path, text=True,
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                env={**os.environ, "PYTHONPATH": own} if own else None)

    with start("a", releases[0]) as first:
        assert first.stdout.readline() == "a\n"
        refusal = start("b", releases[1]).communicate(timeout=WAIT_S)[1]
        assert "incompatible release" in refusal and "stop the processes of the other release first" in refusal
        if ending == "killed":
            first.kill()
    assert start("c", releases[1]).communicate(timeout=WAIT_S)[0] == "a c\n"
