"""The request tracker: request IDs that let a server's result tracker apply a retried write exactly once.

- A sequence number identifies one request until its caller has an outcome. Servers may forget the results below the
  first incomplete number.
- All attempts of a request have the same sequence number, and increasing attempt numbers.
Runs on the event loop.
"""
import uuid

from kudu_storage.common.protos import pb


class RequestIds:
    """The request IDs of one client."""

    def __init__(self) -> None:
        self.client_id = uuid.uuid4().hex
        self._next = 0
        self._open: dict[int, None] = {}        # in order

    def begin(self) -> int:
        """Return the sequence number for a new request. Release it with end()."""
        number, self._next = self._next, self._next + 1
        self._open[number] = None
        return number

    def end(self, number: int) -> None:
        """Release a number whose request has an outcome, or will never be sent again. Idempotent."""
        self._open.pop(number, None)

    def attempt(self, number: int, attempt: int) -> bytes:
        """Return the serialized RequestIdPB for one attempt."""
        return pb.RequestIdPB(client_id=self.client_id, seq_no=number, attempt_no=attempt,
                              first_incomplete_seq_no=next(iter(self._open))).SerializeToString()
