"""kudu-python's `kudu.version`."""
from __future__ import annotations

from kudu_storage.common.version import __version__ as version

__all__ = ["version"]
