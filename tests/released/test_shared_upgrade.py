"""During an upgrade by reload, workers of the previous release and of this one use a directory. No request fails.

They share a log or a tablet, and with it the consumers, log GC, the archive and the scrub.
"""
from __future__ import annotations

import ast
import contextlib
import itertools
import os
import subprocess
import sys
import time

import pytest
from released.earlier_build import earlier_packages
from support.waiting import WAIT_S, wait_until

from kudu_storage import Log, Tablet
from kudu_storage.changes import Upserted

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
        turns = [release for release, _ in itertools.groupby(key[:3] for key in keys)]
        assert len(turns) > len(releases)
    else:
        with Tablet.open(tmp_path / "table") as tablet:
            keys = sorted((key for key, count in tablet.scanner() if count == 1), key=lambda key: int(key.split()[1]))
    for name, count in counts.items():
        assert [key for key in keys if key.startswith(name)] == [f"{name} {number}" for number in range(count)]


# It prints the value of each expression that it reads. From start() on it also writes all the time.
SERVICE = """
import os, sys, threading
import kudu_storage
from kudu_storage import Log, Tablet, archive, schema_of

name, packages, kind = sys.argv[1:]
assert kudu_storage.__file__.startswith(packages)
options = {"shared": True, "archive": "archive", "scrub": 0.2, "segment_size": "64KiB"}
if kind == "log":
    store = log = Log.open("store", create=True, **options)
else:
    store = Tablet.open("store", create=schema_of({"id": "string key"}), **options)
    log = store.log
written_count, is_ending = 0, False
threading.excepthook = lambda failure: (sys.excepthook(*failure[:3]), os._exit(1))

def write():
    global written_count
    while not is_ending:
        key = f"{name} {written_count}"
        if kind == "log":
            log.append(key.encode()).wait()
        else:
            store.insert({"id": key})
        written_count += 1

writer = threading.Thread(target=write, daemon=True)       # A failed expression must end the process.
start = writer.start

def stop():
    global is_ending
    is_ending = True
    writer.join()
    return written_count

def consume(consumer):
    with log.consumer(consumer, timeout=60) as entries:
        index = next(entries).index
        entries.commit()
    return index

def positions():
    return {consumer: lag.position for consumer, lag in log.consumers().items()}

def collect():
    store.flush()
    log.flush_archive(60)
    log.gc()
    return log.first_index

def restore():
    archive.restore("archive", "store", name, surviving=False)
    with (Log if kind == "log" else Tablet).open(name) as copy:
        return [payload.decode() for payload in copy.payloads()] if kind == "log" else [key for key, in copy.scanner()]

for line in sys.stdin:
    print(repr(eval(line)), flush=True)
store.close()
"""


class Service:
    """A process that runs SERVICE. It is of the previous release if its name begins with "old"."""

    def __init__(self, name, kind, directory, stack):
        own = str(earlier_packages()) if name.startswith("old") else ""
        self.name = name
        self.process = stack.enter_context(subprocess.Popen(
            [sys.executable, "-c", SERVICE, name, own, kind], cwd=directory, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": own} if own else None))
        stack.callback(self.process.kill)

    def evaluate(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"{self.name} has failed during {expression}"
        return ast.literal_eval(line)

    def wait_for_writes(self):
        count = self.evaluate("written_count")
        wait_until(lambda: self.evaluate("written_count") > count + 5, f"writes of {self.name}")

    def wait_for_a_clean_scrub(self):
        for _ in range(2):      # The first pass to end may have begun earlier.
            now = time.time()
            wait_until(lambda now=now: (self.evaluate("store.stats()['scrub']['last_pass']") or 0) > now,
                       f"a scrub that {self.name} knows of")
        scrub = self.evaluate("store.stats()['scrub']")
        assert (scrub["problems"], scrub["last_error"]) == ([], None)

    def end(self, how):
        """Return the number of its writes that are known to be acknowledged."""
        if how == "killed":
            count = self.evaluate("written_count")
            self.process.kill()
            self.process.wait(WAIT_S)
        else:
            count = self.evaluate("stop()")
            self.process.communicate(timeout=WAIT_S)
            assert self.process.returncode == 0
        return count


def create_consumer(consumer, creator, other):
    """Each process continues where the other one has committed. Return the position after that."""
    index = creator.evaluate(f"consume({consumer!r})")
    assert other.evaluate("positions()")[consumer] == index + 1
    assert other.evaluate(f"consume({consumer!r})") == index + 1
    assert creator.evaluate("positions()")[consumer] == index + 2
    return index + 2


def drop_consumer(consumer, position, dropper, collector):
    """Log GC in any process keeps the consumer's entries until it is dropped, and then removes them."""
    for service in dropper, collector:
        service.wait_for_writes()
        assert service.evaluate("collect()") <= position
    assert collector.evaluate(f"consume({consumer!r})") == position
    dropper.evaluate(f"log.drop_consumer({consumer!r})")
    wait_until(lambda: collector.evaluate("collect()") > position + 1, f"log GC in {collector.name}")
    assert dropper.evaluate("positions()") == collector.evaluate("positions()") == {}


@pytest.mark.parametrize("ending", ["closed", "killed"])
@pytest.mark.parametrize("names", [("old-1", "new-2", "old-3"), ("new-1", "old-2", "new-3")],
                         ids=["upgrade-and-rollback", "rollback-and-upgrade"])
@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_two_releases_share_consumers_log_gc_the_archive_and_the_scrub(tmp_path, kind, names, ending):
    """Each process joins the one before it, and is then left alone. So it is certain which release takes over."""
    counts = {}
    with contextlib.ExitStack() as stack:
        current = Service(names[0], kind, tmp_path, stack)
        current.evaluate("bool(archive.backup('store', 'archive'))")
        current.evaluate("start()")
        for name in names[1:]:
            successor = Service(name, kind, tmp_path, stack)
            successor.evaluate("start()")
            pairs = list(itertools.permutations([current, successor]))
            for number, ((creator, other), (dropper, collector)) in enumerate(itertools.product(pairs, pairs)):
                consumer = f"{name}.{number}"
                drop_consumer(consumer, create_consumer(consumer, creator, other), dropper, collector)
            for service in current, successor:
                service.wait_for_a_clean_scrub()

            position = create_consumer("inherited", current, successor)
            counts[current.name] = current.end(ending)
            current = successor
            current.wait_for_writes()
            assert kind == "log" or current.evaluate("store.stats()['sharing']['owner']") == current.process.pid
            assert current.evaluate("positions()") == {"inherited": position}       # No dropped one has returned.
            current.wait_for_a_clean_scrub()
            drop_consumer("inherited", position, current, current)

        # Log GC has removed most entries, and the only backup is empty. So the restores need all archived segments.
        counts[current.name] = current.evaluate("stop()")
        current.evaluate("log.flush_archive(60)")
        readers = current, Service(f"{names[1][:3]}-reader", kind, tmp_path, stack)
        for reader in readers:
            assert reader.evaluate("[one.problems for one in archive.check('archive') if one.problems]") == []
        keys, other_keys = (reader.evaluate("restore()") for reader in readers)

    assert sorted(keys) == sorted(other_keys)
    for name, count in counts.items():
        numbers = [int(key.split()[1]) for key in keys if key.startswith(name)]
        assert (numbers if kind == "log" else sorted(numbers)) == list(range(len(numbers)))
        assert len(numbers) >= count if ending == "killed" and name != current.name else len(numbers) == count


def test_a_guest_reads_the_changes_and_ranges_of_an_owner_of_the_previous_release(tmp_path):
    program = ("import sys; from kudu_storage import Tablet, schema_of\n"
               "with Tablet.open('t', create=schema_of({'id': 'int64 key'}), shared=True): input('open\\n')")
    environment = {**os.environ, "PYTHONPATH": str(earlier_packages())}
    with subprocess.Popen([sys.executable, "-c", program], cwd=tmp_path, env=environment, text=True,
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout.readline() == "open\n"
        with Tablet.open(tmp_path / "t", shared=True) as guest:
            guest.insert((1,))
            with guest.changes(follow=False) as stream:
                assert [event.rows.to_rows() for event in stream if isinstance(event, Upserted)] == [[(1,)]]
            assert guest.get_range(0, 9) == [(1,)]
        owner.communicate("\n", timeout=WAIT_S)
