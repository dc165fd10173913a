"""State that only a leader has: its peers' progress, reads in flight and a leadership transfer. Pure."""
from dataclasses import dataclass

from consensus.raft.configuration import Config
from consensus.raft.progress import Progress


@dataclass(slots=True)
class Barrier:
    """A pending read. `index` covers all writes acknowledged before it. It is ready once a majority has responded to
    requests later than `seq`."""

    token: object
    index: int
    seq: int


@dataclass(slots=True)
class Handover:
    """A graceful leadership transfer: no proposals are accepted until it has succeeded or `until_us` has passed."""

    to: str | None
    token: object
    until_us: int
    notified: bool = False


class Leadership:
    """A leader's state, from the NO_OP of its term until it steps down."""

    __slots__ = ("barriers", "first_index", "first_seq", "next_handover_us", "next_heartbeat_us", "progress",
                 "send_commit_us", "started_us", "transfer", "wanted_time")

    def __init__(self, first_index: int, first_seq: int, now_us: int) -> None:
        self.first_index = first_index
        self.first_seq = first_seq
        self.started_us = now_us
        self.next_heartbeat_us = now_us
        self.progress: dict[str, Progress] = {}
        self.barriers: list[Barrier] = []
        self.transfer: Handover | None = None
        self.send_commit_us: int | None = None      # when to send the commit index to peers that lack it
        self.wanted_time = 0                        # a reader waits until this is safe; 0: none does
        self.next_handover_us = now_us              # a quiescing leader begins no transfer before

    def follow_config(self, config: Config, me: str, next_index: int, now_us: int) -> None:
        """Track the peers of the active config (R9). The progress of a peer that stays is kept."""
        names = [p.peer_id for p in config.peers if p.peer_id != me]
        self.progress = {name: self.progress.get(name) or Progress(name, next_index, now_us) for name in names}
