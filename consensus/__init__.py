"""The Raft layer above kudu_storage: the core, its transport, a group's members, and replicated state machines.

Public names are imported on first use, so importing this package does not load asyncio.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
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
lazy from consensus import raft as raft
lazy from consensus import transport as transport
lazy from consensus.client.client import ReplicaClient, connect
lazy from consensus.replica.backups import restore
lazy from consensus.replica.disk_machine import DiskStateMachine
lazy from consensus.replica.monitoring import asgi_app, wsgi_app
lazy from consensus.replica.replica import RaftReplica
lazy from consensus.replica.state_machine import StateMachine
lazy from consensus.transport.memory import MemoryNetwork
lazy from kudu_storage.rpc.certificate_files import Tls

__all__ = ["Aborted", "DiskStateMachine", "MemoryNetwork", "NotLeader", "ProposalsFull",
           "RaftReplica", "ReplicaClient", "ReplicaClosed", "ReplicaFailed", "RequestDenied", "ResultUnavailable",
           "StateDiverged", "StateMachine", "Timeout", "Tls", "WithinStateMachine", "WrongLoop",
           "asgi_app", "connect", "restore", "wsgi_app"]
