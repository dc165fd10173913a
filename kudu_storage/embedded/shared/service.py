"""What an owner offers for one tablet, and how an operation says when it runs."""
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from kudu_storage._native.tablet import message
from kudu_storage.embedded.shared.connection import Announce, UnixConnection
from kudu_storage.embedded.shared.messages import ANNOUNCEMENT, FAILURE, encode
from kudu_storage.errors import InvalidArgument, LogClosed, OutcomeUnknown, RequestWithdrawn, TabletClosed
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.options import ARCHIVE_TIMEOUT, FSYNC, check_archive

Arguments = Mapping[str, Any]


@dataclass(slots=True)
class AfterLog:
    """An operation's result that waits for the log. The requests that have arrived meanwhile are started first."""

    finish: Callable[[], object]


@dataclass(slots=True)
class Aside:
    """An operation's result that may take long, and is computed in a thread of its own."""

    finish: Callable[[], object]


@dataclass(slots=True)
class GuestRequest:
    """A guest's request.

    Attributes:
        held: What the guest holds in this owner, by handle. Each is closed when the guest releases it or leaves.
        announcement: What an earlier owner announced before it ended. Without one, the request has had no effect.
        is_withdrawn: The guest has given it up, or has left.
    """

    id: int
    connection: UnixConnection
    held: dict[int, Any]
    announcement: tuple[int, int, int] | None
    is_withdrawn: bool = False

    def announcing[T](self, act: Callable[[Announce], T]) -> T:
        """As UnixConnection.announcing(), in which the writes of one guest take turns. Raises RequestWithdrawn."""
        def act_if_wanted(announce: Announce) -> T:
            self.require_wanted()
            return act(announce)

        return self.connection.announcing(self.id, act_if_wanted)

    def require_wanted(self) -> None:
        if self.is_withdrawn:
            raise RequestWithdrawn("the request was withdrawn before the owner began it")

    def at_most_once(self, what: str, path: str, act: Callable[[], object]) -> Aside:
        """Run an operation that must not be repeated, and whose effect a later owner cannot look up."""
        if self.announcement is not None:
            raise OutcomeUnknown(f"the owner of the shared directory ended during {what}", path=path,
                                 advice="check whether it took effect")

        def run() -> object:
            self.announcing(lambda announce: announce(0, 0, 0))
            try:
                return act()
            except (LogClosed, TabletClosed):       # It has not begun, so the next owner may run it.
                self.connection.send(message(ANNOUNCEMENT, self.id))
                raise

        return Aside(run)


class OwnerService:
    """An open tablet in its owner's process. A request for "name" calls the method `serve_name`."""

    kind: ClassVar[str]

    def __init__(self, key: str, log: BaseLog) -> None:
        self.key = key
        self.log = log
        self.connections: set[UnixConnection] = set()

    @classmethod
    def located(cls, arguments: Arguments, services: Iterable[OwnerService]) -> Arguments:
        """Return a process's arguments with the paths by which the owner, which has these services, finds the files."""
        return arguments

    @classmethod
    def find(cls, directory: str, arguments: Arguments) -> str | None:
        """Return the key of the service that a process asks for, or None if it has to be created."""
        raise NotImplementedError

    @classmethod
    def open(cls, directory: str, arguments: Arguments) -> Self:
        raise NotImplementedError

    def anchor_for_guests(self) -> Anchor:
        """Return an anchor on the whole log, taken before background log GC could run. The owner must release it."""
        raise NotImplementedError

    def admit(self, arguments: Arguments) -> Arguments:
        """Raise unless this is what a process asks for. Returns the arguments with which it asks a later owner."""
        raise NotImplementedError

    def close(self, left_by: str | None = None) -> None:
        """`left_by` is the name of the exception that ended the `with` block."""
        raise NotImplementedError

    @property
    def has_failed(self) -> bool:
        """Whether it has to be opened again."""
        return self.log._closed or self.log._writer.is_poisoned

    def require_durability(self, durability: str) -> None:
        if durability != (own := self.log._backend.writable().options.durability_text):
            raise InvalidArgument(f"cannot use durability {durability!r}, because another process shares the directory "
                                  f"with durability {own!r}", path=self.log.path,
                                  advice="the same durability in all processes")

    def require_archive(self, arguments: Arguments) -> Arguments:
        """Raise if a process asks for another archive than this log's. Returns the options for a later owner.

        A process that names no archive gets this one, or its log GC would remove segments that are not archived.
        """
        own = self.log._backend.writable().options.archive
        wanted = check_archive(arguments.get("archive"), arguments.get("archive_timeout", ARCHIVE_TIMEOUT))
        if wanted is None:
            return {} if own is None else {"archive": own}
        if own is None or not wanted.is_like(own):
            raise InvalidArgument(f"cannot use {wanted}, because another process shares the directory with "
                                  f"{own or 'no archive'}", path=self.log.path,
                                  advice="the same archive and archive_timeout, or close it in all processes first")
        return {"archive": wanted}

    def welcome(self, connection: UnixConnection) -> None:
        self.connections.add(connection)

    def dismiss(self, connection: UnixConnection) -> None:
        """End a guest's connection, and tell it if entries that were acknowledged before their sync may be lost."""
        if self.log._writer.is_poisoned and self.log._backend.writable().options.durability != FSYNC:
            connection.send(message(FAILURE, 0, encode(self.log._writer.poisoned())))
        connection.end()

    def status(self) -> dict[str, Any]:
        """Return the ids of the processes, as the owner sees them. It never waits."""
        guests = {connection.peer_pid for connection in tuple(self.connections)}
        return {"owner": os.getpid(), "guests": sorted(guests - {os.getpid()})}

    def serve_status(self, request: GuestRequest) -> dict[str, Any]:
        return self.status()

    def serve_release(self, request: GuestRequest, handle: int) -> None:
        if (held := request.held.pop(handle, None)) is not None:
            held.close()
