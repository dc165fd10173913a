"""What a new replica has learned about the other initial members while group_bootstrap.py probes them. Pure."""
from consensus.raft.effects import Alert


class BootstrapProbe:
    """The responses received so far from the other initial members."""

    __slots__ = ("asked", "began_us", "confirmed", "incarnations", "notified", "number", "settled", "token", "without")

    def __init__(self, now_us: int) -> None:
        self.began_us = now_us
        self.incarnations: dict[str, int] = {}  # the last reported incarnation ids of the new members
        self.settled: dict[str, int] = {}       # members that have data, and when each last said so
        self.number = 0                         # of the last probe
        self.asked: dict[str, int] | None = None    # all incarnation ids as of that probe; None if some were unknown
        self.confirmed: set[str] = set()        # members that responded to it with the same incarnation id
        self.without: frozenset[str] = frozenset()  # members that an operator has excused from responding
        self.token: object = None               # of the operator's request
        self.notified: Alert | None = None
