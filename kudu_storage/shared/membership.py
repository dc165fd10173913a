"""What a shared log or tablet has in each process that uses it: a link, which a fork replaces."""
from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from kudu_storage.process.process_end import Finalizer
from kudu_storage.process.weak_members import WeakMembers
from kudu_storage.shared.link import Link
from kudu_storage.shared.service import Service
from kudu_storage.shared.threads import is_background_thread, start_thread

_S = TypeVar("_S", bound=Service)
_memberships: WeakMembers[Membership[Any]] = WeakMembers()


class Membership(Generic[_S]):
    """Opens the link. Raises what opening the log or tablet raises."""

    def __init__(self, link: Link[_S]) -> None:
        self.link = link
        _memberships.add(self)
        try:
            link.open()
        except BaseException:
            link.close()
            raise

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
        return Finalizer(user, lambda: start_thread(close) if is_background_thread() else close())


def _replace_links() -> None:
    for membership in _memberships:
        membership.link = membership.link.for_child()


os.register_at_fork(after_in_child=_replace_links)
