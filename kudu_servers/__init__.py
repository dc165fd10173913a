"""Kudu's servers on kudu_storage and consensus: the tablet server, the master, `Node`, and local clusters.

Public names are imported on first use, so importing this package loads neither asyncio nor the servers.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
lazy from kudu_servers.local.cluster import LocalCluster
lazy from kudu_servers.master.server import Master
lazy from kudu_servers.node.node import Node
lazy from kudu_servers.node.status import NodeStatus
lazy from kudu_servers.node.tables import AsyncNodeTable, NodeTable
lazy from kudu_servers.tserver.server import TabletServer

__all__ = ["AsyncNodeTable", "LocalCluster", "Master", "Node", "NodeStatus", "NodeTable", "TabletServer"]
