"""Shared logs and tablets in real processes, which fork, are killed, run gevent or belong to other users."""
import contextlib
import ctypes
import multiprocessing
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

import pytest
from support.effort import tries
from support.sharing import is_owner, people_schema
from support.waiting import WAIT_S, wait_until

from kudu_storage import Log, Tablet
from kudu_storage.changes import Upserted
from kudu_storage.embedded.shared import connection
from kudu_storage.embedded.shared.tablet_service import TabletService
from kudu_storage.errors import DiskError, InvalidArgument, LogClosed, TabletClosed, Unsupported

pytestmark = pytest.mark.real_time
FORK = multiprocessing.get_context("fork")


@pytest.fixture
def start():
    """Starts a function in a forked process, which is killed when the test ends."""
    def start(function, *arguments):
        processes.append(FORK.Process(target=function, args=arguments))
        processes[-1].start()
        return processes[-1]

    processes = []
    yield start
    for process in processes:
        process.kill()
        process.join()


def require_success(process):
    process.join(WAIT_S)
    assert process.exitcode == 0


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


class SharedLogUser:
    def __init__(self, path):
        self.opened = Log.open(path, create=True, shared=True, segment_size="64KiB")

    def write(self, number):
        self.opened.append(b"%d" % number).wait()

    def numbers(self):
        return list(map(int, self.opened.payloads()))


class SharedTabletUser:
    """An insert that was repeated would fail."""

    def __init__(self, path):
        self.opened = Tablet.open(path, create=people_schema(), shared=True)

    def write(self, number):
        self.opened.new_session("sync").apply(self.opened.new_insert((number, "x")))

    def numbers(self):
        return [row[0] for row in self.opened.scanner().ordered()]


USERS = pytest.mark.parametrize("user_type", [SharedLogUser, SharedTabletUser])


@pytest.mark.parametrize("step", ["received", "announced", "written"])
def test_a_write_takes_effect_once_whenever_its_owner_is_killed(tmp_path, start, monkeypatch, step):
    def own():
        def announce(*arguments):
            if step != "received":
                send_numbers(*arguments)
            if step != "written":
                die()
            connection.UnixConnection.send = die

        send_numbers, connection.send_numbers = connection.send_numbers, announce
        with SharedTabletUser(tmp_path).opened:
            is_open.set()
            signal.pause()

    def open_and_collect(*arguments):       # The maintenance manager may be this quick.
        service = open_service(*arguments)
        service.tablet.flush()
        service.log.gc()
        return service

    is_open, open_service = FORK.Event(), TabletService.open
    owner = start(own)
    assert is_open.wait(WAIT_S)
    monkeypatch.setattr(TabletService, "open", open_and_collect)
    user = SharedTabletUser(tmp_path)
    user.write(7)
    owner.join(WAIT_S)
    assert owner.exitcode == -signal.SIGKILL and user.numbers() == [7]
    user.opened.close()


def test_a_write_is_repeated_if_another_has_taken_its_announced_index(tmp_path, start, monkeypatch):
    def own():
        send_numbers = connection.send_numbers
        connection.send_numbers = lambda *arguments: die(send_numbers(*arguments))
        with SharedTabletUser(tmp_path).opened:
            is_open.set()
            signal.pause()

    def open_and_write(*arguments):
        service = open_service(*arguments)
        Tablet(service.tablet).insert((8, "x"))
        return service

    is_open, open_service = FORK.Event(), TabletService.open
    start(own)
    assert is_open.wait(WAIT_S)
    monkeypatch.setattr(TabletService, "open", open_and_write)
    user = SharedTabletUser(tmp_path)
    with user.opened:
        user.write(7)
        assert user.numbers() == [7, 8]


@USERS
def test_no_acknowledged_write_is_lost_or_repeated_while_processes_are_killed(tmp_path, start, user_type):
    def write(slot):
        user = user_type(tmp_path)
        while True:
            user.write(slot * 10**6 + counts[slot])
            counts[slot] += 1
            if is_owner(user.opened) or user_type is SharedLogUser:
                owner.value = slot

    kill_count, luck = tries(12), random.Random(1)
    counts, owner = FORK.RawArray("q", 4 + kill_count), FORK.RawValue("q", -1)
    writers = {slot: start(write, slot) for slot in range(4)}
    for new_slot in range(4, 4 + kill_count):
        before = list(counts)
        wait_until(lambda old=before: owner.value in writers and all(counts[slot] > old[slot] for slot in writers))
        victim = writers.pop(owner.value if luck.random() < 0.7 else luck.choice(sorted(writers)))
        victim.kill()
        victim.join()
        writers[new_slot] = start(write, new_slot)
    for writer in writers.values():
        assert writer.is_alive()
        writer.kill()
        writer.join()
    user = user_type(tmp_path)
    numbers = user.numbers()
    user.opened.close()
    for slot, count in enumerate(counts):
        own = [number % 10**6 for number in numbers if number // 10**6 == slot]
        assert own in (list(range(count)), list(range(count + 1)))


@USERS
def test_an_object_from_before_a_fork_works_in_children_and_outlasts_the_parents(tmp_path, start, user_type):
    def write(number):
        user.write(number)
        has_written.wait()
        is_closed.wait()
        user.write(number + 2)

    user, has_written, is_closed = user_type(tmp_path), FORK.Barrier(3), FORK.Event()
    user.write(0)
    children = [start(write, number) for number in (1, 2)]
    has_written.wait(WAIT_S)
    user.opened.close()
    is_closed.set()
    for child in children:
        require_success(child)
    user = user_type(tmp_path)
    assert sorted(user.numbers()) == [0, 1, 2, 3, 4]
    user.opened.close()


@USERS
@pytest.mark.parametrize("role", ["owner", "guest"])
def test_an_object_is_refused_after_a_fork_without_pythons_hooks(tmp_path, start, user_type, role):
    """The parent is a new process, because threads that other tests have left in this one wake up at any time."""
    require_success(start(use_after_fork_without_hooks, tmp_path, user_type, role))


def use_after_fork_without_hooks(tmp_path, user_type, role):
    users, was_refused = [user_type(tmp_path) for _ in range(2)], FORK.Event()
    user = users[role == "guest"]
    user.write(0)
    if not (pid := fork_without_hooks()):
        try:
            with pytest.raises(Unsupported, match="--lazy-apps"):
                user.write(1)
            was_refused.set()
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.waitpid(pid, 0)
    user.write(2)
    assert was_refused.is_set() and user.numbers() == [0, 2]
    users[1].opened.close(), users[0].opened.close()


def fork_without_hooks():
    """As uWSGI does, at a moment when no other thread runs.

    CPython hangs in the child if a thread was waiting for the GIL, and a timer can wake one during the fork. So the
    child does not begin before the parent has seen that none has run, and is otherwise replaced.
    """
    def activity():
        others = set(os.listdir("/proc/self/task")) - {str(threading.get_native_id())}
        with contextlib.suppress(OSError):
            return {task: re.findall(r"(?:State|ctxt_switches):\s*(\w+)", Path(f"/proc/{task}/status").read_text())
                    for task in others}

    may_begin, begin = os.pipe()
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        if (before := activity()) is None or any(state != "S" for state, *_ in before.values()):
            continue
        if not (pid := ctypes.PyDLL(None).fork()):
            os.read(may_begin, 1)
            return 0
        if activity() == before:
            os.write(begin, b"x")
            return pid
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    raise AssertionError("the other threads were never idle")


@USERS
def test_an_idle_child_does_not_hide_the_death_of_its_parent(tmp_path, start, user_type):
    def own():
        with user_type(tmp_path).opened:
            is_open.set()
            is_connected.wait()
            if os.fork():
                die()
            os.close(hold)
            os.read(release, 1)
            os._exit(0)

    (release, hold), is_open, is_connected = os.pipe(), FORK.Event(), FORK.Event()
    start(own)
    try:
        assert is_open.wait(WAIT_S)
        with user_type(tmp_path).opened as opened:
            is_connected.set()
            wait_until(lambda: is_owner(opened) or opened.stats()["sharing"].get("processes") == [os.getpid()])
    finally:
        os.close(hold)
        os.close(release)


def test_a_reader_from_before_a_fork_stays_with_the_parent(tmp_path, start):
    def child():
        with pytest.raises(LogClosed, match="fork"):
            next(mail)
        guest.close()

    with Log.open(tmp_path, create=True, shared=True), Log.open(tmp_path, shared=True) as guest:
        guest.append_many([b"1", b"2"]).wait()
        mail = guest.consumer("mail")
        assert bytes(next(mail)) == b"1"
        require_success(start(child))
        assert bytes(next(mail)) == b"2" and guest.append(b"3").wait().last.index == 3


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_a_change_stream_from_before_a_fork_stays_with_the_parent(tmp_path, start, role):
    def child():
        with pytest.raises(TabletClosed, match="fork"):
            next(stream)
        stream.close()

    with Tablet.create(tmp_path, people_schema(), shared=True) as owner, Tablet.open(tmp_path, shared=True) as guest:
        owner.insert({"id": 1})
        stream = (owner if role == "owner" else guest).changes(follow=False)
        require_success(start(child))
        assert sum(isinstance(event, Upserted) for event in stream) == 1


def test_a_consumer_is_taken_over_from_a_killed_process(tmp_path, start):
    def consume():
        with Log.open(tmp_path, create=True, shared=True) as log, log.consumer("mail") as mail:
            log.append_many([b"1", b"2", b"3"]).wait()
            next(mail), mail.commit(), next(mail)
            is_reading.set()
            signal.pause()

    is_reading = FORK.Event()
    reader = start(consume)
    assert is_reading.wait(WAIT_S)
    with Log.open(tmp_path, shared=True) as log:
        assert not list(log.consumer("mail", timeout=0))
        reader.kill()
        mail = log.consumer("mail")
        assert [bytes(next(mail)) for _ in range(2)] == [b"2", b"3"]


GREENLETS = """
import os, sys
from kudu_storage import Log
if sys.argv[2] == "before":     # as gunicorn's gevent workers do with --preload
    owner, guest = [Log.open(sys.argv[1], create=True, shared=True) for _ in range(2)]
    if os.fork():
        owner.close(), guest.close()
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
from gevent import monkey
monkey.patch_all()
import gevent
if sys.argv[2] == "after":
    owner, guest = [Log.open(sys.argv[1], create=True, shared=True) for _ in range(2)]

def write(log):
    for _ in range(20):
        log.append(b"x").wait()

reader = gevent.spawn(lambda: next(entry.index for entry in guest.tail(1) if entry.index == 200))
gevent.joinall([gevent.spawn(write, log) for log in (owner, guest, guest, guest, guest)], raise_error=True)
owner.close()
gevent.joinall([gevent.spawn(write, guest) for _ in range(5)], raise_error=True)
print(reader.get(), guest.last.index)
"""


@pytest.mark.parametrize("opened", ["before", "after"])
def test_greenlets_share_a_log_that_was_opened_before_or_after_the_patch(tmp_path, opened):
    pytest.importorskip("gevent")
    done = subprocess.run([sys.executable, "-c", GREENLETS, tmp_path, opened], capture_output=True, text=True,
                          timeout=120)
    assert (done.stdout, done.stderr) == ("200 200\n", "")


WAITS_FOR_THE_LOCK = """
from gevent import monkey
monkey.patch_all()
import gevent, sys
from kudu_storage import Log
first, second = [Log.open(sys.argv[1], create=True, shared=True) for _ in range(2)]
with first._backend.writable()._files.recovered():
    writers = [gevent.spawn(lambda: second.append(b"x").wait().last.index) for _ in range(3)]
    with gevent.Timeout(0.05, False):
        second.append(b"x").wait()
print(*sorted(writer.get() for writer in writers), second.stats()["groups"])
"""


def test_other_greenlets_run_while_one_waits_for_the_lock_and_they_share_a_write(tmp_path):
    pytest.importorskip("gevent")
    done = subprocess.run([sys.executable, "-c", WAITS_FOR_THE_LOCK, tmp_path], capture_output=True, text=True,
                          timeout=120)
    assert (done.stdout, done.stderr) == ("2 3 4 1\n", "")


TABLET_GREENLETS = """
from gevent import monkey
monkey.patch_all()
import gevent, sys
from kudu_storage import Tablet
owner, guest = [Tablet.open(sys.argv[1], shared=True) for _ in range(2)]

def write(tablet, first):
    with tablet.new_session("sync") as session:
        for key in range(first, first + 20):
            session.apply(tablet.new_insert((key, "x")))

writers = [gevent.spawn(write, tablet, 20 * number) for number, tablet in enumerate([owner, guest, guest])]
gevent.joinall(writers, raise_error=True)
guest.flush()
owner.close()
print(guest.scanner().count())
"""


def test_greenlets_share_a_tablet(tmp_path):
    pytest.importorskip("gevent")
    Tablet.create(tmp_path, people_schema()).close()
    done = subprocess.run([sys.executable, "-c", TABLET_GREENLETS, tmp_path], capture_output=True, text=True,
                          timeout=120)
    assert (done.stdout, done.stderr) == ("60\n", "")


PRELOADED = """
from gevent import monkey
monkey.patch_all()
import gevent, os, sys
from kudu_storage import Log
log, fork, waitpid = Log.open(sys.argv[1], create=True, shared=True), *monkey.get_original("os", ["fork", "waitpid"])

def work(name):
    with log.consumer(name, timeout=0.001) as entries:
        for _ in range(20):
            log.append(b"x").wait()
            list(entries), entries.commit(), log.gc()

before, pid = len(os.listdir("/proc/self/fd")), fork()
gevent.joinall([gevent.spawn(work, f"{name}{pid}") for name in ("a" if pid else "abcd")], raise_error=True)
if pid:
    waitpid(pid, 0)     # Like gunicorn's master, it now runs no greenlet.
    print(log.last.index, len(os.listdir("/proc/self/fd")) < before + 20)
"""


def test_a_log_works_whether_or_not_another_process_runs_gevents_loop(tmp_path):
    pytest.importorskip("gevent")
    done = subprocess.run([sys.executable, "-c", PRELOADED, tmp_path], capture_output=True, text=True, timeout=120)
    assert (done.stdout, done.stderr) == ("100 True\n", "")


@pytest.mark.as_root
def test_root_does_not_become_the_owner_of_another_users_tablet(tmp_path):
    SharedTabletUser(tmp_path).opened.close()
    for path in tmp_path.rglob("*"):
        os.chown(path, 65534, 65534)
    with pytest.raises(InvalidArgument, match="could not open the files that root would write"):
        SharedTabletUser(tmp_path)


@pytest.mark.as_root
def test_the_files_that_root_adds_to_another_users_log_belong_to_that_user(tmp_path):
    SharedLogUser(tmp_path).opened.close()
    for path in tmp_path.rglob("*"):
        os.chown(path, 65534, 65534)
    with SharedLogUser(tmp_path).opened as log:
        log.append_many([b"1", b"2"]).wait(), log.truncate_after(1), log.consumer("mail")
    assert {(path.stat().st_uid, path.stat().st_gid) for path in tmp_path.iterdir()} == {(65534, 65534)}


@pytest.mark.as_root
@pytest.mark.parametrize("mode", [0o755, 0o775, 0o777])
def test_only_a_user_who_may_write_the_files_can_append(start, mode):
    def append():
        os.setgroups([65533]), os.setgid(65534), os.setuid(65534)
        if mode == 0o755:
            with pytest.raises(DiskError, match="Permission denied"):
                Log.open(directory, shared=True)
            return
        with Log.open(directory, shared=True) as log:
            for _ in range(3):
                log.append(os.urandom(10_000)).wait()

    with tempfile.TemporaryDirectory() as directory:        # Other users cannot enter pytest's directories.
        os.chown(directory, 0, 65533)
        Path(directory).chmod(mode)
        with Log.open(directory, create=True, shared=True, segment_size="16KiB") as log:
            log.append(b"x").wait()
            require_success(start(append))
            assert log.last.index == (1 if mode == 0o755 else 4)
