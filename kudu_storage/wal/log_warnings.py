"""Logs the warnings of a log's recovery. It imports logging only then, because a log starts faster without it."""
lazy from kudu_storage.common.background.deferred_logging import DEFERRED, get_logger


def warn(text: str) -> None:
    """The caller may hold the log's locks, so the handlers run in another thread."""
    get_logger("kudu_storage.wal.log_recovery").warning("%s", text, extra=DEFERRED)
