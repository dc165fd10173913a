"""The results that a leader withholds when it goes on without its followers' agreement (agreement.py). Opens nothing.

A proposer in this process goes on waiting for its error. A client gets `Timeout` and tries again, because the requests
that have arrived together share one response. So its retries are withheld too, until the first attempt is agreed on.
"""
from asyncio import AbstractEventLoop, Future
from collections import deque
from collections.abc import Sequence
from typing import Any

from consensus.member._native import Failure, Unconfirmed
from consensus.replica._native import is_request
from consensus.transport.client_wire import REQUEST_HEADER
from kudu_storage._native.wal import Operation
from kudu_storage.errors import Timeout


class UnconfirmedResults:
    """Those of one applier. No proposer waits for the operations up to `replayed_index`."""

    def __init__(self, loop: AbstractEventLoop, replayed_index: int) -> None:
        self._loop, self._replayed_index, self._agreed_index = loop, replayed_index, 0
        self._needed: dict[int, int] = {}       # what must be agreed on, by the operations of the current time slice
        self._calls: deque[tuple[int, Future[Failure], Failure]] = deque()
        self._requests: dict[tuple[bytes, int], int] = {}       # the same, by client and sequence number

    def note_error(self, index: int) -> None:
        self._needed[index] = index

    def note_retry(self, index: int, needed: int) -> None:
        if needed > self._agreed_index or self._requests:
            self._needed[index] = needed

    @property
    def has_notes(self) -> bool:
        """Whether the current time slice must pass through withhold()."""
        return bool(self._needed)

    def withhold(self, operations: Sequence[Operation], first: int, results: list[Any]) -> None:
        """Replace the unconfirmed results of a time slice, which begins at `first` and is a part of `operations`."""
        noted, self._needed = self._needed, {}
        for index, needed in noted.items():
            if is_request(payload := operations[index - operations[0].index].payload or b""):
                key = REQUEST_HEADER.unpack_from(payload)[1:3]
                if (needed := self._requests.get(key, needed)) > self._agreed_index:
                    self._requests[key], results[index - first] = needed, _timeout(needed)
            elif needed > max(self._agreed_index, self._replayed_index):
                self._calls.append((needed, confirmed := self._loop.create_future(), results[index - first]))
                results[index - first] = Unconfirmed(confirmed)

    def confirm(self, agreed_index: int) -> None:
        if agreed_index > self._agreed_index and self._requests:
            self._requests = {key: needed for key, needed in self._requests.items() if needed > agreed_index}
        self._agreed_index = agreed_index
        while self._calls and self._calls[0][0] <= agreed_index:
            _, confirmed, failure = self._calls.popleft()
            confirmed.set_result(failure)

    def abandon(self) -> None:
        while self._calls:
            index, confirmed, _ = self._calls.popleft()
            confirmed.set_result(_timeout(index))


def _timeout(index: int) -> Failure:
    return Failure(Timeout(f"no majority of the voters has confirmed the outcome of operation {index}",
                           maybe_applied=True))
