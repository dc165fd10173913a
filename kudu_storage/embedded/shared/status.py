"""Says which process owns a shared directory, and what its guests may be waiting for, even while it is stopped."""
import contextlib
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from kudu_storage._native.tablet import message
from kudu_storage.common.process.process_state import is_stopped
from kudu_storage.embedded.shared import sockets
from kudu_storage.embedded.shared.connection import UnixConnection
from kudu_storage.embedded.shared.messages import REQUEST, RESULT, decode, encode
from kudu_storage.fs.files.layout import OWNER_LOCK_NAME, OWNER_SOCKET_NAME


class DirectoryStatus(NamedTuple):
    """What is known of a directory's owner.

    Attributes:
        owner: Its process id, if this process can see it.
        services: Service.status() for each tablet.
    """

    is_shared: bool
    is_responding: bool
    owner: int | None
    services: Mapping[str, Mapping[str, Any]]


def ask_owner(directory: str, timeout_s: float) -> DirectoryStatus:
    """Raises DiskError or OSError."""
    pid, until = owner_pid(directory), time.monotonic() + timeout_s
    if (sock := sockets.connect(directory)) is None:
        return DirectoryStatus(pid is not None, False, pid, {})
    with contextlib.closing(UnixConnection(sock)) as connection:
        connection.send(message(REQUEST, 1, encode(("status", ()))))
        while (left_s := until - time.monotonic()) > 0 and (messages := connection.receive(left_s)) is not None:
            for kind, _, body in messages:
                return DirectoryStatus(True, True, pid, decode(body) if kind == RESULT else {})
    return DirectoryStatus(True, False, pid, {})


def status_lines(directory: str, status: DirectoryStatus) -> Iterator[str]:
    if not status.is_shared:
        yield "No process has the directory open with shared=True."
    elif not status.is_responding:
        yield f"Guests wait for {owner_text(directory)}."
    else:
        yield f"The owner is {f'process {status.owner}' if status.owner else 'a process in another container'}."
    for service in status.services.values():
        guests = ", ".join(map(str, service["guests"])) or "none"
        yield f"Table {service['table']!r} has these processes as guests: {guests}."
        if (transaction := transaction_text(service)) is not None:
            yield f"Its writers wait for {transaction}."


def owner_pid(directory: str) -> int | None:
    """Return the process that holds the owner's lock, if this process can see it."""
    with contextlib.suppress(OSError):
        lock = os.stat(os.path.join(directory, OWNER_LOCK_NAME))
        device = f"{os.major(lock.st_dev):02x}:{os.minor(lock.st_dev):02x}"
        # As in "1: FLOCK ADVISORY WRITE 4711 fe:00:1234 0 EOF". On btrfs and overlayfs, the device is another one.
        holders = {fields[5].rpartition(":")[0]: int(fields[4])
                   for fields in map(str.split, Path("/proc/locks").read_text().splitlines())
                   if fields[1] == "FLOCK" and fields[5].endswith(f":{lock.st_ino}")}
        return holders.get(device, next(iter(holders.values())) if len(holders) == 1 else 0) or None
    return None


def owner_text(directory: str) -> str:
    """Describe an owner that does not respond."""
    if (pid := owner_pid(directory)) is None:
        return "the owner of the shared directory, which does not respond, or a process that takes over"
    why = "does not respond"
    if is_stopped(pid):
        why = "is stopped"
    elif not os.path.lexists(os.path.join(directory, OWNER_SOCKET_NAME)):
        why = "has no socket yet, or is opening the files"
    return f"the owner of the shared directory, process {pid}, which {why}"


def transaction_text(status: Mapping[str, Any]) -> str | None:
    """Describe the open transaction in a service's status, if there is one."""
    if (found := status.get("transaction")) is None:
        return None
    return f"a transaction that process {found['process']} has had open for {found['seconds']:.0f} s"
