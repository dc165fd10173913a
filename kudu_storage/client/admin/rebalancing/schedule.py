"""Decides which of a plan's moves may run at the same time. Pure."""
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import Final

from kudu_storage.client.admin.rebalancing.replicas import Move

_LOOKAHEAD: Final = 1000    # waiting moves; it bounds the cost of one call


class Schedule:
    """Lets a tablet have one move at a time, and a server `per_server_max`, as their source or their target."""

    def __init__(self, moves: Iterable[Move], per_server_max: int) -> None:
        self._waiting, self._per_server_max = dict.fromkeys(moves), per_server_max
        self._moving: set[str] = set()
        self._busy = Counter[str]()

    @property
    def waiting_count(self) -> int:
        return len(self._waiting)

    def start_more(self) -> list[Move]:
        """Return the moves that may start now. They count as running until they are passed to finish()."""
        started = []
        for move in list(islice(self._waiting, _LOOKAHEAD)):
            if move.tablet_id not in self._moving and \
                    max(self._busy[move.source], self._busy[move.target]) < self._per_server_max:
                del self._waiting[move]
                self._moving.add(move.tablet_id)
                self._busy.update((move.source, move.target))
                started.append(move)
        return started

    def finish(self, move: Move) -> None:
        self._moving.remove(move.tablet_id)
        self._busy.subtract((move.source, move.target))

    def abandon(self) -> None:
        """Drop the moves that have not started."""
        self._waiting.clear()
