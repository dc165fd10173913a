"""What hosts and deployments do to shared directories: pools, cleaners, releases, access lists, gevent and eventlet."""
import contextlib
import enum
import errno
import itertools
import multiprocessing
import os
import pickle
import struct
import subprocess
import sys
import tempfile

import pytest
from support.sharing import is_owner, people_schema
from support.waiting import WAIT_S, wait_until

import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.embedded.shared.backend import SharedTabletBackend
from kudu_storage.errors import DiskError, WrongType
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME, OWNER_SOCKET_NAME
from kudu_storage.wal import log_directory

FORK = multiprocessing.get_context("fork")


def run(program, *arguments):
    done = subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=120,
                          env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))})
    assert done.returncode == 0, done.stderr
    return done


# -- paths and rights --------------------------------------------------------------------------------------------------
@pytest.mark.simulated
@pytest.mark.parametrize("names", [[OWNER_SOCKET_NAME], [OWNER_SOCKET_NAME, OWNER_LOCK_NAME]])
def test_an_owner_restores_the_files_that_a_cleaner_has_removed(tmp_path, names):
    with Tablet.create(tmp_path, people_schema(), shared=True) as owner:
        for name in names:
            (tmp_path / name).unlink()
        wait_until(lambda: all((tmp_path / name).exists() for name in names))
        with Tablet.open(tmp_path, shared=True, timeout=WAIT_S) as guest:
            assert guest.count() == 0 and is_owner(owner)


def test_the_link_through_which_a_directory_was_opened_may_be_removed(tmp_path):
    (tmp_path / "storage").mkdir()
    (link := tmp_path / "release").symlink_to(tmp_path / "storage")
    with Log.open(link / "log", create=True, shared=True, segment_size="16KiB") as log, \
            Tablet.create(link / "table", people_schema(), shared=True) as tablet:
        link.unlink()
        for _ in range(3):
            log.append(os.urandom(10_000)).wait()
        assert len(list(log.consumer("mail", timeout=0))) == 3 and log.path == str(link / "log")
        tablet.new_session("sync").apply(tablet.new_insert((1, "Ada")))
        tablet.flush()
        assert tablet.count() == 1


def test_a_guest_may_know_the_data_directories_by_other_paths(tmp_path):
    where = {"fs_data_dirs": [tmp_path / "data"]}
    Tablet.create(tmp_path / "wal", people_schema(), table_name="pets", **where).close()
    with Tablet.create(tmp_path / "wal", people_schema(), table_name="people", shared=True, **where) as owner:
        backend = owner._backend
        arguments = {**backend._membership.link.arguments, "tablet_id": None, "table_name": "pets",
                     "fs_data_dirs": ["/no/such/mount"]}
        joined = SharedTabletBackend(backend.roots, owner.path, arguments, backend._log_options, 1000, WAIT_S)
        with Tablet(joined) as guest:
            assert guest.table_name == "pets"


@pytest.mark.real_time
@pytest.mark.as_root
@pytest.mark.parametrize("kind", [Log, Tablet])
def test_the_directorys_access_control_list_decides_who_may_write(kind):
    def set_list(writer):
        """The directory's group may only read it."""
        entries = [(0x01, 7, 0), (0x02, 7, writer), (0x04, 5, 0), (0x10, 7, 0), (0x20, 5, 0)]
        os.setxattr(directory, "system.posix_acl_access",
                    struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries))

    def append(user):
        os.setgroups([]), os.setgid(61001), os.setuid(user)
        try:
            opened = kind.open(directory, shared=True)
            if kind is Log:
                for _ in range(3):
                    opened.append(os.urandom(10_000)).wait()
        except DiskError:
            os._exit(3)

    def is_served(user):
        (process := FORK.Process(target=append, args=(user,))).start()
        process.join()
        return {0: True, 3: False}[process.exitcode]

    with tempfile.TemporaryDirectory() as directory:        # Other users cannot enter pytest's directories.
        os.chown(directory, 0, 61001)
        set_list(61002)
        options = {"create": True, "segment_size": "16KiB"} if kind is Log else {"create": people_schema()}
        with kind.open(directory, shared=True, **options) as own:
            if kind is Log:     # Its lock file has got the list, and passes it on.
                own.append(b"x").wait()
                assert is_served(61002) and not is_served(61003) and own.append(b"x").wait().last.index == 5
                return
            assert is_served(61002) and not is_served(61003)
            set_list(61003)
            wait_until(lambda: is_served(61003))
            assert not is_served(61002)


@pytest.mark.parametrize("checks_before", [1, 2, 3])
def test_another_process_may_create_a_logs_directory_at_any_moment(tmp_path, monkeypatch, checks_before):
    def stat(name, **options):
        try:
            return real(name, **options)
        finally:
            if name == path and next(checks) == checks_before:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(path)

    path, real, checks = str(tmp_path / "log"), os.stat, itertools.count(1)
    monkeypatch.setattr(os, "stat", stat)
    with Log.open(path, create=True, shared=True) as log:
        assert log.append(b"x").wait().last.index == 1


def test_a_log_is_opened_although_another_user_has_just_created_its_lock_file(tmp_path, monkeypatch):
    def refuse_once(*_):
        monkeypatch.undo()
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(log_directory, "LockFile", refuse_once)
    with Log.open(tmp_path, create=True, shared=True) as log:
        assert log.append(b"x").wait().last.index == 1


# -- values and versions -----------------------------------------------------------------------------------------------
def test_members_of_enums_work_as_names_and_values_in_a_guest(tmp_path):
    name, number = enum.StrEnum("Field", {"NAME": "name"}).NAME, enum.IntEnum("Key", ["ADA"]).ADA
    with Tablet.create(tmp_path, people_schema(), shared=True), Tablet.open(tmp_path, shared=True) as guest:
        guest.upsert({"id": number, name: name})        # A transaction cannot record the members.
        with guest.transaction() as transaction:
            transaction.upsert({"id": number, name: name})
            assert transaction.scan(columns=[name]).as_tuples() == [("name",)]
        assert guest.scan(guest[name] == name, [name]).read_all_tuples() == [("name",)] and guest.contains(number)


@pytest.mark.parametrize("shared", [False, True])
def test_added_columns_are_allowed_if_a_later_version_creates_the_table_meanwhile(tmp_path, monkeypatch, shared):
    def find_too_early(*_):
        monkeypatch.undo()
        with Tablet.create(tmp_path, people_schema(), shared=shared) as later:
            alterer = later.new_table_alterer()
            alterer.add_column("age", kudu.int32)
            alterer.alter()

    monkeypatch.setattr("kudu_storage.embedded.tablet.find", find_too_early)
    with Tablet.open(tmp_path, create=people_schema(), shared=shared, evolve=True) as tablet:
        assert "age" in tablet.schema.names


def test_a_pickle_opens_the_same_log_or_tablet(tmp_path):
    with Log.open(tmp_path / "log", create=True, shared=True) as log, \
            Tablet.create(tmp_path / "table", people_schema(), shared=True) as tablet:
        other_log, other_tablet, log_of_tablet = pickle.loads(pickle.dumps([log, tablet, tablet.log]))
        with other_log, other_tablet:
            other_log.append(b"x").wait()
            other_tablet.new_session("sync").apply(other_tablet.new_insert((1, "Ada")))
            assert (log.last.index, tablet.count(), log_of_tablet.last) == (1, 1, tablet.log.last)
    with Log.open(tmp_path / "secret", create=True, shared=True, key=bytes(32)) as log, \
            pytest.raises(WrongType, match="its key"):
        pickle.dumps(log)


# -- workers -----------------------------------------------------------------------------------------------------------
@pytest.mark.real_time
def test_a_pool_that_spawns_takes_a_shared_log_as_an_argument(tmp_path):
    with Log.open(tmp_path, create=True, shared=True) as log, multiprocessing.get_context("spawn").Pool(1) as pool:
        log.append(b"x").wait()
        assert pool.apply(getattr, (log, "last")) == log.last


@pytest.mark.real_time
@pytest.mark.parametrize("role", ["unshared", "first", "second"])
def test_a_forked_workers_appends_are_written_when_it_ends(tmp_path, role):
    def work():
        kept.append(log := Log.open(tmp_path, create=True, shared=role != "unshared", when_full="wait"))
        for _ in range(2000):
            log.append(b"x")

    kept = [Log.open(tmp_path, create=True, shared=True)] if role == "second" else []
    (worker := FORK.Process(target=work)).start()
    worker.join()
    with kept[0] if kept else Log.open(tmp_path) as log:
        assert log.last.index == 2000


TASKS = """
from celery import Celery
from kudu_storage import Log, Tablet

app = Celery(broker="memory://", backend="cache+memory://")
log, tablet = Log.open("log", shared=True), Tablet.open("table", shared=True)
sessions = []

@app.task
def work(first):
    sessions.append(tablet.new_session("background", flush_interval=3600))
    for number in range(first, first + 500):
        log.append(b"x")
        sessions[-1].apply(tablet.new_insert((number, "x")))

for first in 0, 500, 1000:
    work.delay(first)
app.worker_main(["worker", "--pool=prefork", "--concurrency=1", "--max-tasks-per-child=1", "--without-mingle",
                 "--without-gossip", "--without-heartbeat"])
"""


@pytest.mark.real_time
def test_a_recycled_child_of_celery_writes_its_appends_and_its_background_session(tmp_path):
    pytest.importorskip("celery")
    with Log.open(tmp_path / "log", create=True, shared=True) as log, \
            Tablet.create(tmp_path / "table", people_schema(), shared=True) as tablet, \
            subprocess.Popen([sys.executable, "-c", TASKS], cwd=tmp_path) as worker:
        try:
            wait_until(lambda: (log.last.index, tablet.count()) == (1500, 1500))
        finally:
            worker.terminate()


# -- gevent and eventlet -----------------------------------------------------------------------------------------------
EVERYTHING = """
import importlib, sys
from gevent import monkey
if sys.argv[2] == "after the import":       # as with gunicorn's --preload
    from kudu_storage import Log, Tablet
patches_threads = sys.argv[2] != "not threads"
monkey.patch_all(thread=patches_threads, queue=patches_threads)     # asyncio needs both or neither.
import gevent, gevent.lock
from support.sharing import people_schema
from kudu_storage import Log, Tablet
of_logs, of_tablets = (importlib.import_module(f"unit.embedded.shared.test_shared_{name}")
                       for name in ("log", "tablet"))

def results(role):
    path, shared = f"{sys.argv[1]}/{role}", role != "unshared"
    opened = [(Log.open(f"{path}/log", create=True, shared=shared, **of_logs.SMALL),
               Tablet.open(f"{path}/table", create=people_schema(), table_name="people", shared=shared))
              for _ in range(1 + (role == "guest"))]
    log, tablet = opened[-1]
    with one_event_loop:
        found = list(of_logs.use_everything(log))
    return found + list(of_tablets.use_everything(of_tablets.Watched(tablet)))

one_event_loop = gevent.lock.Semaphore()
roles = [gevent.spawn(results, role) for role in ("unshared", "owner", "guest")]
gevent.joinall(roles, raise_error=True)
assert roles[0].value == roles[1].value == roles[2].value
"""
PATCHED_MASTER = """
from gevent import monkey
monkey.patch_all()
import gevent, os, sys
from kudu_storage import Tablet
tablet, fork, waitpid = Tablet.open(sys.argv[1], shared=True), *monkey.get_original("os", ["fork", "waitpid"])

def book(key):
    with tablet.transaction() as transaction:
        transaction.insert((key, "x"))
        gevent.sleep(0.01)
    tablet.new_session("background", flush_interval=0).apply(tablet.new_upsert((key, "y")))
    tablet.flush()

def migrate():
    alterer = tablet.new_table_alterer()
    alterer.add_column(f"of {os.getpid()}", "int32")
    alterer.alter()

def work(first):
    requests = [gevent.spawn(book, first), gevent.spawn(migrate), gevent.spawn(tablet.flush)]
    gevent.joinall(requests + [gevent.spawn(book, first + key) for key in (1, 2)], raise_error=True)

if pid := fork():
    assert waitpid(pid, 0)[1] == 0      # Like gunicorn's master, it runs no greenlet meanwhile.
work(10 if pid else 0)
print(tablet.sql('select count(*) from "table"').fetchall()[0][0], flush=True)
"""


@pytest.mark.real_time
@pytest.mark.parametrize("patched", ["thread", "not threads", "after the import"])
def test_every_method_does_the_same_in_every_role_under_gevent(tmp_path, patched):
    pytest.importorskip("gevent")
    run(EVERYTHING, tmp_path, patched)


@pytest.mark.real_time
def test_a_tablets_owner_serves_whether_or_not_it_runs_gevents_loop(tmp_path):
    pytest.importorskip("gevent"), pytest.importorskip("duckdb")
    Tablet.create(tmp_path, people_schema()).close()
    assert run(PATCHED_MASTER, tmp_path).stdout.split() == ["3", "6"]


@pytest.mark.real_time
def test_eventlets_threads_are_refused(tmp_path):
    pytest.importorskip("eventlet")
    run("import eventlet, sys; eventlet.monkey_patch()\nimport pytest, kudu_storage\n"
        "with pytest.raises(kudu_storage.errors.Unsupported, match='eventlet'):\n"
        "    kudu_storage.Log.open(sys.argv[1], create=True, shared=True)", tmp_path)
    assert not os.listdir(tmp_path)


@pytest.mark.real_time
def test_a_tablet_replays_its_log_if_gevent_has_patched_queues_but_not_threads(tmp_path):
    pytest.importorskip("gevent")
    program = """
from gevent import monkey
monkey.patch_all(thread=False)
import sys
from kudu_storage import Tablet, schema_of
for key in range(10):
    with Tablet.open(sys.argv[1], create=schema_of({"id": "int64 key"}), shared=True) as tablet:
        assert tablet.count() == key
        tablet.insert((key,))
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True, timeout=120)
