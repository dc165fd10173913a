"""Apache Kudu's replicated tablet storage as a Python package.

Public names are imported on first use, so importing this package loads no pyarrow, pandas, asyncio or ssl.
PYTEST_DONT_REWRITE keeps pytest from warning when a package that comes with a plugin was imported before it.
"""
from kudu_storage.common.version import __version__
lazy from kudu_storage import archive as archive
lazy from kudu_storage import changes as changes
lazy from kudu_storage import client as client
lazy from kudu_storage import errors as errors
lazy from kudu_storage._native.wal import LogCache
lazy from kudu_storage.embedded.aio import AsyncTablet
lazy from kudu_storage.embedded.log import Log
lazy from kudu_storage.embedded.tablet import Tablet
lazy from kudu_storage.recovery.backup.directory import backup_directory
lazy from kudu_storage.recovery.rebuild_api import rebuild
lazy from kudu_storage.recovery.repairing import repair
lazy from kudu_storage.rpc.certificate_files import Tls
lazy from kudu_storage.schema.builder import schema_builder
lazy from kudu_storage.schema.field_types import FormerName
lazy from kudu_storage.schema.schema import Schema
lazy from kudu_storage.table.protocols import AsyncTableProtocol, TableProtocol
lazy from kudu_storage.table.schemas import schema_of
lazy from kudu_storage.wal.retention import RetentionPolicy

__all__ = ["AsyncTableProtocol", "AsyncTablet", "FormerName", "Log", "LogCache", "RetentionPolicy", "Schema",
           "TableProtocol", "Tablet", "Tls", "__version__", "backup_directory", "rebuild", "repair", "schema_builder",
           "schema_of"]
