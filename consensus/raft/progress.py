"""A leader's view of one peer: its match index, the requests in flight to it, and its last response. Pure.

    PROBE      one request at a time, because the point where the logs match is a guess
    REPLICATE  a pipeline of consecutive requests, up to a window
    COPY       nothing is sent, because the peer cannot catch up from the log

| from → to | by |
| --- | --- |
| PROBE → REPLICATE | `accepted`: a response without an error |
| REPLICATE → PROBE | `rewind`: the preceding operation did not match; `failed`: an RPC failed |
| any → COPY, COPY → PROBE | `needs_copy`, `copied` |

- match_index < next_index: operations that the peer is known to have are not sent again.
- A rejection moves next_index only once. Responses to requests sent before the move are ignored, so the leader never
  spins.
"""
from collections import deque
from enum import Enum

from consensus.raft.messages import UpdateResponse
from consensus.raft.refusals import UpdateError
from consensus.raft.terms import Terms


class Sending(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    COPY = "copy"


class Health(Enum):
    """A peer's health, by which the master decides on re-replication. The numbers are those of HealthReportPB."""

    FAILED = 0
    HEALTHY = 1
    FAILED_UNRECOVERABLE = 2
    UNKNOWN = 999


class Progress:
    """One peer, as its leader sees it."""

    __slots__ = ("acked_seq", "admits", "advanced", "appended_index", "awaited_seq", "contact_us",
                 "copy_asked_us", "doubts", "emptied_seq", "filling_seq", "former_match_index", "heard_seq",
                 "in_flight", "in_flight_bytes", "incarnation", "is_lost", "is_ours", "last_error", "match_index",
                 "next_index", "paused", "peer_committed", "peer_id", "quiescing", "reported_health", "resting",
                 "rewound_seq", "running_us", "sending", "sent_commit", "sent_floor", "sent_seq", "sent_us",
                 "time_floor", "wanted_time", "withholds_until_us")

    def __init__(self, peer_id: str, next_index: int, now_us: int) -> None:
        self.peer_id = peer_id
        self.sending = Sending.PROBE
        self.match_index = 0
        self.former_match_index = 0   # the highest match_index before it was lowered; only invariants.py reads it
        self.next_index = next_index
        self.paused = False           # until the next heartbeat: the last attempt failed or is in flight
        self.filling_seq = 0          # the Replicate for which the driver has not yet fed Sent, or 0
        self.in_flight: deque[tuple[int, int, int, int]] = deque()  # (seq, first index, last index, bytes)
        self.in_flight_bytes = 0
        self.rewound_seq = 0          # responses to requests up to this one do not move next_index
        self.acked_seq = 0            # newest request with a successful response
        self.heard_seq = 0            # newest request with any response in this term
        self.advanced = 0             # how far the last response advanced match_index; 0 after a probe
        self.doubts = 0               # consecutive rejections that contradict earlier acknowledgements
        self.contact_us = now_us
        self.running_us = now_us      # when its replica was last seen running; its server's rejections do not count
        self.sent_us = now_us
        self.sent_commit = 0
        self.peer_committed = 0
        self.time_floor = 0
        self.last_error: UpdateError | None = None
        self.incarnation = 0          # incarnation id of an emptied peer that is not yet readmitted (readmission.py)
        self.appended_index = 0       # the first operation appended to readmit that incarnation
        self.admits = 0               # the value of `admits` in requests to it
        self.emptied_seq = 0          # responses to requests up to this one may predate the loss of its data
        self.sent_seq = 0             # newest request
        self.sent_floor = 0           # the timestamp lower bound that it carried
        self.is_ours = False          # it sends timestamp lower bounds, unlike Apache Kudu; reset when an RPC fails
        self.awaited_seq = 0          # the only request in flight to a peer that may be Apache Kudu, or 0
        self.withholds_until_us = 0   # until then a Kudu peer votes for no other candidate, unless forced
        self.wanted_time = 0          # a reader there waits until this is safe
        self.quiescing = False
        self.resting = False          # idle_groups.py
        self.is_lost = False          # its replica has failed, or needs operations that log GC has removed
        self.copy_asked_us: int | None = None       # when this leader last asked it to copy the tablet
        self.reported_health = Health.UNKNOWN

    def health(self, now_us: int, failed_after_us: int) -> Health:
        """Classify the peer as Kudu does. One that responds without replicating, as during a tablet copy, is UNKNOWN.
        """
        if self.is_lost:
            return Health.FAILED_UNRECOVERABLE
        if now_us - self.contact_us > failed_after_us and not self.resting:
            return Health.FAILED
        return Health.HEALTHY if self.sending is Sending.REPLICATE else Health.UNKNOWN

    @property
    def presumed_index(self) -> int:
        """The index from which its lag counts. A peer that has acknowledged nothing to this leader is presumed to have
        the log up to where the leader probes; otherwise its lag would be as old as the log after each election."""
        return self.match_index or (self.in_flight[0][1] if self.in_flight else self.next_index) - 1

    def sent(self, seq: int, last: int, size_bytes: int) -> None:
        self.filling_seq = 0
        self.in_flight.append((seq, self.next_index, last, size_bytes))
        self.next_index = last + 1
        self.in_flight_bytes += size_bytes

    def accepted(self, response: UpdateResponse, agreed_index: int, newest_seq: int) -> None:
        """Record a successful response: the peer's log durably matches up to `agreed_index`."""
        self.acked_seq = max(self.acked_seq, response.seq)
        self.last_error = None
        self.doubts = 0
        # What a probe finds was not replicated by this request. After a tablet copy, it may be most of the log.
        self.advanced = max(0, agreed_index - self.match_index) if self.sending is Sending.REPLICATE else 0
        self.match_index = max(self.match_index, agreed_index)
        in_flight = self.in_flight
        while in_flight and in_flight[0][2] <= self.match_index:
            self.in_flight_bytes -= in_flight.popleft()[3]
        if in_flight and in_flight[0][0] == response.seq:
            # The peer accepted only part of the request, as when it is short of memory. The rest must be resent.
            self._restart(self.match_index + 1)
            self.rewound_seq = newest_seq
        if self.next_index <= self.match_index:
            self.next_index = self.match_index + 1
            self.filling_seq = 0
        self.sending = Sending.REPLICATE
        self.paused = self.is_lost = False

    def rewind(self, response: UpdateResponse, terms: Terms, newest_seq: int) -> bool:
        """Move next_index back in one step after a log mismatch. Returns whether to send again at once."""
        if response.seq <= self.rewound_seq or response.seq < self.acked_seq:
            return False
        self.rewound_seq = newest_seq
        self.last_error = response.error
        last, ours = response.last_received, response.last_received_current_leader
        if terms.holds(last):
            next_index = last.index + 1
        elif ours.index and terms.holds(ours):
            next_index = ours.index + 1
        else:
            next_index = response.last_committed_index + 1
        next_index = min(next_index, terms.last_index + 1)
        if next_index <= self.match_index:
            # This is probably a reordered response. A peer that repeats it was wiped and copied again, so trust it over
            # the recorded match_index.
            self.doubts += 1
            if self.doubts > 1:
                self._lower_match_index(next_index - 1)
            next_index = self.match_index + 1
        same = next_index == self.next_index and not self.in_flight
        self._restart(next_index)
        self.sending = Sending.PROBE
        self.paused = same
        return not same

    def failed(self) -> None:
        """Record a failed or rejected RPC. Sending pauses until the next heartbeat, and resumes with a probe."""
        if self.sending is not Sending.COPY:
            self.sending = Sending.PROBE
        first = self.in_flight[0][1] if self.in_flight else self.next_index
        self._restart(max(first, self.match_index + 1))
        self.paused = True

    def emptied(self, incarnation: int, newest_seq: int) -> None:
        """Record that the peer lost its data, including the operations that it had acknowledged."""
        self.emptied_seq = newest_seq
        if incarnation != self.incarnation:
            self.incarnation, self.appended_index, self.admits = incarnation, 0, 0
        self._lower_match_index(0)
        self.failed()

    def needs_copy(self) -> None:
        self.sending = Sending.COPY
        self._restart(self.next_index)

    def copied(self, next_index: int) -> None:
        self.sending = Sending.PROBE
        self._lower_match_index(0)
        self._restart(next_index)
        self.paused = False

    def _lower_match_index(self, index: int) -> None:
        self.former_match_index = max(self.former_match_index, self.match_index)
        self.match_index = index

    def _restart(self, next_index: int) -> None:
        self.next_index = next_index
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.filling_seq = 0
