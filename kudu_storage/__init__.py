"""Apache Kudu's replicated tablet storage as a Python package.

Nothing heavy is imported here: no pyarrow, pandas, asyncio or ssl. Public names are loaded when first used, and
`__init__.pyi` declares them for type checkers.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
from __future__ import annotations

from kudu_storage import former_names
from kudu_storage.common.version import __version__

__all__ = ["Log", "LogCache", "Tablet", "__version__", "backup_directory", "rebuild"]

_MODULES = ("client", "errors")
_LAZY = {"Log": "kudu_storage.wal.log", "LogCache": "kudu_storage._native.wal.cache",
         "Tablet": "kudu_storage.embedded_tablet.tablet",
         "backup_directory": "kudu_storage.embedded_backup.directory", "rebuild": "kudu_storage.replay.rebuild_api"}

former_names.keep_importable(__name__)


def __getattr__(name: str) -> object:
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
    """List the public names, including those that are not loaded yet."""
    return [*__all__, *_MODULES]
