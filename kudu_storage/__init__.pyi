from kudu_storage import archive as archive
from kudu_storage import changes as changes
from kudu_storage import client as client
from kudu_storage import errors as errors
from kudu_storage._native.wal.cache import LogCache
from kudu_storage.archive.repairing import repair
from kudu_storage.common.version import __version__
from kudu_storage.embedded.aio import AsyncTablet
from kudu_storage.embedded.backup.directory import backup_directory
from kudu_storage.embedded.tablet import Tablet
from kudu_storage.replay.rebuild_api import rebuild
from kudu_storage.rpc.certificate_files import Tls
from kudu_storage.schema.builder import schema_builder
from kudu_storage.schema.field_types import FormerName
from kudu_storage.schema.schema import Schema
from kudu_storage.table.protocols import AsyncTableProtocol, TableProtocol
from kudu_storage.table.schemas import schema_of
from kudu_storage.wal.log import Log
from kudu_storage.wal.retention import RetentionPolicy

__all__ = ["AsyncTableProtocol", "AsyncTablet", "FormerName", "Log", "LogCache", "RetentionPolicy", "Schema",
           "TableProtocol", "Tablet", "Tls", "__version__", "backup_directory", "rebuild", "repair", "schema_builder",
           "schema_of"]
