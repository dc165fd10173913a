"""The cipher of encrypted files. The layout is in docs/formats/encryption.md. All functions are thread-safe."""

cdef enum:
    ENCRYPTION_HEADER_BYTES = 64

cdef struct AesKey:
    int size                    # 16, 24 or 32 bytes, or 0 for a file that is not encrypted
    uint8_t data[32]

cdef class FileCipher:
    cdef AesKey key

cdef class ServerKey:
    cdef AesKey key
    cdef readonly int file_key_bytes

# Encrypts or decrypts, in place, the bytes that belong at `offset` of a file. Returns 0 or -errno.
cdef int apply_keystream(const AesKey* key, uint8_t* data, size_t size, int64_t offset) noexcept nogil
# Draws a file key of `key_bytes`, and fills the ENCRYPTION_HEADER_BYTES of `header`. Returns 0 or -errno.
cdef int new_file_key(const AesKey* server_key, int key_bytes, AesKey* key, uint8_t* header) noexcept nogil
# Decrypts the file key in such a header. Returns 0 or -errno.
cdef int read_file_key(const AesKey* server_key, const uint8_t* header, AesKey* key) noexcept nogil
