"""Replication and servers above kudu_storage: the Raft core, replicas, tablet servers and masters.

Public names are loaded when first used: asyncio with RaftReplica.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kudu_storage.errors import (
    Aborted,
    NotLeader,
    ProposalsFull,
    ReplicaClosed,
    ReplicaFailed,
    RequestDenied,
    Timeout,
    WithinStateMachine,
    WrongLoop,
)

if TYPE_CHECKING:
    from consensus.replica.replica import RaftReplica
    from consensus.replica.state_machine import StateMachine
    from consensus.transport.memory import MemoryNetwork

__all__ = ["Aborted", "MemoryNetwork", "NotLeader", "ProposalsFull", "RaftReplica", "ReplicaClosed", "ReplicaFailed",
           "RequestDenied", "StateMachine", "Timeout", "WithinStateMachine", "WrongLoop"]

_MODULES = ("raft", "tablet_copy", "transport")
_LAZY = {"RaftReplica": "consensus.replica.replica", "StateMachine": "consensus.replica.state_machine",
         "MemoryNetwork": "consensus.transport.memory"}


def __getattr__(name: str) -> Any:
    if name in _LAZY:
        import importlib

        value = getattr(importlib.import_module(_LAZY[name]), name)
        globals()[name] = value
        return value
    if name in _MODULES:
        import importlib

        return importlib.import_module(f"{__name__}.{name}")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    """What there is to use, loaded or not."""
    return [*__all__, *_MODULES]
