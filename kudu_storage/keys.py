"""Keys for encryption at rest. See docs/encryption.md."""
from kudu_storage.fs.files.key_text import read_key_file
from kudu_storage.fs.files.server_keys import readable_with

__all__ = ["read_key_file", "readable_with"]
