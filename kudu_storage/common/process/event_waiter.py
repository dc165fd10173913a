"""An eventfd for which a greenlet can wait, and which native code or any thread can signal."""
import errno
import os
from typing import Self

from kudu_storage.common.process.descriptors import is_scarce
from kudu_storage.common.process.unpatched import original


class EventWaiter:
    """It is a context manager. Raises OSError if descriptors are scarce, since thousands of greenlets may wait."""

    def __init__(self) -> None:
        import selectors  # The patched module has the selector that yields.

        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        if is_scarce(self.fd):
            original(os, "close")(self.fd)      # gevent would defer it until all ready greenlets have taken one.
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        try:
            self._selector = selectors.DefaultSelector()
            self._selector.register(self.fd, selectors.EVENT_READ)
        except BaseException:
            os.close(self.fd)
            raise

    def wait(self, timeout_s: float | None) -> None:
        self._selector.select(timeout_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._selector.close()
        os.close(self.fd)
