"""A cluster on this machine: `LocalCluster`, and the quick start and pytest fixtures that are built on it.

Public names are imported on first use, so that the supervisor process and `--help` do not load them.
"""
from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kudu_servers.local.cluster import LocalCluster
    from kudu_servers.local.layout import LocalServer

__all__ = ["LocalCluster", "LocalServer"]

_LAZY = {"LocalCluster": "kudu_servers.local.cluster", "LocalServer": "kudu_servers.local.layout"}


def __getattr__(name: str) -> Any:
    if name in _LAZY:
        return getattr(importlib.import_module(_LAZY[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
