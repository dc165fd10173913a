from kudu_storage import client as client
from kudu_storage import errors as errors
from kudu_storage._native.wal.cache import LogCache
from kudu_storage.common.version import __version__
from kudu_storage.embedded_backup.directory import backup_directory
from kudu_storage.embedded_tablet.tablet import Tablet
from kudu_storage.replay.rebuild_api import rebuild
from kudu_storage.wal.log import Log

__all__ = ["Log", "LogCache", "Tablet", "__version__", "backup_directory", "rebuild"]
