"""The Raft layer above kudu_storage: the core, its transport, a group's members, and replicated state machines.

Public names are imported on first use, so importing this package does not load asyncio.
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
    ResultUnavailable,
    StateDiverged,
    Timeout,
    WithinStateMachine,
    WrongLoop,
)

if TYPE_CHECKING:
    from consensus.client.client import ReplicaClient, connect
    from consensus.replica.backups import restore
    from consensus.replica.disk_machine import DiskStateMachine
    from consensus.replica.monitoring import asgi_app, wsgi_app
    from consensus.replica.replica import RaftReplica
    from consensus.replica.state_machine import StateMachine
    from consensus.transport.memory import MemoryNetwork
    from kudu_storage.rpc.certificate_files import Tls

__all__ = ["Aborted", "DiskStateMachine", "MemoryNetwork", "NotLeader", "ProposalsFull",
           "RaftReplica", "ReplicaClient", "ReplicaClosed", "ReplicaFailed", "RequestDenied", "ResultUnavailable",
           "StateDiverged", "StateMachine", "Timeout", "Tls", "WithinStateMachine", "WrongLoop",
           "asgi_app", "connect", "restore", "wsgi_app"]

_MODULES = ("raft", "transport")
_LAZY = {"RaftReplica": "consensus.replica.replica", "StateMachine": "consensus.replica.state_machine",
         "DiskStateMachine": "consensus.replica.disk_machine", "Tls": "kudu_storage.rpc.certificate_files",
         "MemoryNetwork": "consensus.transport.memory",
         "ReplicaClient": "consensus.client.client", "connect": "consensus.client.client",
         "restore": "consensus.replica.backups",
         "asgi_app": "consensus.replica.monitoring", "wsgi_app": "consensus.replica.monitoring"}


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
    """List the public names, including those that have not been imported yet."""
    return [*__all__, *_MODULES]
