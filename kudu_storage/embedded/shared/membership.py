"""What a shared tablet has in each process that uses it: a link, which a fork replaces."""
import contextlib
from collections.abc import Callable
from typing import Any

from kudu_storage.common.background.threads import is_background_thread, refuse_eventlet, start_thread
from kudu_storage.common.process.forks import after_fork_in_child, refuse_fork_without_hooks
from kudu_storage.common.process.process_end import Finalizer, at_worker_end
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.embedded.shared.link import OwnerLink
from kudu_storage.embedded.shared.service import Arguments, OwnerService
from kudu_storage.errors import KuduStorageError, WrongType

_memberships: WeakMembers[ProcessLink[Any]] = WeakMembers()


class ProcessLink[S: OwnerService]:
    """Opens the link. Raises what opening the tablet raises."""

    def __init__(self, link: OwnerLink[S], timeout_s: float | None) -> None:
        refuse_fork_without_hooks()
        refuse_eventlet()
        self._link = link
        _memberships.add(self)
        try:
            link.open(timeout_s)
        except BaseException:
            link.close()
            raise

    @property
    def link(self) -> OwnerLink[S]:
        refuse_fork_without_hooks()
        return self._link

    @property
    def local(self) -> S | None:
        """The service, if this process owns it."""
        link = self.link
        service = link.local
        if service is not None and service.has_failed:
            link.reconsider(service)
            return None
        return service

    def status(self) -> dict[str, Any]:
        """Return the owner's OwnerService.status()."""
        if (service := self.local) is not None:
            return service.status()
        return dict(self.link.call("status"))

    def arguments_to_pickle(self) -> Arguments:
        """Raises WrongType for an encrypted tablet, or the error of a closed one."""
        link = self.link
        if link.is_closed:
            raise link.closed_error()
        if link.arguments.get("key") is not None:
            raise WrongType("an encrypted tablet cannot be pickled, because the pickle would hold its key",
                            advice="open it in the other process")
        return link.arguments

    def close_when_dropped(self, user: object, close: Callable[[], None]) -> Finalizer:
        """Call `close` when `user` is dropped or the program exits. `close` may wait for the owner."""
        # Others may be waiting for a background thread.
        # After a takeover, the log that `close` waits for is newer than `user`.
        return Finalizer(user, lambda: start_thread(close) if is_background_thread() else close(), is_early=True)


def _replace_links() -> None:
    for membership in _memberships:
        membership._link = membership._link.for_child()


def _hand_over_archived() -> None:
    """Close what a worker owns and archives, or guests could write after it has archived its last segment."""
    for membership in _memberships:
        link = membership.link
        if (service := link.local) is not None and service.log._backend.writable().options.archive is not None:
            membership._link = link.successor()
            with contextlib.suppress(KuduStorageError):     # The log has reported any loss.
                link.close("the end of the worker")


after_fork_in_child(_replace_links)
at_worker_end(_hand_over_archived)
