"""During an upgrade by reload, workers of an earlier release and of this one use a directory. No request fails.

They share a tablet. Of a log, the later ones wait until the earlier ones have closed it.
"""
from __future__ import annotations

import contextlib
import itertools
import os
import subprocess
import sys

import pytest
from released.earlier_build import earlier_packages
from support.waiting import WAIT_S

from kudu_storage import Log, Tablet

pytestmark = pytest.mark.real_time

# It writes all the time. For each line of its input, it uses more of the API, and prints how many writes it has made.
WORKER = """
import itertools, os, sys, threading
import kudu_storage, kudu_storage.client as kudu
from kudu_storage import Log, Tablet

name, packages, kind = sys.argv[1:]
assert not packages or kudu_storage.__file__.startswith(packages)
builder = kudu.schema_builder()
builder.add_column("id", kudu.string, nullable=False, primary_key=True)
builder.add_column("count", kudu.int64)
print("opening", flush=True)
if kind == "log":
    log = Log.open("log", create=True, shared=True, auto_gc=True)
else:
    tablet = Tablet.open("table", create=builder.build(), shared=True)
written, progress, is_ending = [], threading.Semaphore(0), False
threading.excepthook = lambda failure: (sys.excepthook(*failure[:3]), os._exit(1))

def write():
    while not is_ending:
        key = f"{name} {len(written)}"
        if kind == "log":
            log.append(key.encode()).wait()
        else:
            tablet.new_session("sync").apply(tablet.new_insert((key, 0)))
            assert tablet.increment(key, {"count": 1}) == {"count": 1}
        written.append(key)
        progress.release()

(writer := threading.Thread(target=write)).start()
for _ in sys.stdin:
    before = len(written)
    while len(written) < before + 5:
        progress.acquire()
    key = written[-1]
    if kind == "log":
        with log.consumer(name, timeout=60) as entries:
            next(entry for entry in entries if bytes(entry) == key.encode())
    else:
        with tablet.transaction(timeout=60) as transaction:
            transaction.update({"id": key, "count": 1}, expect={"count": 1})
        assert tablet.get(key) == (key, 1) and tablet.scan(tablet["id"] == key).read_all_tuples() == [(key, 1)]
        assert tablet.log.stats()["last"] and tablet.stats()["table"] == "table"
        tablet.flush()
    print(len(written), flush=True)
is_ending = True
writer.join()
print(len(written), flush=True)
"""


@pytest.mark.parametrize("releases", [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_workers_of_two_releases_replace_each_other(tmp_path, releases, kind):
    packages = earlier_packages()

    def start(name):
        own = str(packages) if name.startswith("old") else ""
        workers[name] = stack.enter_context(subprocess.Popen(
            [sys.executable, "-c", WORKER, name, own, kind], cwd=tmp_path, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": own} if own else None))
        stack.callback(workers[name].kill)
        assert workers[name].stdout.readline() == "opening\n"

    def use_all():
        for name, worker in workers.items():
            if kind == "log" and name[:3] != next(iter(workers))[:3]:
                continue
            print(file=worker.stdin, flush=True)
            counts[name] = int(worker.stdout.readline())

    workers, counts, (first, second) = {}, {}, releases
    with contextlib.ExitStack() as stack:
        for name in f"{first}-1", f"{first}-2", f"{second}-1", f"{second}-2":
            start(name)
            use_all()
        for name in list(workers):      # The first is the owner. Which one takes over is left to chance.
            worker = workers.pop(name)
            counts[name] = int(worker.communicate(timeout=WAIT_S)[0])
            assert worker.returncode == 0
            use_all()

    if kind == "log":
        with Log.open(tmp_path / "log") as log:
            keys = [payload.decode() for payload in log.payloads()]
        assert [release for release, _ in itertools.groupby(key[:3] for key in keys)] == list(releases)
    else:
        with Tablet.open(tmp_path / "table") as tablet:
            keys = sorted((key for key, count in tablet.scanner() if count == 1), key=lambda key: int(key.split()[1]))
    for name, count in counts.items():
        assert [key for key in keys if key.startswith(name)] == [f"{name} {number}" for number in range(count)]
