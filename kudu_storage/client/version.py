"""kudu-python's `kudu.version`."""
from kudu_storage.common.version import __version__ as version

__all__ = ["version"]
