"""What a shared log or tablet has in each process that uses it: a link, which a fork replaces."""
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from kudu_storage.process.forks import after_fork_in_child, notice_fork
from kudu_storage.process.process_end import Finalizer
from kudu_storage.process.weak_members import WeakMembers
from kudu_storage.shared.link import Link
from kudu_storage.shared.service import Service
from kudu_storage.shared.threads import PROGRAM_THREADS, is_background_thread

_S = TypeVar("_S", bound=Service)
_memberships: WeakMembers[Membership[Any]] = WeakMembers()


class Membership(Generic[_S]):
    """Opens the link. Raises what opening the log or tablet raises."""

    def __init__(self, link: Link[_S]) -> None:
        notice_fork()
        self._link = link
        _memberships.add(self)
        try:
            link.open()
        except BaseException:
            link.close()
            raise

    @property
    def link(self) -> Link[_S]:
        notice_fork()
        return self._link

    @property
    def local(self) -> _S | None:
        """The service, if this process owns it."""
        link = self.link
        service = link.local
        if service is not None and service.has_failed:
            link.reconsider(service)
            return None
        return service

    def close_when_dropped(self, user: object, close: Callable[[], None]) -> Finalizer:
        """Call `close` when `user` is dropped or the program exits. `close` may wait for the owner."""
        # After a takeover, the log that `close` waits for is newer than `user`.
        return Finalizer(user, lambda: PROGRAM_THREADS.start(close) if is_background_thread() else close(),
                         is_early=True)


def _replace_links() -> None:
    for membership in _memberships:
        membership._link = membership._link.for_child()


after_fork_in_child(_replace_links)
