"""kudu-python's `kudu.errors`. The classes are those of kudu_storage.errors."""
from kudu_storage.errors import (
    KuduAborted,
    KuduBadStatus,
    KuduInvalidArgument,
    KuduNotAuthorized,
    KuduNotFound,
    KuduNotSupported,
)
from kudu_storage.errors import KuduStorageError as KuduException

__all__ = ["KuduAborted", "KuduBadStatus", "KuduException", "KuduInvalidArgument", "KuduNotAuthorized", "KuduNotFound",
           "KuduNotSupported"]
