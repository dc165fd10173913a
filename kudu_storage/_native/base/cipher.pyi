from collections.abc import Buffer

MAGIC: bytes
HEADER_BYTES: int

class FileCipher:
    """AES-CTR under the key of one file. Raises Unsupported if OpenSSL is not found."""

    def __new__(cls, secret: bytes) -> FileCipher: ...
    def apply(self, data: Buffer, offset: int) -> bytes:
        """Encrypt or decrypt the bytes at `offset` of the file. No offset may be encrypted twice."""

class ServerKey:
    """The key that wraps the key in each file's header. By default, new file keys have its size."""

    def __new__(cls, secret: bytes, file_key_bytes: int = 0) -> ServerKey: ...
    @property
    def file_key_bytes(self) -> int: ...
    def new_file(self) -> tuple[bytes, FileCipher]:
        """Return the header and the cipher of a new file, with a random key."""
    def cipher_of(self, header: bytes, path: str | None = None) -> FileCipher:
        """Return the cipher of the file that starts with `header`. Raises BadFormat, which names `path`."""
    def header_of(self, cipher: FileCipher) -> bytes:
        """Return the header that holds a file's key under this server key."""

def wrap_key(wrapping_key: bytes, secret: bytes) -> bytes:
    """Encrypt a key with AES Key Wrap (RFC 3394)."""

def unwrap_key(wrapping_key: bytes, wrapped: bytes) -> bytes | None:
    """Undo wrap_key(). Returns None if the wrapping key is not the right one."""
