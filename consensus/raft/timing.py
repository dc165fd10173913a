"""Heartbeat intervals, election timeouts and backoff. Pure: time is a number of microseconds that the driver reads."""
from dataclasses import dataclass
from typing import Final

MS: Final = 1000
# A commit index waits for at most this multiple of Timing.commit_delay_us, however slowly the peers respond.
COMMIT_DELAY_FACTOR_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Timing:
    """The heartbeat interval, timeouts and flow control of a Raft group. Times are in microseconds.

    The defaults are Kudu's. Use the same values for all members of a group.

    Args:
        heartbeat_us: The interval between a leader's heartbeats.
        election_timeout_us: How long a follower waits without hearing from a leader before it starts a pre-election.
        backoff_factor: The factor by which the wait grows after each failed election.
        backoff_us_max: The upper limit of that backoff.
        requests_in_flight_max: The most update requests in flight to one peer.
        bytes_in_flight_max: The most bytes of operations in flight to one peer.
        follower_failed_us: How long a peer may be silent before its leader reports it as failed.
    """

    heartbeat_us: int = 500 * MS
    election_timeout_us: int = 1500 * MS
    backoff_factor: float = 1.5
    backoff_us_max: int = 20_000 * MS
    # A tick that is later than this suggests that this process stalled, not that the leader failed.
    late_us: int = 250 * MS
    # Followers that lose their leader's connection start elections at random within this time, to avoid split votes.
    leader_lost_spread_us: int = 50 * MS
    # How long a leader waits for operations to carry a new commit index before sending it alone. Otherwise a client
    # that waits for each operation would cost every peer an extra request each time. It waits longer if the last
    # request took longer: then the servers are busy, and more operations are likely to be on their way.
    commit_delay_us: int = 0
    requests_in_flight_max: int = 8
    bytes_in_flight_max: int = 8 << 20
    # A peer that has not responded for this long is reported as failed (--follower_unavailable_considered_failed_sec).
    follower_failed_us: int = 300_000 * MS
    # The group is a tablet: peers may be Apache Kudu servers, and a master manages it (docs/internals/raft.md). The
    # transport must report an outcome for each update.
    kudu_rules: bool = False
    # With Kudu's rules, how long a leader continues without responses from a majority. Kudu does not respond while it
    # syncs.
    slow_answer_us: int = 10_000 * MS
    # The longest interval between an idle group's own heartbeats (idle_groups.py). 0 disables coalesced heartbeats.
    rest_us: int = 0
    # False: the core takes every step itself, also in a steady group (docs/internals/fast_path.md).
    express_lane: bool = True
    # With Kudu's rules, for a group that no master repairs: a peer that has fallen behind the log gets a tablet copy.
    copies_to_lagging_peers: bool = False


# A small window makes the writes of a busy tablet share requests, and leaves the connection to other tablets.
TABLET_TIMING: Final = Timing(commit_delay_us=2 * MS, requests_in_flight_max=2, kudu_rules=True, rest_us=10_000 * MS)


def bounded(limit: float) -> int:
    """Cap a Timing field at a practically infinite value that native code can add to a 64-bit time."""
    return int(min(limit, 1 << 61))


def election_wait_us(timing: Timing, failures: int, draw: float) -> int:
    """Return the wait between election attempts: the timeout, plus a random backoff whose bound grows with failures.

    The bound is capped before the random draw. Capping afterwards would make all replicas wait exactly the maximum
    after a few failures.
    """
    # The exponent is capped too: a replica that is isolated for a week must not overflow a float.
    bound = min(timing.election_timeout_us * timing.backoff_factor ** min(failures + 1, 64), timing.backoff_us_max)
    return timing.election_timeout_us + int(max(0.0, bound - timing.election_timeout_us) * draw)


def first_election_wait_us(timing: Timing, failures: int, draw: float) -> int:
    """Return the short wait of a tablet that has never had a leader, whose other replicas are still being created."""
    soon_us = int(timing.heartbeat_us / 5 * (2 ** min(failures, 16)) * (1 + draw))
    return min(soon_us, election_wait_us(timing, failures, draw))
