"""The bloom file reader. The file's index selects the one filter that could contain a key. Immutable once opened.

Corruption is an error, never "not there": a false negative would let a duplicate row in.
"""


cdef inline int _open_filter(CFileReader reader, int64_t index, Slice body, BloomBits* bloom) except -1 nogil:
    if bloom_open(bloom, body.data, body.size):
        return reader.fail(FAIL_FORMAT, flat_pointer(&reader.values, <uint32_t> index).offset,
                           b"a bloom block's header is malformed")
    return 0


cdef class BloomReader:
    def __cinit__(self, CFileReader reader not None):
        if reader.type.name != "BINARY" or not reader.has_values or reader.row_count:
            raise BadFormat("the column file is not a bloom file", path=reader.name)
        reader.prepare_keys()
        self.reader = reader

    cdef int ask(self, const uint8_t* key, size_t size, uint64_t key_hash, HeldBloom* held, bint waits) except -1 nogil:
        cdef int64_t index = flat_at_or_before_again(&self.reader.values, key, size, held.index if held.block != NULL else -1)
        cdef BlockPointer pointer
        cdef CachedBlock* block
        cdef BloomBits bloom
        if index < 0:
            return BLOOM_NO
        if held.block == NULL or index != held.index:
            pointer = flat_pointer(&self.reader.values, <uint32_t> index)
            if not waits and not is_cached(self.reader, pointer.offset):
                return BLOOM_WAITS
            block = self.reader.fetch(pointer)
            cached_block_release(held.block)
            held.block, held.index = block, index
        _open_filter(self.reader, index, Slice(held.block.data, held.block.size), &bloom)
        return BLOOM_MAYBE if bloom_may_contain(&bloom, key_hash) else BLOOM_NO

    cdef int64_t sift(self, const SortedKeys* batch, size_t first, size_t end, BlockRun* run,
                      uint32_t* passed) except -1 nogil:
        cdef const FlatIndex* filters = &self.reader.values
        cdef int64_t index = -1, last
        cdef size_t count = 0, following
        cdef uint64_t until = 0
        cdef BlockPointer pointer
        cdef BloomBits bloom
        cdef Slice body, bound
        if first == end:
            return 0
        last = flat_at_or_before(filters, batch.keys[end - 1].data, batch.keys[end - 1].size)
        if last >= 0 and <int64_t> (end - first) > last - flat_at_or_before(filters, batch.keys[first].data,
                                                                            batch.keys[first].size):
            # With a key for each filter, most filters are needed, and reading the others too saves system calls.
            pointer = flat_pointer(filters, <uint32_t> last)
            until = pointer.offset + pointer.size
        while first < end:
            index = flat_at_or_before_again(filters, batch.keys[first].data, batch.keys[first].size,
                                            min(index + 1, <int64_t> filters.count - 1))
            following = end
            if index + 1 < filters.count:
                bound.data = flat_key(filters, <uint32_t> (index + 1), &bound.size)
                following = keys_end(batch, first + 1, end, bound.data, bound.size, False)
            if index >= 0:
                self.reader.fetch_in_run(flat_pointer(filters, <uint32_t> index), until, run, &body)
                _open_filter(self.reader, index, body, &bloom)
                count += bloom_sift(&bloom, batch.hashes, first, following, passed + count)
            first = following
        return <int64_t> count

    def probe(self, bytes key not None):
        """Whether an encoded key may be in the file's rowset."""
        cdef const uint8_t* data = <const uint8_t*> PyBytes_AS_STRING(key)
        cdef HeldBloom held
        held.block = NULL
        try:
            return self.ask(data, PyBytes_GET_SIZE(key), city_hash64(data, PyBytes_GET_SIZE(key)), &held, True) != BLOOM_NO
        finally:
            cached_block_release(held.block)
