"""Steps backwards through the keys of a MemRowSet, whose leaves are linked only forwards.

Like a scan, it may run beside the writer."""

cdef struct Key:
    const uint8_t* data         # NULL: above all keys
    size_t size
    uint8_t inline_bytes[8]     # holds a key that the tree keeps only as a prefix


cdef void load_key(const RowCursor* tree, uint64_t prefix, uint32_t ref, Key* key) noexcept nogil:
    cdef const RowHeader* row
    cdef int32_t i
    if tree.key_in_prefix:
        for i in range(8):
            key.inline_bytes[i] = <uint8_t> (prefix >> (56 - 8 * i))
        key.data, key.size = key.inline_bytes, tree.key_fixed_bytes
    else:
        row = <const RowHeader*> arena_at(tree.arena, ref)
        key.data, key.size = key_of(row), key_size_of(row)


cdef uint32_t count_below(const RowCursor* tree, const uint64_t* prefixes, const uint32_t* rows, uint32_t count,
                          const Key* bound) noexcept nogil:
    cdef uint32_t low = 0, high = count, middle
    cdef Key key
    cdef int order
    if bound.data == NULL:
        return count
    while low < high:
        middle = (low + high) >> 1
        load_key(tree, prefixes[middle], rows[middle], &key)
        order = memcmp(key.data, bound.data, min(key.size, bound.size))
        if order < 0 or (order == 0 and key.size < bound.size):
            low = middle + 1
        else:
            high = middle
    return low


cdef int64_t step_back(const RowCursor* tree, Key* key, int64_t row_count) noexcept nogil:
    """Move the key back by at most `row_count` rows of one leaf. Returns by how many, which is 0 at the first key."""
    cdef void* node
    cdef const Inner* inner
    cdef const Leaf* leaf
    cdef int64_t below = 0, passed = 0
    if tree.mutex != NULL:
        pthread_mutex_lock(tree.mutex)
    node = tree.root[0]
    if node != NULL:
        for _ in range(tree.height[0]):
            inner = <const Inner*> node
            node = inner.children[count_below(tree, inner.prefixes + 1, inner.rows + 1, inner.count - 1, key)]
        leaf = <const Leaf*> node
        below = count_below(tree, leaf.prefixes, leaf.rows, leaf.count, key)
        passed = min(below, row_count)
        if passed:
            load_key(tree, leaf.prefixes[below - passed], leaf.rows[below - passed], key)
    if tree.mutex != NULL:
        pthread_mutex_unlock(tree.mutex)
    return passed


def key_before(MemRowSet rows not None, bytes upper, int64_t row_count):
    cdef RowCursor tree
    cdef Key key
    cdef int64_t passed = 1
    rows.start_cursor(&tree, None, None)
    key.data, key.size = NULL, 0
    if upper is not None:
        key.data, key.size = upper, <size_t> len(upper)
    with nogil:
        while row_count > 0 and passed:
            passed = step_back(&tree, &key, row_count)
            row_count -= passed
    return None if row_count > 0 or key.data == NULL else key.data[:key.size]
