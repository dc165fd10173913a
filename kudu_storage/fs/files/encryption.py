"""Reads and writes files that may be encrypted (docs/formats/encryption.md). Does blocking I/O.

A cipher of None stands for a file that is not encrypted. Offsets count the encryption header, as in Kudu.

No offset gets two contents under one file key: the two would reveal the XOR of their plaintexts. Bytes that were
truncated, or lost in a crash, count as written. So only the writer that created a file appends to it, and only until a
write fails.
"""
import os
from typing import Final

from kudu_storage._native.base import HEADER_BYTES, MAGIC, FileCipher
from kudu_storage.errors import MissingKey
from kudu_storage.fs.files.server_keys import DirectoryKey, key_for_writing, keys_for_reading

__all__ = ["HEADER_BYTES", "MAGIC", "FileCipher", "apply_cipher", "cipher_of", "content_offset", "decrypted",
           "encrypted", "new_file", "read_at", "read_cipher", "read_content", "stored_form"]

_CONTENT_START: Final = b"kudu"     # of a segment, which shows the right one among an archive's keys


def content_offset(cipher: FileCipher | DirectoryKey | None) -> int:
    """Return the offset of the content in a file with this cipher, or under this key."""
    return 0 if cipher is None else HEADER_BYTES


def apply_cipher[Bytes: (bytes, memoryview)](cipher: FileCipher | None, data: Bytes, offset: int) -> Bytes | bytes:
    """Encrypt or decrypt the bytes at an offset."""
    return data if cipher is None else cipher.apply(data, offset)


# -- reading -----------------------------------------------------------------------------------------------------------
def cipher_of(start: bytes, path: str, key: DirectoryKey | None = None) -> FileCipher | None:
    """Return the cipher of a file, given its first bytes. Raises MissingKey, WrongKey or BadFormat.

    Without `key`, that of the file's directory is looked up.
    """
    if not start.startswith(MAGIC):
        return None
    cipher, content = None, start[HEADER_BYTES:HEADER_BYTES + len(_CONTENT_START)]
    for candidate in [key] if key else keys_for_reading(os.path.dirname(path)):
        cipher = candidate.server_key.cipher_of(start, path)
        if not any(content) or cipher.apply(content, HEADER_BYTES) == _CONTENT_START:
            break
    if cipher is None:
        raise MissingKey("the file is encrypted, but the instance file that holds its key is missing or unreadable",
                         path=path, advice="restore the instance file; `replay` and the commands of `wal` and `pbc` "
                                           "also take a copy of it in --instance_file")
    return cipher


def read_cipher(fd: int, path: str) -> FileCipher | None:
    """Like cipher_of(), for an open file. Also raises OSError."""
    return cipher_of(os.pread(fd, HEADER_BYTES + len(_CONTENT_START), 0), path)


def read_at(fd: int, cipher: FileCipher | None, size: int, offset: int) -> bytes:
    """Like os.pread(), but returns plaintext."""
    data = os.pread(fd, size, offset)
    return data if cipher is None else cipher.apply(data, offset)


def decrypted(stored: bytes, cipher: FileCipher | None) -> bytes:
    """Decrypt an entire file. Its header is kept, so that offsets stay the same."""
    if cipher is None:
        return stored
    return stored[:HEADER_BYTES] + cipher.apply(memoryview(stored)[HEADER_BYTES:], HEADER_BYTES)


def read_content(path: str) -> bytes:
    """Return the plaintext of an entire file. Raises as read_cipher()."""
    with open(path, "rb") as file:
        return plaintext_of(file.read(), path)


def plaintext_of(stored: bytes, path: str) -> bytes:
    cipher = cipher_of(stored, path)
    return stored if cipher is None else cipher.apply(memoryview(stored)[HEADER_BYTES:], HEADER_BYTES)


# -- writing -----------------------------------------------------------------------------------------------------------
def new_file(key: DirectoryKey | None) -> tuple[bytes, FileCipher | None]:
    """Return the header and the cipher of a new file. Without a key the header is empty."""
    return (b"", None) if key is None else key.server_key.new_file()


def encrypted(content: bytes, key: DirectoryKey | None) -> tuple[bytes, FileCipher | None]:
    """Return the bytes of a new file with this content, and its cipher."""
    header, cipher = new_file(key)
    return header + apply_cipher(cipher, content, len(header)), cipher


def stored_form(content: bytes, path: str) -> bytes:
    """Return the bytes of a new file at `path`, which are encrypted if its directory is."""
    return encrypted(content, key_for_writing(os.path.dirname(path)))[0]
