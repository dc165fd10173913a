"""Kudu's servers on kudu_storage and consensus: the tablet server, the master, `Node`, and local clusters.

Public names are imported on first use, so importing this package loads neither asyncio nor the servers.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kudu_servers.local.cluster import LocalCluster
    from kudu_servers.master.server import Master
    from kudu_servers.node.node import Node
    from kudu_servers.node.status import NodeStatus
    from kudu_servers.node.tables import AsyncNodeTable, NodeTable
    from kudu_servers.tserver.server import TabletServer

__all__ = ["AsyncNodeTable", "LocalCluster", "Master", "Node", "NodeStatus", "NodeTable", "TabletServer"]

_LAZY = {"LocalCluster": "kudu_servers.local.cluster", "Master": "kudu_servers.master.server",
         "Node": "kudu_servers.node.node", "NodeStatus": "kudu_servers.node.status",
         "NodeTable": "kudu_servers.node.tables", "AsyncNodeTable": "kudu_servers.node.tables",
         "TabletServer": "kudu_servers.tserver.server"}


def __getattr__(name: str) -> Any:
    if name in _LAZY:
        return getattr(importlib.import_module(_LAZY[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    """List the public names, including those that have not been imported yet."""
    return list(__all__)
