"""What a read of the latest rows promises, and the arguments that choose it. Pure."""
from enum import Enum
from typing import Final, Literal

from kudu_storage.errors import InvalidArgument
from kudu_storage.table.linearizable import require_latest

Consistency = Literal["linearizable", "local"]
# The advice for a read that has timed out for lack of a leader.
ASK_FOR_LESS: Final = ("starting the servers that are down, because no majority has confirmed a leader. Writes "
                       'need one. Reads do not if they may miss writes: pass '
                       'consistency="local" to a lookup, count(), scan() or scanner(), or to table() for its sql(), '
                       "frames and datasets, or pass --replica_selection=CLOSEST to `table scan`")


class ReadLevel(Enum):
    """Which replica a read accepts (leader_search.py)."""

    LOCAL = "the leader without a confirmation, or else any replica"
    CONFIRMED = "a leader that a majority confirms, or that the master names if it cannot ask one"
    STRICT = "only a leader that a majority confirms"


def read_level(default: Consistency, consistency: object, at: object = None, linearizable: bool = False) -> ReadLevel:
    """Return the level for a table's default and a read's arguments. Raises InvalidArgument."""
    if consistency is None:
        consistency = default
    elif consistency not in ("linearizable", "local"):
        raise InvalidArgument(f'consistency must be "linearizable" or "local", not {consistency!r:.80}')
    elif at is not None or (linearizable and consistency == "local"):
        raise InvalidArgument(f"consistency={consistency!r} cannot be combined with "
                              f"{'linearizable=True' if at is None else '`at`'}")
    if linearizable:
        require_latest(at)
        return ReadLevel.STRICT
    return ReadLevel.LOCAL if consistency == "local" and at is None else ReadLevel.CONFIRMED
