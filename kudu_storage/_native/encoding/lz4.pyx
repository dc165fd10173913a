"""LZ4 raw blocks through the C code inside the `lz4` wheel, without the GIL. Opens no files of its own.

The wheel's extension module exports the C functions of liblz4, which are looked up once, at import. Sizes are ints in
that C interface: callers keep them below limits.ENTRY_BATCH_BYTES_MAX.
"""

ctypedef int (*block_fn)(const char* source, char* target, int source_bytes, int target_bytes) noexcept nogil

cdef enum:
    BLOCK_BYTES_MAX = 0x7E000000      # LZ4_MAX_INPUT_SIZE


cdef block_fn _exported(bytes name) except NULL:
    cdef void* address = dlsym(dlopen(_fsencode(_lz4_path), RTLD_NOW | RTLD_LOCAL), name)
    if address == NULL:
        raise ImportError(f"{_lz4_path} does not export {name.decode()}; install the package lz4 with pip")
    return <block_fn> address


cdef block_fn _decompress = _exported(b"LZ4_decompress_safe")
cdef block_fn _compress = _exported(b"LZ4_compress_default")


cdef Py_ssize_t lz4_decompress(const uint8_t* source, size_t source_bytes,
                               uint8_t* target, size_t target_bytes) noexcept nogil:
    cdef int size
    if source_bytes > BLOCK_BYTES_MAX or target_bytes > BLOCK_BYTES_MAX:
        return -1
    size = _decompress(<const char*> source, <char*> target, <int> source_bytes, <int> target_bytes)
    return size if size >= 0 else -1


cdef Py_ssize_t lz4_compress(const uint8_t* source, size_t source_bytes,
                             uint8_t* target, size_t target_bytes) noexcept nogil:
    cdef int size
    if source_bytes > BLOCK_BYTES_MAX or target_bytes > BLOCK_BYTES_MAX:
        return -1
    size = _compress(<const char*> source, <char*> target, <int> source_bytes, <int> target_bytes)
    return size if size > 0 else -1


cdef size_t lz4_bound(size_t source_bytes) noexcept nogil:
    # LZ4_compressBound's formula; it is part of the library's stable interface.
    return source_bytes + source_bytes // 255 + 16
