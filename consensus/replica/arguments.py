"""Validates the arguments of RaftReplica's methods before anything is replicated. Pure.

For compatibility, a payload may be any buffer and a timeout any kind of number.
"""
import inspect
from collections.abc import Callable, Iterable
from typing import Any

from consensus.raft.timing import Timing
from consensus.replica.disk_machine import DiskStateMachine
from consensus.replica.state_machine import StateMachine
from kudu_storage.errors import InvalidArgument, Unsupported, WrongType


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
        raise WrongType(f"{what} must be bytes, not {_kind(payload)}", advice=_advice(payload)) from None


def payloads_of(payloads: Iterable[Any]) -> list[bytes]:
    """Return the payloads as a new list of bytes."""
    if isinstance(payloads, (str, bytes, bytearray, memoryview)):
        raise WrongType(f"payloads must be a list of bytes, not {_kind(payloads)}",
                        advice="use propose() for a single payload")
    try:
        # An iterator may fill one buffer again for each payload, so each is copied at once.
        return [payload if type(payload) is bytes else payload_of(payload) for payload in payloads]
    except TypeError:
        if hasattr(payloads, "__iter__"):
            raise                               # of a payload, or of the caller's iterator
        raise WrongType(f"payloads must be a list of bytes, not {_kind(payloads)}") from None


def check_group(group: Any) -> None:
    """Check that a group's name is a string that can be encoded."""
    if not isinstance(group, str):
        raise WrongType(f"group must be a string, not {_kind(group)}")
    try:
        group.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"invalid group name {group!r:.80}: it cannot be encoded as UTF-8") from None


def check_timing(timing: Any) -> None:
    """Check a Timing. A zero heartbeat interval would spin the loop, and a timeout below it would depose every leader.
    """
    if not isinstance(timing, Timing):
        raise WrongType(f"timing must be a consensus.raft.Timing, not {_kind(timing)}")
    if timing.kudu_rules or timing.rest_us:
        raise InvalidArgument("timing.kudu_rules and timing.rest_us apply only to the replicas of a tablet server",
                              advice="leave them at their defaults")
    if not 0 < timing.heartbeat_us <= timing.election_timeout_us:
        raise InvalidArgument(f"the heartbeat interval ({timing.heartbeat_us} us) must be positive and no longer than "
                              f"the election timeout ({timing.election_timeout_us} us)",
                              advice="set the election timeout to several heartbeat intervals")


def check_machine(machine: Any) -> None:
    """Check for a state machine instance. Its class would fail at the first operation, on every replica."""
    if isinstance(machine, type):
        raise WrongType(f"sm must be an instance, not the class {machine.__name__}", advice=f"sm={machine.__name__}()")
    missing: Callable[[str], bool] = lambda name: not callable(getattr(machine, name, None))  # noqa: E731
    if missing("apply") or missing("has_snapshots"):
        raise WrongType(f"sm must be a StateMachine, not {_kind(machine)}")
    for name in ("apply", "restore"):
        if inspect.isgeneratorfunction(method := getattr(machine, name, None)) or inspect.isasyncgenfunction(method):
            raise WrongType(f"sm.{name}() is a generator, so its body would never run", advice="return, do not yield")
    if isinstance(machine, DiskStateMachine):
        _check_disk_machine(type(machine))


def _check_disk_machine(kind: type[DiskStateMachine]) -> None:
    own = {name for name in ("applied_index", "pin_view", "save", "load", "snapshot")
           if getattr(kind, name) is not getattr(DiskStateMachine, name)}
    if "applied_index" not in own:
        raise WrongType(f"{kind.__name__} is a DiskStateMachine, so it must override applied_index()")
    if "snapshot" in own:
        raise WrongType(f"{kind.__name__} is a DiskStateMachine, whose snapshot() would never be called",
                        advice="override save() and load()")
    if own & {"pin_view", "save", "load"} and not own >= {"save", "load"}:
        raise WrongType(f"{kind.__name__} must override both save() and load() to have snapshots")


def check_restorable(machine: Any) -> None:
    """Check that a snapshot could be restored. Otherwise log GC would remove the only usable copy of the state."""
    if isinstance(machine, DiskStateMachine):
        if not machine.has_snapshots():
            raise Unsupported("this state machine does not support snapshots, because it has no save() and load()")
        return
    restore = getattr(machine, "restore", None)
    if not callable(restore) or getattr(restore, "__func__", None) is StateMachine.restore:
        raise Unsupported("this state machine does not support snapshots, because it has no restore()")


def _kind(value: object) -> str:
    return f"{type(value).__name__} {value!r:.40}"


def _advice(payload: object) -> str | None:
    if isinstance(payload, str):
        return "payload.encode()"
    return "str(number).encode(), or struct.pack()" if isinstance(payload, (int, float)) else None
