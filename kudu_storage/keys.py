"""Keys for encryption at rest: where they come from, and how they are replaced. See docs/encryption.md."""
from contextlib import AbstractContextManager

from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.files.key_text import read_key_file
from kudu_storage.fs.files.server_keys import offered

__all__ = ["read_key_file", "readable_with"]


def readable_with(key: bytes) -> AbstractContextManager[None]:
    """Within a `with` block, let functions without a `key` argument, such as `replay()`, read encrypted directories.

    It applies to all threads, and it does not encrypt new directories. A server key that was unlocked stays in the
    memory of the process until that ends.
    """
    return offered(ClusterKey(key))
