"""Chooses the term with which a group continues after a restore or the loss of its majority. Reads the wall clock.

Programs use terms as fencing tokens, but no file says which terms the lost members have reached, or an earlier restore
of the same backup. A group holds fewer than one election per millisecond, so the Unix time in that unit is beyond them.
"""
import time
from typing import Final

TERM_JUMP_MIN: Final = 10_000       # Elections alone do not put a term so far ahead of all peers.
_ELECTIONS_MISSED_MAX: Final = 1 << 20      # assumed if the clock is behind the known term


def term_after_loss(known_term: int) -> int:
    now_ms = time.time_ns() // 1_000_000
    return now_ms if now_ms > known_term else known_term + _ELECTIONS_MISSED_MAX
