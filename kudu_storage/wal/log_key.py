"""Finds or creates the key of an encrypted log. Does blocking I/O.

A log in the `wals` directory of a server, tablet or replica has the key of that root. Any other has an instance file of
its own.
"""
import os

from kudu_storage._native.base import Disk
from kudu_storage.errors import MissingKey
from kudu_storage.fs.files.key_providers import KeyProvider, WrappedKey
from kudu_storage.fs.files.layout import LOG_INSTANCE, WALS
from kudu_storage.fs.files.server_keys import DirectoryKey, find_key, instance_file_of, not_encrypted, unlock
from kudu_storage.fs.instance import Instance, write_instance
from kudu_storage.wal.reader import list_segments, open_segment


def unlock_log(directory: str, provider: KeyProvider | None) -> DirectoryKey | None:
    """Return a log's key, or None if it has none. Raises as server_keys.unlock()."""
    own = os.path.join(directory, LOG_INSTANCE)
    if os.path.basename(os.path.dirname(directory)) == WALS and (of_root := instance_file_of(directory)) != own:
        return find_key(directory) if provider is None else unlock([of_root], provider)
    key = unlock([own], provider)
    if key is None and provider is None and os.path.exists(own):
        raise MissingKey("the log is encrypted, and no key was given", path=directory)
    if key is None and provider is not None and os.path.isdir(directory):
        for file in list_segments(directory)[:1]:
            open_segment(file.path).close()     # It raises if the log is encrypted and has lost its instance file.
            raise not_encrypted(directory)
    return key


def key_of_locked_log(directory: str, provider: KeyProvider | None, disk: Disk) -> DirectoryKey | None:
    """Like unlock_log(), but a provider gives an empty log a key."""
    key = unlock_log(directory, provider)
    if key is None and provider is not None:
        store_log_key(directory, provider.generate(), disk)
        return unlock([os.path.join(directory, LOG_INSTANCE)], provider)
    return key


def store_log_key(directory: str, key: WrappedKey, disk: Disk) -> None:
    """Durably write a log's own instance file. Raises DiskError."""
    write_instance(os.path.join(directory, LOG_INSTANCE), Instance(os.urandom(16).hex(), "log", key), disk=disk)
