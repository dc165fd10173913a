"""Validates the arguments of RaftReplica's methods before anything is replicated. Pure.

For compatibility, a payload may be any buffer and a timeout any kind of number.
"""
from collections.abc import Iterable
from typing import Any

from consensus.raft.timing import Timing
from kudu_storage.errors import InvalidArgument, WrongType


def payload_of(payload: Any, what: str = "a payload") -> bytes:
    """Return a payload as bytes. Numbers and lists are rejected, although bytes(5) and bytes([1, 2]) would work."""
    if isinstance(payload, (bytes, bytearray)):
        return bytes(payload)
    try:
        if isinstance(payload, str):
            raise TypeError
        view = memoryview(payload)
        # numpy's numbers are buffers too; a ctypes.Structure, whose format is longer, is meant as one.
        if view.ndim == 0 and len((view.format or "").lstrip("@=<>!")) == 1:
            raise TypeError
        return view.tobytes()
    except (TypeError, ValueError, BufferError):
        raise WrongType(f"{what} must be bytes, not {described(payload)}", advice=_advice(payload)) from None


def payloads_of(payloads: Iterable[Any]) -> list[bytes]:
    """Return the payloads as a new list of bytes."""
    if isinstance(payloads, (str, bytes, bytearray, memoryview)):
        raise WrongType(f"payloads must be a list of bytes, not {described(payloads)}",
                        advice="use propose() for a single payload")
    try:
        # An iterator may fill one buffer again for each payload, so each is copied at once.
        return [payload if type(payload) is bytes else payload_of(payload) for payload in payloads]
    except TypeError:
        if hasattr(payloads, "__iter__"):
            raise                               # of a payload, or of the caller's iterator
        raise WrongType(f"payloads must be a list of bytes, not {described(payloads)}") from None


def check_group(group: Any) -> None:
    """Check that a group's name is a string that can be encoded."""
    if not isinstance(group, str):
        raise WrongType(f"group must be a string, not {described(group)}")
    try:
        group.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"invalid group name {group!r:.80}: it cannot be encoded as UTF-8") from None


def check_timing(timing: Any) -> None:
    """Check a Timing. A zero heartbeat interval would spin the loop, and a timeout below it would depose every leader.
    """
    if not isinstance(timing, Timing):
        raise WrongType(f"timing must be a consensus.raft.Timing, not {described(timing)}")
    if timing.kudu_rules or timing.rest_us:
        raise InvalidArgument("timing.kudu_rules and timing.rest_us apply only to the replicas of a tablet server",
                              advice="leave them at their defaults")
    if not 0 < timing.heartbeat_us <= timing.election_timeout_us:
        raise InvalidArgument(f"the heartbeat interval ({timing.heartbeat_us} us) must be positive and no longer than "
                              f"the election timeout ({timing.election_timeout_us} us)",
                              advice="set the election timeout to several heartbeat intervals")


def described(value: object) -> str:
    """Return the type and the beginning of a value, for an error message."""
    return f"{type(value).__name__} {value!r:.40}"


def _advice(payload: object) -> str | None:
    if isinstance(payload, str):
        return "payload.encode()"
    return "str(number).encode(), or struct.pack()" if isinstance(payload, (int, float)) else None
