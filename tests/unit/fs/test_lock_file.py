"""Directories that are in use are locked; a child of a fork has no part in that, however it was made."""
import contextlib
import errno
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet
from kudu_storage._native.base import LockFile
from kudu_storage.errors import DirectoryLocked, LogLocked
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.roots import server_roots

# Opens, makes a child that waits for the end of a pipe, prints its number, and is killed. A child lets go of its
# parent's locks before its fork() returns. On a busy machine that may be late: the parent waits for it.
OWNER = """
import ctypes, os, signal, sys
from kudu_storage import Log, Tablet
kind, path, how = sys.argv[1:]
owned = Log.open(path, create=True) if kind == "log" else Tablet.open(path)
if kind == "log":
    owned.append(b"kept").wait()
forked, tell_forked = os.pipe()
child = ctypes.PyDLL(None).fork() if how == "fork of C" else os.fork()
if child == 0:
    os.write(tell_forked, b"x")
    if how == "exec":
        os.execv("/bin/cat", ["cat"])
    os.read(0, 1)
    os._exit(0)
os.close(tell_forked)
assert os.read(forked, 1) == b"x"
print(child, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@contextlib.contextmanager
def orphan_of(kind: str, path: Path, how: str) -> Iterator[None]:
    """A child lives whose parent had this open and was killed."""
    with subprocess.Popen([sys.executable, "-c", OWNER, kind, str(path), how], stdin=subprocess.PIPE,
                          stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        child = int(owner.stdout.readline())
        assert owner.wait(60) == -signal.SIGKILL
        try:
            os.kill(child, 0)
            yield
            os.kill(child, 0)       # it lived all the time
        finally:
            os.kill(child, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.real_kernel
@pytest.mark.parametrize("how", ["fork", "exec", "fork of C"])
def test_a_log_opens_while_children_of_its_killed_owner_live(how: str, tmp_path: Path) -> None:
    with orphan_of("log", tmp_path / "log", how), Log.open(tmp_path / "log") as log:
        assert list(log.payloads()) == [b"kept"]


@pytest.mark.slow
@pytest.mark.real_kernel
def test_a_tablet_opens_while_children_of_its_killed_owner_live(tmp_path: Path) -> None:
    from kudu_storage.schema.builder import SchemaBuilder

    builder = SchemaBuilder()
    builder.add_column("id", "int64", nullable=False)
    builder.set_primary_keys(["id"])
    Tablet.create(tmp_path / "tablet", builder.build()).close()
    with orphan_of("tablet", tmp_path / "tablet", "fork"):
        Tablet.open(tmp_path / "tablet").close()


@pytest.mark.real_kernel
def test_a_childs_own_files_stay_open_when_it_lets_go_of_its_parents_log(tmp_path: Path) -> None:
    """The child gave the lock's descriptor back at once: its number is another file's by then."""
    log = Log.open(tmp_path / "parents", create=True)
    log.append(b"x").wait()
    child = os.fork()
    if child == 0:
        code = 1
        try:
            own = Log.open(tmp_path / "childs", create=True)
            log.close()
            del log
            own.append(b"y").wait()
            with contextlib.suppress(LogLocked):
                Log.open(tmp_path / "childs")
                code = 2
            own.close()
            code = 0 if code == 1 else code
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    with pytest.raises(LogLocked):              # nor did the child unlock it
        Log.open(tmp_path / "parents")
    log.append(b"z").wait()
    log.close()


def test_data_directories_are_locked_as_kudu_locks_them(tmp_path: Path) -> None:
    """By a record lock on the whole instance file, which fcntl() of any program sees."""
    from kudu_storage._native.base import Disk
    from kudu_storage.fs.blocks.directories import open_directories

    roots = server_roots(tmp_path / "server")
    format_file_system(roots)
    directories = open_directories(roots.data_roots, read_only=False, disk=Disk())
    instance = roots.data_roots[0] / "data" / "block_manager_instance"
    with instance.open("rb+") as file:
        with pytest.raises(OSError) as refused:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        assert refused.value.errno in (errno.EAGAIN, errno.EACCES)
        directories.close()
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(DirectoryLocked):
            open_directories(roots.data_roots, read_only=False, disk=Disk())


def test_a_closed_lock_file_is_closed(tmp_path: Path) -> None:
    with LockFile(str(tmp_path / "lock"), os.O_RDWR | os.O_CREAT) as lock:
        assert not os.get_inheritable(lock.fd)
        fcntl.flock(lock.fd, fcntl.LOCK_EX)
        fd = lock.fd
    assert lock.fd == -1
    lock.close()
    with pytest.raises(OSError):
        os.fstat(fd)
    with pytest.raises(FileNotFoundError):
        LockFile(str(tmp_path / "no" / "lock"), os.O_RDWR | os.O_CREAT)


@pytest.mark.parametrize(("path", "error"), [(None, TypeError), ("\ud800", UnicodeEncodeError)], ids=["none", "text"])
def test_a_refused_path_leaves_nothing_to_close(path, error) -> None:
    with pytest.raises(error):
        LockFile(path, os.O_RDONLY)
