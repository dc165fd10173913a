"""An archive of log segments in a real S3 server."""
import itertools
import os
import select
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pyarrow.fs import FileSystem
from support.files.encryption import forget_keys
from support.models.recovery_model import Life, rows_in
from support.servers.s3 import create_versioned_bucket, limited_address, minio, relay_to, s3_address

from kudu_storage import Log, rebuild
from kudu_storage.errors import DiskError, MissingSegment
from kudu_storage.fs.files.layout import BACKUPS
from kudu_storage.fs.object_stores.paths import root_of
from kudu_storage.wal.archive.layout import UNFINISHED, temporary_name
from kudu_storage.wal.archive.stores import ObjectStore

pytestmark = pytest.mark.real_time
ID = "ab" * 16
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with minio(tmp_path_factory.mktemp("minio")) as port:
        FileSystem.from_uri(s3_address(port, "bucket") + "&allow_bucket_creation=true")[0].create_dir("bucket")
        yield port


@pytest.fixture
def relay(port):
    with relay_to(port) as relay:
        yield relay


@pytest.fixture
def address(relay):
    return s3_address(relay.port, f"bucket/wal/{next(NUMBERS)}")


def segments_in(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name.startswith("wal-")}


@pytest.mark.parametrize("key", [None, b"k" * 32], ids=["plain", "encrypted"])
def test_reopening_continues_the_timeline_and_a_truncation_begins_another(tmp_path, address, key):
    for size in (10, 7 << 20, *[10] * 18):
        with Log.open(tmp_path, create=True, tablet_id=ID, archive=address, key=key) as log:
            log.append(os.urandom(size))
    root, before = root_of(address), segments_in(tmp_path)
    assert len((root / ID / "keys").iterdir()) == (key is not None)
    with Log.open(tmp_path, archive=address, key=key) as log:
        log.truncate_after(1)
        log.append(b"another history")
    assert segments_in(root / ID) == before and segments_in(root / f"{ID}.2") == segments_in(tmp_path)


@pytest.mark.parametrize("seed", [0, 1], ids=["plain", "encrypted"])
def test_a_backup_is_rebuilt_with_segments_that_are_downloaded(tmp_path, address, seed):
    life = Life.begin(tmp_path, seed)
    with life.open(archive=address) as tablet:
        life.back_up(tablet)
        life.run(tablet, 20)
    forget_keys()
    steps, restored = set(), tmp_path / "restored"
    restored.mkdir()
    rebuild(life.backups[0], restored / "new", archive=address, key=life.key, progress=lambda at: steps.add(at.step))
    assert rows_in(restored / "new", life.key) == life.rows and "fetching" in steps
    (root_of(address).iterdir()[0] / "wal-000000002").unlink()
    with pytest.raises(MissingSegment, match=r"s3://bucket/wal/.*wal-000000002") as raised:
        rebuild(life.backups[0], restored / "other", archive=address, key=life.key)
    assert "hidden" not in str(raised.value) and os.listdir(restored) == ["new"]


def timelines_at(address):
    return [path for path in root_of(address).iterdir() if path.name != BACKUPS]


def test_keys_for_one_prefix_of_a_versioned_bucket_suffice(tmp_path, port, monkeypatch):
    create_versioned_bucket(port, "versioned")
    address, life = limited_address(monkeypatch, port, "versioned/team/wal"), Life.begin(tmp_path, 1)
    with life.open(archive=address) as tablet:
        life.back_up(tablet)
        life.run(tablet, 5)
    [timeline] = timelines_at(address)
    deleted = timeline.parent / f"{timeline.name}.2"
    (deleted / "wal-000000001").write_bytes(b"")
    deleted.rmtree()
    with life.open(archive=address) as tablet:
        life.run(tablet, 5)
    rebuild(life.backups[0], tmp_path / "new", archive=address, key=life.key)
    assert rows_in(tmp_path / "new", life.key) == life.rows


def test_an_outage_at_any_request_holds_the_log_and_shows_no_secret(tmp_path, relay, address, caplog):
    with Log.open(tmp_path, create=True, tablet_id=ID, archive=address) as log:
        for requests in itertools.count():
            log.append(b"x").wait()
            relay.allow(requests, (b"GET", b"HEAD", b"PUT", b"POST", b"DELETE"))
            try:
                log.flush_archive()
                break
            except DiskError as error:
                log.append(b"y").wait()
                log.gc()
                said = f"{error} {log.stats()} {log.gc().blocked_by} {caplog.text} {log._backend.writable().options}"
                assert "s3://bucket/wal/" in said and "hidden" not in said and "test-access-key" not in said
            relay.allow()
            log.flush_archive()
        relay.allow()
        last = log.segments()[-1].sequence
    assert requests > 3 and [path.name for path in timelines_at(address)] == [ID]
    assert sorted(segments_in(root_of(address) / ID)) == [f"wal-{number:09}" for number in range(1, last + 1)]


def test_a_log_that_is_left_open_is_archived_at_exit(tmp_path, address):
    program = ("import sys; from kudu_storage import Log; "
               f"log = Log.open(sys.argv[1], create=True, tablet_id={ID!r}, archive=sys.argv[2]); log.append(b'x')")
    done = subprocess.run([sys.executable, "-c", program, tmp_path, address], capture_output=True, text=True,
                          timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    assert segments_in(root_of(address) / ID) == segments_in(tmp_path) != {}


def test_a_segment_takes_eleven_requests(tmp_path, relay, address):
    with Log.open(tmp_path, create=True, archive=address) as log:
        for size in 10, 7 << 20:
            relay.allow(1000, (b"GET", b"HEAD", b"PUT", b"POST", b"DELETE"))
            log.append(os.urandom(size))
            log.flush_archive()
    assert 1000 - relay.requests_left == 11      # The last one asks whether the directory has been replaced.


@pytest.mark.parametrize("options", ["", "&tls_verify_certificates=true"])
def test_a_small_file_is_written_with_one_request_and_read_with_two(relay, address, options):
    path, requests = root_of(address + options) / "file", itertools.count()
    relay.before_request = lambda: next(requests)
    path.write_bytes(b"content")
    assert next(requests) == 1
    assert path.read_bytes() == b"content" and next(requests) == 4


def test_opening_a_store_during_requests_stops_no_other_thread(port, relay, monkeypatch):
    """The relay needs the GIL, so a thread that waited with it would make the request time out."""
    def keep_listing():
        while not is_done.is_set():
            began = time.monotonic()
            busy.iterdir()
            assert time.monotonic() - began < 10

    address = limited_address(monkeypatch, port, "bucket/busy")     # Keys in an address need no lock of pyarrow's.
    busy, is_done = root_of(address.replace(f":{port}", f":{relay.port}")), threading.Event()
    relay.before_request = lambda: is_done.wait(0.02)
    with ThreadPoolExecutor(1) as thread:
        listing = thread.submit(keep_listing)
        try:
            for _ in range(20):
                listing.done() or root_of(address)
        finally:
            is_done.set()
    listing.result()


def test_a_store_that_is_open_is_opened_again_while_a_request_hangs(relay, address):
    root, is_held, may_go = root_of(address), threading.Event(), threading.Event()
    relay.before_request = lambda: is_held.is_set() or (is_held.set(), may_go.wait())
    with ThreadPoolExecutor(1) as thread:
        try:
            listing = thread.submit(root.iterdir)
            assert is_held.wait(60) and root_of(address).iterdir() == [] and not listing.done()
        finally:
            may_go.set()


@pytest.mark.parametrize("theirs", [b"ours", b"theirs"])
def test_a_clone_replaces_no_file_at_whichever_request_it_comes(port, relay, theirs):
    def add(store, data):
        if store.add(ID, f"wal-{step}", temporary_name(f"wal-{step}", data), lambda: [data]):
            added.append(data)

    def before_request():
        if next(requests) == step:
            add(clone, theirs)

    # pyarrow opens no store while a request is in flight.
    own, clone = (ObjectStore(root_of(s3_address(one, f"bucket/{theirs.decode()}"))) for one in (relay.port, port))
    relay.before_request = before_request
    for step in range(8):
        added, requests = [], itertools.count()
        add(own, b"ours")
        assert next(requests) > step and set(added) == {clone.read(f"{ID}/wal-{step}", 0, 10)}


def test_a_log_leaves_a_timeline_in_which_a_clone_claims_its_next_segment(tmp_path, address):
    with Log.open(tmp_path, create=True, tablet_id=ID, archive=address) as log:
        for _ in range(2):
            log.append(b"x")
            log.flush_archive()
            (root_of(address) / ID / UNFINISHED / temporary_name("wal-000000002", b"other")).write_bytes(b"other")
    assert list(segments_in(root_of(address) / ID)) == ["wal-000000001"]
    assert segments_in(root_of(address) / f"{ID}.2") == segments_in(tmp_path)


def test_closing_waits_for_a_store_that_needs_six_seconds_for_a_request(tmp_path, relay, address, caplog):
    delays = [6, 6]
    with Log.open(tmp_path, create=True, tablet_id=ID, archive=address) as log:
        log.append(b"x")
        relay.before_request = lambda: delays and threading.Event().wait(delays.pop())
    assert not caplog.text and segments_in(root_of(address) / ID) == segments_in(tmp_path)


FORKING_WHILE_IDLE = """
import atexit, os, sys
from kudu_storage import Log
parent = os.getpid()
atexit.register(lambda: os.getpid() == parent or print(pyarrow.fs.FileSystem.from_uri(sys.argv[1])[0].type_name))
import pyarrow.fs
with Log.open("log", create=True, archive=sys.argv[1]) as log:
    log.append(b"x")
if not os.fork():
    sys.exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_no_child_shuts_down_the_sdk_whose_threads_are_its_parents(tmp_path, address):
    done = subprocess.run([sys.executable, "-c", FORKING_WHILE_IDLE, address], cwd=tmp_path, text=True,
                          capture_output=True, timeout=60, check=True)
    assert done.stdout == "s3\n7\n", done.stderr


FORKING_WITH_C_OUTPUT = """
import atexit, ctypes, os, sys
from kudu_storage import Log
libc, parent = ctypes.CDLL(None), os.getpid()
libc.strdup.restype = ctypes.c_void_p
atexit.register(lambda: os.getpid() == parent or libc.puts(b"late"))
with Log.open("log", create=True, archive=sys.argv[1]) as log:
    log.append(b"x")
if not os.fork():
    libc.__cxa_atexit(libc.puts, ctypes.c_void_p(libc.strdup(b"handler")), None)
    sys.exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_child_runs_its_own_c_exit_handlers_and_flushes_its_streams(tmp_path, address):
    done = subprocess.run([sys.executable, "-c", FORKING_WITH_C_OUTPUT, address], cwd=tmp_path, text=True,
                          capture_output=True, timeout=60, check=True)
    assert done.stdout == "late\nhandler\n7\n", done.stderr


FORKING = """
import os, sys
from kudu_storage import Log
log = Log.open("log", create=True, shared=True, archive=sys.argv[1], archive_timeout=0.01)
log.append(b"x").wait()
sys.stdin.readline()
if not os.fork():
    with Log.open("child", create=True, archive=sys.argv[1]) as own:
        own.append(b"y")
    sys.exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
"""


def test_a_child_that_is_forked_during_a_request_archives_and_ends(tmp_path, relay, address):
    is_held, may_go = threading.Event(), threading.Event()
    relay.before_request = lambda: is_held.is_set() or (is_held.set(), may_go.wait())
    with subprocess.Popen([sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, address], text=True,
                          cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          start_new_session=True) as program:
        try:
            assert is_held.wait(60)
            print(file=program.stdin, flush=True)
            assert select.select([program.stdout], [], [], 60)[0]
            may_go.set()
            assert program.communicate(timeout=60)[0] == "7\n"
        finally:
            may_go.set()
            if program.poll() is None:
                os.killpg(program.pid, signal.SIGKILL)
    assert [len(segments_in(timeline)) for timeline in timelines_at(address)] == [1, 1]
