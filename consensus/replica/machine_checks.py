"""Validates a user's state machine before a replica relies on it. Pure."""
import inspect
from collections.abc import Callable
from typing import Any

from consensus.replica.arguments import described
from consensus.replica.disk_machine import DiskStateMachine
from consensus.replica.state_machine import StateMachine
from kudu_storage.errors import Unsupported, WrongType


def check_machine(machine: Any) -> None:
    """Check for a state machine instance. Its class would fail at the first operation, on every replica."""
    if isinstance(machine, type):
        raise WrongType(f"sm must be an instance, not the class {machine.__name__}", advice=f"sm={machine.__name__}()")
    missing: Callable[[str], bool] = lambda name: not callable(getattr(machine, name, None))  # noqa: E731
    if missing("apply") or missing("has_snapshots"):
        raise WrongType(f"sm must be a StateMachine, not {described(machine)}")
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
