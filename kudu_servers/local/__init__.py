"""A cluster on this machine: `LocalCluster`, and the quick start and pytest fixtures that are built on it.

Public names are imported on first use, so that the supervisor process and `--help` do not load them.
"""
lazy from kudu_servers.local.cluster import LocalCluster
lazy from kudu_servers.local.layout import LocalServer

__all__ = ["LocalCluster", "LocalServer"]
