"""Replication and servers above kudu_storage: the Raft core, replicas, tablet servers and masters.

Public names are imported on first use, so importing this package loads neither asyncio nor the servers.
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
    from kudu_servers.local.cluster import LocalCluster
    from kudu_servers.master.server import Master
    from kudu_servers.tserver.server import TabletServer

__all__ = ["Aborted", "LocalCluster", "Master", "MemoryNetwork", "NotLeader", "ProposalsFull", "RaftReplica",
           "ReplicaClosed", "ReplicaFailed", "RequestDenied", "StateMachine", "TabletServer", "Timeout",
           "WithinStateMachine", "WrongLoop"]

_MODULES = ("raft", "tablet_copy", "transport")
_LAZY = {"RaftReplica": "consensus.replica.replica", "StateMachine": "consensus.replica.state_machine",
         "MemoryNetwork": "consensus.transport.memory", "TabletServer": "kudu_servers.tserver.server",
         "Master": "kudu_servers.master.server", "LocalCluster": "kudu_servers.local.cluster"}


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
