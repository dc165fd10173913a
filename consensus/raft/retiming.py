"""Changes the heartbeat interval and timeouts of a running replica. Pure."""
from consensus.raft.inputs import Retime
from consensus.raft.state import State
from consensus.raft.timing import election_wait_us


def on_retime(s: State, event: Retime) -> None:
    """Deadlines that are already set move too, so that the change does not wait for the old ones to pass."""
    shift_us = event.timing.election_timeout_us - s.timing.election_timeout_us
    s.timing = event.timing
    if s.leadership is not None:
        s.leadership.next_heartbeat_us = min(s.leadership.next_heartbeat_us, s.now_us + s.timing.heartbeat_us)
    elif s.resting_since_us is not None:
        return      # an idle follower's deadlines are recomputed when it wakes
    elif shift_us < 0:
        # A shorter timeout counts from now: the leader may only just have switched to the shorter heartbeat interval.
        s.withhold_until_us = min(s.withhold_until_us, s.now_us + s.timing.election_timeout_us)
        if s.election_at_us is not None:
            s.election_at_us = min(s.election_at_us, s.now_us + election_wait_us(s.timing, s.failures, s.draw))
    elif s.withhold_until_us > s.now_us:
        s.withhold_until_us += shift_us
        if s.election_at_us is not None:
            s.election_at_us += shift_us
