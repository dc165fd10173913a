"""Keeps the row errors of a session until they are raised, and until `get_pending_errors()` has returned them.

Each error is raised once: by the `apply()` that waits for its operation in the mode "sync", or else by the next flush.
"""

from kudu_storage.errors import RowError, RowErrors
lazy from kudu_storage.schema.origins import Changes


class DetailedKinds(list[int]):
    """The kinds of a batch's operations, if some of them write objects that were read, or in the mode "sync"."""

    changes: dict[int, Changes]                 # by position
    is_awaited = False                          # The call that applied its only operation is waiting for it.
    rejection: list[RowError] | None = None     # It is kept for that call.


def is_awaited(kinds: list[int]) -> bool:
    return isinstance(kinds, DetailedKinds) and kinds.is_awaited


class RejectedRows:
    """The caller holds the session's lock. Beyond `limit`, errors are only counted."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.unraised_count = 0
        self._unraised: list[RowError] = []
        self._pending_count = 0
        self._pending: list[RowError] = []

    def add(self, kinds: list[int], errors: list[RowError], count: int) -> None:
        """Record the `count` rejected rows of a batch, of which `errors` are the first."""
        self._pending_count += count
        self._pending += errors[:self.limit - len(self._pending)]
        if isinstance(kinds, DetailedKinds) and kinds.is_awaited:
            kinds.rejection = errors
        else:
            self._add_unraised(errors, count)

    def stop_awaiting(self, kinds: DetailedKinds) -> None:
        """Leave the batch's error to the next raise_unraised()."""
        kinds.is_awaited = False
        if kinds.rejection is not None:
            self._add_unraised(kinds.rejection, 1)

    def _add_unraised(self, errors: list[RowError], count: int) -> None:
        self.unraised_count += count
        self._unraised += errors[:self.limit - len(self._unraised)]

    def raise_unraised(self) -> None:
        if count := self.unraised_count:
            errors, self._unraised, self.unraised_count = self._unraised, [], 0
            raise RowErrors(errors, count)

    def take_pending(self) -> tuple[list[RowError], bool]:
        """Return the errors since the last call, and whether there were more. They are no longer raised."""
        errors, has_overflowed = self._pending, self._pending_count > len(self._pending)
        self._pending, self._pending_count = [], 0
        self._unraised, self.unraised_count = [], 0
        return errors, has_overflowed
