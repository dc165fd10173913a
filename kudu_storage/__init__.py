"""Apache Kudu's replicated tablet storage as a Python package.

Nothing heavy is imported here: no pyarrow, pandas, asyncio or ssl. Public names are loaded when first used, and
`__init__.pyi` declares them for type checkers.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
from __future__ import annotations

import sys

from kudu_storage import included_files
from kudu_storage.common.version import __version__

__all__ = ["AsyncTableProtocol", "AsyncTablet", "FormerName", "Log", "LogCache", "RetentionPolicy", "Schema",
           "TableProtocol", "Tablet", "Tls", "__version__", "backup_directory", "rebuild", "repair", "schema_builder",
           "schema_of"]

_MODULES = ("archive", "changes", "client", "errors")
_LAZY = {
    "AsyncTableProtocol": "table.protocols", "AsyncTablet": "embedded.aio", "Log": "wal.log",
    "FormerName": "schema.field_types",
    "LogCache": "_native.wal.cache", "RetentionPolicy": "wal.retention", "Schema": "schema.schema",
    "TableProtocol": "table.protocols", "Tablet": "embedded.tablet", "Tls": "rpc.certificate_files",
    "backup_directory": "embedded.backup.directory", "rebuild": "replay.rebuild_api",
    "repair": "archive.repairing", "schema_builder": "schema.builder", "schema_of": "table.schemas",
}

sys.meta_path.insert(0, included_files.Importer)


def __getattr__(name: str) -> object:
    if name in _LAZY:
        import importlib

        value = getattr(importlib.import_module(f"{__name__}.{_LAZY[name]}"), name)
        globals()[name] = value
        return value
    if name in _MODULES:
        import importlib

        return importlib.import_module(f"{__name__}.{name}")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    """List the public names, including those that are not loaded yet."""
    return [*__all__, *_MODULES]
