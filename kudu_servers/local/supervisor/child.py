"""What a fork of the supervisor does to become a server."""
import contextlib
import ctypes
import importlib
import os
import signal
import sys
import traceback
from typing import Final, NoReturn

from kudu_storage.common.process import own_process
from kudu_storage.errors import KuduStorageError
lazy from kudu_servers.base.process import run_until_signal

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD)      # that the supervisor handles
_OURS: Final = {"master": ("kudu_servers.master", "Master"), "tserver": ("kudu_servers.tserver.server", "TabletServer")}
_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15
_prctl: Final = ctypes.CDLL(None).prctl


def preload() -> None:
    """Import the servers' modules once in the supervisor, so that the forked servers start faster."""
    own_process.claim()
    with own_process.importing():       # a collection would also leave holes in pages, which forks fill and so copy
        for module, name in _OURS.values():
            getattr(importlib.import_module(module), name)
        for module in ("kudu_servers.base.process", "encodings.idna"):
            importlib.import_module(module)
        importlib.import_module("kudu_storage.common.protos").pool()


def become(supervisor: int, name: str, command: list[str], environment: dict[str, str], log: str | None) -> NoReturn:
    """Become a server. `command` is "master", "tserver" or a program's path, then flags. SIGNALS must be blocked."""
    code = 1
    try:
        _leave(supervisor, log)
        os.environ.update(environment)
        os.environ.pop("NOTIFY_SOCKET", None)       # it belongs to the service that has started the cluster
        if command[0] not in _OURS:
            os.execv(command[0], command)
        _prctl(_PR_SET_NAME, f"kudu-{name}".encode())
        _serve(command[0], command[1:])
        code = 0
    except (KuduStorageError, OSError) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)      # returning would run the supervisor's cleanup


def _leave(supervisor: int, log: str | None) -> None:
    """Drop the supervisor's signal handlers and files. Its sockets stay referenced from the stack, so none is closed
    twice."""
    _prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != supervisor:
        os._exit(1)
    signal.set_wakeup_fd(-1)
    for number in SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    if log is not None:
        os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644), 2)
    os.dup2(2, 1)
    close_inherited()


def close_inherited() -> None:
    """Close all file descriptors except the three standard ones."""
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2:
            with contextlib.suppress(OSError):      # one was the listing's own
                os.close(descriptor)


def _serve(kind: str, flags: list[str]) -> None:
    module, name = _OURS[kind]
    server = getattr(importlib.import_module(module), name)(*flags)
    run_until_signal(server, server.flags, kind)
