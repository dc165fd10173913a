"""With `restore_if_missing`, a process that SIGTERM stops has archived each write that it has acknowledged."""
import contextlib
import itertools
import os
import pickle
import shutil
import signal
import subprocess
import sys
import textwrap

import pytest
from pyarrow.fs import FileSystem
from support.servers.s3 import minio, s3_address
from support.waiting import WAIT_S, wait_until
from support.web_servers import NO_RESPONSE, WebServer, running_clients

from kudu_storage import Log, Tablet, schema_of

pytestmark = pytest.mark.real_time
KILLED = -signal.SIGTERM
PROCESS_ONE = ("unshare", "--map-root-user", "--pid", "--kill-child")
STORES = ["log", "shared-log", "tablet", "shared-tablet"]
NUMBERS = itertools.count()
# A key is printed once its write is acknowledged. No segment is archived because of its age.
STORE = """
import asyncio, atexit, ctypes, itertools, os, signal, sys, threading, time
from kudu_storage import AsyncTablet, Log, Tablet, schema_of

kind, counter = os.environ["STORE"], itertools.count()
options = dict(archive=os.environ["ARCHIVE"], archive_timeout=3600, restore_if_missing=True, shared="shared" in kind,
               create="log" in kind or schema_of({"key": "string key"}))

def open_store():
    return (Log if "log" in kind else Tablet).open("disk/store", **options)

def write(store):
    key = f"{os.getpid()}-{next(counter)}"
    store.append(key.encode()).wait() if "log" in kind else store.insert((key,))
    os.write(1, f"{key}\\n".encode())
    return key

def keep_writing(store):
    while True:
        write(store)

def ready():
    os.write(1, b"ready\\n")
"""


class Service:
    """Runs programs that use one store, and finds what their successor has."""

    def __init__(self, directory, kind, archive):
        self.directory, self.kind, self.archive = directory, kind, archive
        self.environment = {"STORE": kind, "ARCHIVE": archive}

    def stop(self, program, *, enter=()):
        """Send SIGTERM once the program is ready, and check that it loses nothing. Returns its exit status."""
        output, errors = self.directory / "output", self.directory / "errors"
        with output.open("a") as out, errors.open("a") as err, subprocess.Popen(
                [*enter, sys.executable, "-W", "ignore::DeprecationWarning", "-c", STORE + textwrap.dedent(program)],
                cwd=self.directory, env=os.environ | self.environment, stdout=out, stderr=err,
                process_group=0) as process:
            try:
                wait_until(lambda: process.poll() is not None or "ready" in output.read_text(), "the program")
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)      # `unshare` ignores it.
                status = process.wait(WAIT_S)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        assert errors.read_text() == ""
        self.check_successor(set(output.read_text().split()) - {"ready"})
        return status

    def check_successor(self, acknowledged):
        shutil.rmtree(self.directory / "disk")
        path, options = self.directory / "disk/store", {"archive": self.archive, "restore_if_missing": True}
        if "log" in self.kind:
            with Log.open(path, create=True, **options) as log:
                found = {payload.decode() for payload in log.payloads()}
        else:
            with Tablet.open(path, create=schema_of({"key": "string key"}), **options) as tablet:
                found = {key for key, in tablet.scanner()}
        assert acknowledged and not acknowledged - found


@pytest.fixture
def kind():
    return "tablet"


@pytest.fixture
def service(tmp_path, kind):
    (tmp_path / "archive").mkdir()
    return Service(tmp_path, kind, str(tmp_path / "archive"))


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with minio(tmp_path_factory.mktemp("minio")) as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        yield port


@pytest.fixture
def service_on_s3(tmp_path, kind, port):
    return Service(tmp_path, kind, s3_address(port, f"bucket/{next(NUMBERS)}"))


WRITING_THREADS = """
    with open_store() as store:
        for _ in range(3):
            threading.Thread(target=keep_writing, args=(store,)).start()
        write(store), ready(), keep_writing(store)
"""


@pytest.mark.parametrize("kind", STORES)
def test_threads_that_keep_writing(service):
    assert service.stop(WRITING_THREADS) == KILLED


@pytest.mark.parametrize("kind", ["shared-log", "tablet"])
def test_threads_that_keep_writing_to_s3(service_on_s3):
    assert service_on_s3.stop(WRITING_THREADS) == KILLED


def test_process_one_of_a_container(service):
    assert service.stop(WRITING_THREADS, enter=PROCESS_ONE) == 128 + signal.SIGTERM


@pytest.mark.parametrize("kind", STORES)
def test_tasks_that_keep_writing(service):
    assert service.stop("""
        async def keep_awaiting(store):
            for number in counter:
                key = str(number)
                await (store.append(key.encode()) if "log" in kind else store.insert((key,)))
                os.write(1, f"{key}\\n".encode())
                number == 20 and ready()

        async def main():
            async with await (Log.aopen if "log" in kind else AsyncTablet.open)("disk/store", **options) as store:
                await asyncio.gather(*(keep_awaiting(store) for _ in range(3)))

        asyncio.run(main())
    """) == KILLED


@pytest.mark.parametrize("kind", ["log", "shared-tablet"])
def test_greenlets_that_keep_writing(service):
    pytest.importorskip("gevent")
    assert service.stop("""
        import gevent.monkey
        gevent.monkey.patch_all()
        write(store := open_store()), ready()
        while True:
            gevent.spawn(time.sleep, 0.001).join(), write(store)
    """) == KILLED


def test_further_signals_do_not_cut_the_archiving_short(service_on_s3):
    assert service_on_s3.stop("""
        write(store := open_store())
        while True:
            os.kill(os.getpid(), signal.SIGTERM), time.sleep(0.001)
    """) == KILLED


def test_a_main_thread_that_never_returns_from_c(service):
    assert service.stop("""
        threading.Thread(target=lambda: (write(store := open_store()), ready(), time.sleep(3600))).start()
        mutex, libc = ctypes.create_string_buffer(64), ctypes.CDLL(None)
        libc.pthread_mutex_lock(mutex), libc.pthread_mutex_lock(mutex)
    """) == KILLED


@pytest.mark.parametrize("kind", ["tablet", "shared-tablet"])
def test_a_transaction_that_stays_open_while_a_session_waits_for_it(service):
    assert service.stop("""
        write(store := open_store())
        session = store.new_session("background", flush_interval=3600)
        session.apply(store.new_insert(("buffered",)))
        with store.transaction() as transaction:
            transaction.insert(("uncommitted",))
            ready(), time.sleep(3600)
    """) == KILLED


def test_a_session_is_flushed(service):
    assert service.stop("""
        session = (store := open_store()).new_session("background", flush_interval=3600)
        session.apply(store.new_insert(("buffered",)))
        print("buffered", flush=True), ready(), time.sleep(3600)
    """) == KILLED


@pytest.mark.parametrize("kind", STORES)
def test_a_signal_while_the_store_is_being_closed_and_opened_again(service_on_s3):
    assert service_on_s3.stop("""
        while True:
            with open_store() as store:
                write(store), ready()
    """) == KILLED


@pytest.mark.parametrize(("before", "after", "status"), [
    ("signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))", "", 3),
    ("", "assert signal.signal(signal.SIGTERM, lambda *_: sys.exit(3)) == signal.SIG_DFL", 3),
    ("", "loop.add_signal_handler(signal.SIGTERM, loop.stop)", 0),
    ("loop.add_signal_handler(signal.SIGTERM, loop.stop)", "loop.remove_signal_handler(signal.SIGTERM)", KILLED),
    ("signal.signal(signal.SIGTERM, lambda number, _: (signal.signal(number, signal.SIG_DFL), write(store), "
     "os.kill(os.getpid(), number)))", "", KILLED),
    ("signal.signal(signal.SIGTERM, signal.SIG_IGN)",
     "signal.raise_signal(signal.SIGTERM); loop.call_later(0.5, loop.stop)", 0),
], ids=["before", "after", "loop", "removed", "raised again", "ignored"])
def test_the_programs_own_handler_decides(service, before, after, status):
    assert service.stop(f"""
        loop = asyncio.new_event_loop()
        {before}
        write(store := open_store())
        {after}
        loop.call_soon(ready)
        loop.run_forever()
        write(store)
    """) == status


def test_writes_of_an_early_atexit_function_reach_s3(service_on_s3):
    assert service_on_s3.stop("""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        atexit.register(lambda: write(store))
        store = open_store()
        ready(), time.sleep(3600)
    """) == 0


def test_children_that_are_stopped_at_once_die_alone(service):
    assert service.stop("""
        store = open_store()
        for _ in range(20):
            if not (child := os.fork()):
                time.sleep(3600)
            os.kill(child, signal.SIGTERM)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
        write(store), ready(), time.sleep(3600)
    """) == 3


@pytest.mark.parametrize("kind", ["shared-log", "shared-tablet"])
def test_forked_workers_that_share_the_store(service):
    assert service.stop("""
        import multiprocessing

        def work():
            sys.stderr = None       # `multiprocessing` prints the error of a write that is refused.
            write(store), writing.release(), keep_writing(store)

        store, context = open_store(), multiprocessing.get_context("fork")
        workers, writing = [context.Process(target=work) for _ in range(3)], context.Semaphore(0)
        for worker in workers:
            worker.start(), writing.acquire()
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        store.close(), ready()
        for worker in workers:
            worker.join()
        assert {worker.exitcode for worker in workers} == {-signal.SIGTERM}
    """) == 0


@pytest.mark.parametrize("kind", ["shared-log", "shared-tablet"])
def test_a_process_goes_on_after_the_first_one_is_stopped(service):
    assert service.stop("""
        reading, writing = os.pipe()
        if not (owner := os.fork()):
            write(store := open_store()), os.write(writing, b"x"), keep_writing(store)
        os.read(reading, 1)
        write(store := open_store())
        os.kill(owner, signal.SIGTERM)
        while not os.waitpid(owner, os.WNOHANG)[0]:
            write(store)
        write(store), ready(), keep_writing(store)
    """) == KILLED


# Neither application closes its store.
APPLICATION = STORE + """
store = None if os.environ.get("IS_LAZY") else open_store()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [f'"{write(store)}"'.encode()]

async def asgi(scope, receive, send):
    global store
    if scope["type"] == "lifespan":
        store = store or await asyncio.to_thread(open_store)
        await receive(), await send({"type": "lifespan.startup.complete"})
        await receive(), await send({"type": "lifespan.shutdown.complete"})
    else:
        body = f'"{write(store)}"'.encode()
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": body})
"""
UVICORN = "uvicorn application:asgi --host {host} --port {port}"
GUNICORN = "gunicorn --bind {host}:{port} --workers 2 --worker-class"


def stop_under_load(service, command, *, enter=(), **environment):
    """Return the server's exit status."""
    def request(_):
        with contextlib.suppress(*NO_RESPONSE):
            acknowledged.add(server.request("GET", "/")[1])

    pytest.importorskip(command.split()[0])
    (service.directory / "application.py").write_text(APPLICATION)
    acknowledged = set()
    with WebServer(service.directory, "server", command.split(), enter=enter, **service.environment,
                   **environment) as server:
        server.get("/")
        with running_clients(request, range(3)) as wait:
            wait(lambda: len(acknowledged) > 30, "writes")
            if "--workers" in command:
                wait(lambda: len({key.partition("-")[0] for key in acknowledged.copy()}) == 2, "both workers")
            os.killpg(server.process.pid, signal.SIGTERM) if enter else server.process.terminate()
            status = server.wait()
        assert "Traceback" not in server.output(), server.output()
    service.check_successor(acknowledged)
    return status


@pytest.mark.parametrize("is_lazy", ["", "yes"], ids=["at import", "at startup"])
def test_uvicorn(service_on_s3, is_lazy):
    assert stop_under_load(service_on_s3, UVICORN, IS_LAZY=is_lazy) == KILLED


def test_uvicorn_as_process_one(service):
    assert stop_under_load(service, UVICORN, enter=PROCESS_ONE) == 0


@pytest.mark.parametrize("kind", ["shared-log", "shared-tablet"])
def test_uvicorns_workers(service):
    assert stop_under_load(service, f"{UVICORN} --workers 2") == 0


@pytest.mark.parametrize("preload", ["", "--preload"])
@pytest.mark.parametrize(("workers", "kind"), [
    ("sync application:wsgi", "shared-log"), ("gthread --threads 2 application:wsgi", "shared-tablet"),
    ("uvicorn.workers.UvicornWorker application:asgi", "shared-log"),
    ("uvicorn.workers.UvicornWorker application:asgi", "shared-tablet")])
def test_gunicorn(service, workers, preload):
    assert stop_under_load(service, f"{GUNICORN} {workers} {preload}") == 0


@pytest.mark.parametrize("kind", ["shared-log", "shared-tablet"])
def test_a_worker_that_got_its_store_from_a_pickle_archives_it_too(service, kind):
    cls, create = (Log, True) if "log" in kind else (Tablet, schema_of({"key": "string key"}))
    with cls.open(service.directory / "disk/store", create=create, shared=True, archive=service.archive,
                  archive_timeout=3600, restore_if_missing=True) as store:
        pickled = pickle.dumps(store)
    assert service.stop(f"""
        import pickle
        write(store := pickle.loads({pickled!r}))
        ready()
        time.sleep(600)
    """) == KILLED
