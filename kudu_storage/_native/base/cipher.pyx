"""AES for encrypted files, from OpenSSL's libcrypto and without the GIL. Declared in cipher.pxd. Opens no data files.

The library is looked up when the first key is made, so neither the build nor a program without encryption needs it.
"""

cdef extern from "<sys/random.h>" nogil:
    Py_ssize_t getrandom(void* data, size_t size, unsigned int flags)

cdef enum:
    BLOCK_BYTES = 16
    MAGIC_BYTES = 7
    KEY_OFFSET = 8                  # in the header, after the magic and the algorithm
    WRAP_OVERHEAD_BYTES = 8
    UPDATE_BYTES_MAX = 1 << 30      # OpenSSL's sizes are ints
    ALLOW_WRAP = 1                  # EVP_CIPHER_CTX_FLAG_WRAP_ALLOW

cdef enum Mode:
    CTR, ECB, WRAP

MAGIC = b"kuduenc"
HEADER_BYTES = ENCRYPTION_HEADER_BYTES

cdef struct Library:
    const void* (*fetch)(void* library, const char* name, const char* properties) noexcept nogil
    void* (*new_context)() noexcept nogil
    void (*free_context)(void* context) noexcept nogil
    void (*set_flags)(void* context, int flags) noexcept nogil
    int (*set_padding)(void* context, int pads) noexcept nogil
    int (*start)(void* context, const void* algorithm, void* engine, const uint8_t* key, const uint8_t* iv,
                 int encrypts) noexcept nogil
    int (*update)(void* context, uint8_t* target, int* written, const uint8_t* source, int size) noexcept nogil
    void (*clear_errors)() noexcept nogil
    const void* algorithms[3][3]    # by Mode and by _algorithm_of()

# Set with the GIL held before the first key exists, and constant from then on.
cdef Library _openssl
cdef bint _is_loaded = False


# -- finding OpenSSL ---------------------------------------------------------------------------------------------------
cdef int _load() except -1:
    """Use the libcrypto that Python is linked with, or the system's if Python has its own built in."""
    global _openssl, _is_loaded
    cdef Library found
    cdef int mode, number
    if _is_loaded:
        return 0
    from importlib.util import find_spec
    binding = find_spec("_hashlib")
    path = os.fsencode(binding.origin if binding.has_location else "libcrypto.so.3")
    cdef void* handle = dlopen(path, RTLD_NOW | RTLD_LOCAL)
    _bind(handle, b"EVP_CIPHER_fetch", &found.fetch)
    _bind(handle, b"EVP_CIPHER_CTX_new", &found.new_context)
    _bind(handle, b"EVP_CIPHER_CTX_free", &found.free_context)
    _bind(handle, b"EVP_CIPHER_CTX_set_flags", &found.set_flags)
    _bind(handle, b"EVP_CIPHER_CTX_set_padding", &found.set_padding)
    _bind(handle, b"EVP_CipherInit_ex", &found.start)
    _bind(handle, b"EVP_CipherUpdate", &found.update)
    _bind(handle, b"ERR_clear_error", &found.clear_errors)
    for mode, mode_name in enumerate(("CTR", "ECB", "WRAP")):
        for number, bits in enumerate((128, 192, 256)):
            # OpenSSL would otherwise search its providers, under a lock, at each use.
            name = f"AES-{bits}-{mode_name}"
            found.algorithms[mode][number] = found.fetch(NULL, name.encode(), NULL)
            if found.algorithms[mode][number] == NULL:
                found.clear_errors()
                raise Unsupported(
                    f"encryption at rest needs the algorithm {name}, which OpenSSL does not offer as it is configured",
                    advice="activate the default or the FIPS provider in OpenSSL's configuration, "
                           f"{os.environ.get('OPENSSL_CONF') or 'openssl.cnf'}; `openssl list -providers` shows the "
                           "active ones")
    if not _is_loaded:
        _openssl, _is_loaded = found, True
    return 0


cdef int _bind(void* handle, const char* name, void* function) except -1:
    cdef void* address = dlsym(handle, name) if handle != NULL else NULL
    if address == NULL:
        raise Unsupported("encryption at rest needs the libcrypto of OpenSSL 3 or newer, which was not found",
                          advice="install the system's OpenSSL package")
    memcpy(function, &address, sizeof(address))
    return 0


# -- AES ---------------------------------------------------------------------------------------------------------------
cdef inline int _algorithm_of(const AesKey* key) noexcept nogil:
    """Kudu's number for a key's size."""
    return key.size // 8 - 2


cdef inline int _padded_size(const AesKey* key) noexcept nogil:
    return BLOCK_BYTES if key.size == BLOCK_BYTES else 2 * BLOCK_BYTES


cdef int _run(Mode mode, const AesKey* key, bint encrypts, const uint8_t* source, uint8_t* target, size_t size,
              int64_t offset) noexcept nogil:
    """Returns 0, -ENOMEM, or -EBADMSG if OpenSSL rejects the input. Only CTR has an `offset`."""
    cdef uint8_t counter[BLOCK_BYTES]
    cdef int i, written, step, status = 0
    cdef void* context = _openssl.new_context()
    if context == NULL:
        return -ENOMEM
    memset(counter, 0, BLOCK_BYTES)
    for i in range(8):
        counter[BLOCK_BYTES - 1 - i] = <uint8_t> ((offset // BLOCK_BYTES) >> (8 * i))
    if mode == WRAP:
        _openssl.set_flags(context, ALLOW_WRAP)
    if _openssl.start(context, _openssl.algorithms[<int> mode][_algorithm_of(key)], NULL, key.data,
                      &counter[0] if mode == CTR else NULL, encrypts) != 1:
        status = -ENOMEM
    elif mode == ECB and _openssl.set_padding(context, False) != 1:
        status = -EBADMSG
    elif offset % BLOCK_BYTES and _openssl.update(context, counter, &written, counter, offset % BLOCK_BYTES) != 1:
        status = -EBADMSG
    while size and status == 0:
        step = <int> min(size, <size_t> UPDATE_BYTES_MAX)
        if _openssl.update(context, target, &written, source, step) != 1 or written <= 0:
            status = -EBADMSG
        source += step
        target += step
        size -= step
    _openssl.free_context(context)
    if status:
        _openssl.clear_errors()     # Python's ssl module shares this thread's queue of errors
    return status


cdef int apply_keystream(const AesKey* key, uint8_t* data, size_t size, int64_t offset) noexcept nogil:
    return _run(CTR, key, True, data, data, size, offset)


cdef int _fill_header(const AesKey* server_key, const AesKey* key, uint8_t* header) noexcept nogil:
    memset(header, 0, ENCRYPTION_HEADER_BYTES)
    memcpy(header, <const char*> b"kuduenc", MAGIC_BYTES)
    header[MAGIC_BYTES] = _algorithm_of(key)
    return _run(ECB, server_key, True, key.data, header + KEY_OFFSET, _padded_size(key), 0)


cdef int new_file_key(const AesKey* server_key, int key_bytes, AesKey* key, uint8_t* header) noexcept nogil:
    while getrandom(key.data, sizeof(key.data), 0) < 0:     # so few bytes never come in parts
        if errno != EINTR:
            return -errno
    key.size = key_bytes
    return _fill_header(server_key, key, header)


cdef int read_file_key(const AesKey* server_key, const uint8_t* header, AesKey* key) noexcept nogil:
    if header[MAGIC_BYTES] > 2:
        return -EBADMSG
    key.size = 8 * (header[MAGIC_BYTES] + 2)
    return _run(ECB, server_key, False, header + KEY_OFFSET, key.data, _padded_size(key), 0)


# -- for Python --------------------------------------------------------------------------------------------------------
cdef int _check(int status) except -1:
    if status == -ENOMEM:
        raise MemoryError()
    if status:
        raise InternalError(f"encryption failed: {os.strerror(-status)}")
    return 0


cdef int _checked_size(Py_ssize_t size) except -1:
    if size not in (16, 24, 32):
        raise InvalidArgument(f"an AES key must have 16, 24 or 32 bytes, not {size}")
    return <int> size


cdef int _set_key(AesKey* key, bytes secret) except -1:
    _load()
    key.size = _checked_size(len(secret))
    memcpy(key.data, PyBytes_AS_STRING(secret), key.size)
    return 0


cdef class FileCipher:
    def __cinit__(self, bytes secret not None):
        _set_key(&self.key, secret)

    def apply(self, data, int64_t offset):
        cdef Py_buffer view
        cdef uint8_t* target
        cdef int status
        if offset < 0:
            raise InvalidArgument(f"offset {offset} is negative")
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            result = PyBytes_FromStringAndSize(NULL, view.len)
            target = <uint8_t*> PyBytes_AS_STRING(result)
            with nogil:
                status = _run(CTR, &self.key, True, <const uint8_t*> view.buf, target, view.len, offset)
        finally:
            PyBuffer_Release(&view)
        _check(status)
        return result


cdef class ServerKey:
    def __cinit__(self, bytes secret not None, int file_key_bytes=0):
        _set_key(&self.key, secret)
        self.file_key_bytes = _checked_size(file_key_bytes or self.key.size)

    def new_file(self):
        cdef uint8_t header[ENCRYPTION_HEADER_BYTES]
        cdef AesKey key
        _check(new_file_key(&self.key, self.file_key_bytes, &key, header))
        return header[:ENCRYPTION_HEADER_BYTES], FileCipher(key.data[:key.size])

    def cipher_of(self, bytes header not None, path=None):
        cdef const uint8_t* data = header
        cdef AesKey key
        if len(header) < ENCRYPTION_HEADER_BYTES or not header.startswith(MAGIC) or data[MAGIC_BYTES] > 2:
            raise BadFormat("the file's encryption header is missing or corrupt", path=path, offset=0)
        _check(read_file_key(&self.key, data, &key))
        return FileCipher(key.data[:key.size])

    def header_of(self, FileCipher cipher not None):
        cdef uint8_t header[ENCRYPTION_HEADER_BYTES]
        _check(_fill_header(&self.key, &cipher.key, header))
        return header[:ENCRYPTION_HEADER_BYTES]


def wrap_key(bytes wrapping_key not None, bytes secret not None):
    cdef uint8_t wrapped[64]
    cdef int size = _checked_size(len(secret))
    cdef AesKey key
    _set_key(&key, wrapping_key)
    _check(_run(WRAP, &key, True, secret, wrapped, size, 0))
    return wrapped[:size + WRAP_OVERHEAD_BYTES]


def unwrap_key(bytes wrapping_key not None, bytes wrapped not None):
    cdef uint8_t secret[64]
    cdef Py_ssize_t size = len(wrapped) - WRAP_OVERHEAD_BYTES
    cdef AesKey key
    cdef int status
    _set_key(&key, wrapping_key)
    if size not in (16, 24, 32):
        return None
    status = _run(WRAP, &key, False, wrapped, secret, len(wrapped), 0)
    if status == -EBADMSG:
        return None
    _check(status)
    return secret[:size]
