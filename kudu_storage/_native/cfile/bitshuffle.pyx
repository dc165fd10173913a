"""BIT_SHUFFLE blocks: a 20-byte header, then pieces of 8 KiB, each bit-transposed and LZ4-compressed. Opens nothing.

    0  u32 ordinal of the first row     4  u32 elements     8  u32 size of all this
    12 u32 elements, rounded up to 8
    16 u32 bytes per element            20 pieces: u32 BIG-endian compressed size | LZ4 block
A piece holds 8192 / width elements (at least 128), the last one fewer. Decoding is by piece, so that a reader that
wants few rows pays for few, and a reader that wants all decodes in the first-level cache and straight into its column.
A decompressed piece is one row of bits for each bit of the elements. Single elements are read from those rows, and ranges
of integers are compared on them, without transposing the piece.
"""

cdef extern from "bitshuffle_engine.h" nogil:
    ctypedef void (*kudu_bshuf_rows_fn)(const uint8_t* rows, size_t stride, uint8_t* plane, size_t first,
                                        size_t groups) noexcept nogil
    ctypedef void (*kudu_bshuf_plane_fn)(const uint8_t* plane, uint8_t* rows, size_t stride, size_t first,
                                         size_t groups) noexcept nogil
    cdef struct kudu_bshuf_engine:
        const char* name
        kudu_bshuf_rows_fn rows_to_plane
        kudu_bshuf_plane_fn plane_to_rows
    int kudu_bshuf_engines(kudu_bshuf_engine* engines) noexcept nogil
    void kudu_bshuf_planes_to_elements(const uint8_t* planes, uint8_t* elements, size_t count,
                                       size_t width) noexcept nogil
    void kudu_bshuf_elements_to_planes(const uint8_t* elements, uint8_t* planes, size_t count,
                                       size_t width) noexcept nogil

cdef enum:
    HEADER_BYTES = 20
    PIECE_LENGTH_BYTES = 4
    PICKED_MAX = 12             # reading so many elements one by one takes about half as long as transposing their piece
    COPY_BYTES = 16             # short literals and matches are copied in one step of this size

cdef kudu_bshuf_engine[3] _engines
cdef int _engine_count = kudu_bshuf_engines(_engines)
cdef kudu_bshuf_engine _chosen = _engines[0]
cdef uint64_t[256] _bytes_of_bits = [sum([(bits >> i & 1) << 8 * i for i in range(8)]) for bits in range(256)]


cdef inline bint known_width(uint32_t width) noexcept nogil:
    return width == 1 or width == 2 or width == 4 or width == 8 or width == 16


cdef inline uint64_t elements_of_piece(uint32_t width) noexcept nogil:
    cdef uint64_t elements = (BSHUF_PIECE_BYTES_MAX // width) & ~<uint64_t> 7
    return elements if elements > 128 else 128


cdef inline uint32_t big_endian(const uint8_t* at) noexcept nogil:
    return (<uint32_t> at[0] << 24) | (<uint32_t> at[1] << 16) | (<uint32_t> at[2] << 8) | at[3]


cdef inline uint32_t little_endian(const uint8_t* at) noexcept nogil:
    cdef uint32_t value
    memcpy(&value, at, 4)
    return value


# -- LZ4 ---------------------------------------------------------------------------------------------------------------
cdef inline const uint8_t* read_length(const uint8_t* at, const uint8_t* end, size_t* length) noexcept nogil:
    """Add the extension bytes of a length. Returns NULL if they are truncated."""
    while at < end:
        length[0] += at[0]
        if at[0] != 255:
            return at + 1
        at += 1
    return NULL


cdef inline void copy_match(uint8_t* out, size_t offset, size_t length) noexcept nogil:
    cdef const uint8_t* source = out - offset
    cdef size_t step
    if length <= 2 * COPY_BYTES and offset >= COPY_BYTES:
        memcpy(out, source, COPY_BYTES)
        memcpy(out + COPY_BYTES, source + COPY_BYTES, COPY_BYTES)
    elif offset == 1:
        memset(out, source[0], length)
    elif length <= COPY_BYTES:
        for step in range(length):
            out[step] = source[step]
    else:
        while length:           # a match that overlaps itself doubles with each step
            step = min(length, <size_t> (out - source))
            memcpy(out, source, step)
            out += step
            length -= step


cdef bint decompress(const uint8_t* at, size_t size, uint8_t* target, size_t target_bytes) noexcept nogil:
    """Decompress an LZ4 block, and return whether it is valid and fills `target` exactly.

    It may overwrite 2 * COPY_BYTES behind `target`. Most of a piece is long literals, from the bits that vary, and long
    runs, from those that do not. liblz4 copies a run at the end of a block eight bytes at a time, each step waiting for
    the last, which made it the largest cost of a scan.
    """
    cdef const uint8_t* end = at + size
    cdef uint8_t* out = target
    cdef uint8_t* out_end = target + target_bytes
    cdef size_t token, length, offset
    while at < end:
        token = at[0]
        at += 1
        length = token >> 4
        if length == 15:
            at = read_length(at, end, &length)
        if at == NULL or length > <size_t> (end - at) or length > <size_t> (out_end - out):
            return False
        if length <= COPY_BYTES and end - at >= COPY_BYTES:
            memcpy(out, at, COPY_BYTES)
        else:
            memcpy(out, at, length)
        at += length
        out += length
        if end - at < 2:
            return at == end and out == out_end
        offset = at[0] | <size_t> at[1] << 8
        at += 2
        length = (token & 15) + 4
        if token & 15 == 15:
            at = read_length(at, end, &length)
        if at == NULL or offset == 0 or offset > <size_t> (out - target) or length > <size_t> (out_end - out):
            return False
        copy_match(out, offset, length)
        out += length
    return False


# -- one piece ---------------------------------------------------------------------------------------------------------
cdef void pick_element(const uint8_t* rows, size_t stride, uint32_t width, uint64_t index, uint8_t* element) noexcept nogil:
    cdef uint32_t b, bit
    cdef uint64_t tile
    rows += index >> 3
    for b in range(width):
        tile = 0
        for bit in range(8):
            tile |= <uint64_t> rows[bit * stride] << (8 * bit)
        # The product gathers the lowest bit of each byte in the highest byte.
        element[b] = <uint8_t> ((((tile >> (index & 7)) & <uint64_t> 0x0101010101010101) * <uint64_t> 0x0102040810204080) >> 56)
        rows += 8 * stride


cdef void mark_at_least(const uint8_t* rows, size_t stride, uint32_t bit_count, uint64_t bound, uint8_t flip,
                        uint8_t* marks) noexcept nogil:
    """Set bit i of `marks` if signed element i >= bound. With flip 0xFF the elements are complemented first.

    It goes from the lowest bit up, so the highest bit in which an element differs from the bound decides.
    """
    cdef uint32_t bit
    cdef size_t i
    bound ^= <uint64_t> 1 << (bit_count - 1)        # with their sign bits flipped, signed integers order as unsigned ones
    memset(marks, 0xFF, stride)
    for bit in range(bit_count):
        if bit == bit_count - 1:
            flip = ~flip
        if (bound >> bit) & 1:
            for i in range(stride):
                marks[i] &= rows[i] ^ flip
        else:
            for i in range(stride):
                marks[i] |= rows[i] ^ flip
        rows += stride


cdef void mark_equal(const uint8_t* rows, size_t stride, uint32_t bit_count, uint64_t value, uint8_t* marks) noexcept nogil:
    """Set bit i of `marks` if element i equals `value`. It takes the eight rows of a byte in one pass."""
    cdef uint8_t[8] flips
    cdef uint32_t byte, bit
    cdef size_t i
    cdef uint8_t differs
    memset(marks, 0xFF, stride)
    for byte in range(bit_count // 8):
        for bit in range(8):
            flips[bit] = 0xFF if (value >> (8 * byte + bit)) & 1 else 0
        for i in range(stride):
            differs = 0
            for bit in range(8):
                differs |= rows[bit * stride + i] ^ flips[bit]
            marks[i] &= ~differs
        rows += 8 * stride


cdef void keep_marked(const uint8_t* marks, uint64_t first, uint64_t count, uint8_t* picked) noexcept nogil:
    """Clear picked[i] unless bit first + i of `marks` is set."""
    cdef uint64_t end = first + count, flags
    while first < end:
        if first & 7 or end - first < 8:
            picked[0] &= marks[first >> 3] >> (first & 7)
            picked += 1
            first += 1
        else:
            memcpy(&flags, picked, 8)
            flags &= _bytes_of_bits[marks[first >> 3]]
            memcpy(picked, &flags, 8)
            picked += 8
            first += 8


cdef void unshuffle(const uint8_t* rows, uint8_t* elements, uint8_t* planes, size_t count,
                    uint32_t width) noexcept nogil:
    cdef size_t b, stride = count // 8
    if width == 1:
        _chosen.rows_to_plane(rows, stride, elements, 0, stride)
        return
    for b in range(width):
        _chosen.rows_to_plane(rows + b * count, stride, planes + b * count, 0, stride)
    kudu_bshuf_planes_to_elements(planes, elements, count, width)


cdef void shuffle(const uint8_t* elements, uint8_t* rows, uint8_t* planes, size_t count, uint32_t width) noexcept nogil:
    cdef size_t b, stride = count // 8
    kudu_bshuf_elements_to_planes(elements, planes, count, width)
    for b in range(width):
        _chosen.plane_to_rows(planes + b * count, rows + b * count, stride, 0, stride)


# -- reading -----------------------------------------------------------------------------------------------------------
cdef void shuffled_init(ShuffledBlock* block) noexcept nogil:
    memset(block, 0, sizeof(ShuffledBlock))


cdef void shuffled_free(ShuffledBlock* block) noexcept nogil:
    free(block.starts)
    free(block.scratch)
    memset(block, 0, sizeof(ShuffledBlock))


cdef inline int bad_shuffle(ShuffledBlock* block, const char* why) noexcept nogil:
    block.why = why
    return -1


cdef int reserve_starts(ShuffledBlock* block, uint64_t pieces) noexcept nogil:
    cdef uint32_t* grown
    if block.scratch == NULL:
        block.scratch = <uint8_t*> malloc(3 * BSHUF_PIECE_BYTES_MAX)
        if block.scratch == NULL:
            return bad_shuffle(block, b"out of memory")
    if pieces <= block.starts_capacity:
        return 0
    grown = <uint32_t*> realloc(block.starts, pieces * sizeof(uint32_t))
    if grown == NULL:
        return bad_shuffle(block, b"out of memory")
    block.starts = grown
    block.starts_capacity = <uint32_t> pieces
    return 0


cdef int shuffled_open(ShuffledBlock* block, const uint8_t* payload, size_t size) noexcept nogil:
    cdef uint64_t pieces, piece, at = 0, length
    block.count = 0
    block.piece_count = 0
    block.held = 0
    if size < HEADER_BYTES:
        return bad_shuffle(block, b"a bitshuffle block is shorter than its header")
    block.ordinal = little_endian(payload)
    block.count = little_endian(payload + 4)
    block.padded = little_endian(payload + 12)
    block.width = little_endian(payload + 16)
    block.data = payload + HEADER_BYTES
    block.size = size - HEADER_BYTES
    if little_endian(payload + 8) != size:
        return bad_shuffle(block, b"a bitshuffle block's size field does not match its size")
    if block.padded != ((block.count + 7) & ~<uint64_t> 7):
        return bad_shuffle(block, b"a bitshuffle block's padded count does not match its value count")
    if not known_width(block.width):
        return bad_shuffle(block, b"a bitshuffle block's element size is not 1, 2, 4, 8 or 16")
    block.piece_elements = elements_of_piece(block.width)
    pieces = (block.padded + block.piece_elements - 1) // block.piece_elements
    # Each piece takes at least its length field and one byte: the number of pieces is bounded before it is allocated.
    if pieces * (PIECE_LENGTH_BYTES + 1) > block.size:
        return bad_shuffle(block, b"a bitshuffle block is too short for its value count")
    if reserve_starts(block, pieces):
        return -1
    for piece in range(pieces):
        if block.size - at < PIECE_LENGTH_BYTES:
            return bad_shuffle(block, b"a chunk of a bitshuffle block is truncated")
        block.starts[piece] = <uint32_t> at
        length = big_endian(block.data + at)
        at += PIECE_LENGTH_BYTES
        if length > block.size - at:
            return bad_shuffle(block, b"a chunk of a bitshuffle block is truncated")
        at += length
    if at != block.size:
        return bad_shuffle(block, b"a bitshuffle block has trailing bytes after its last chunk")
    block.piece_count = <uint32_t> pieces
    block.held = block.piece_count
    return 0


cdef inline uint64_t piece_size(const ShuffledBlock* block, uint32_t piece) noexcept nogil:
    cdef uint64_t first = piece * block.piece_elements
    return min(block.piece_elements, block.padded - first)


cdef inline uint8_t* held_rows(const ShuffledBlock* block) noexcept nogil:
    return block.scratch + BSHUF_PIECE_BYTES_MAX


cdef inline uint8_t* spare(const ShuffledBlock* block) noexcept nogil:
    return block.scratch + 2 * BSHUF_PIECE_BYTES_MAX


cdef int hold_rows(ShuffledBlock* block, uint32_t piece) noexcept nogil:
    cdef const uint8_t* at = block.data + block.starts[piece]
    if block.held == piece:
        return 0
    block.held = block.piece_count
    if not decompress(at + PIECE_LENGTH_BYTES, big_endian(at), held_rows(block), piece_size(block, piece) * block.width):
        return bad_shuffle(block, b"a chunk of a bitshuffle block does not decompress to the expected size")
    block.held = piece
    block.picked_count = 0
    block.has_elements = False
    return 0


cdef const uint8_t* held_elements(ShuffledBlock* block) noexcept nogil:
    if not block.has_elements:
        unshuffle(held_rows(block), block.scratch, spare(block), piece_size(block, block.held), block.width)
        block.has_elements = True
    return block.scratch


cdef int shuffled_read(ShuffledBlock* block, uint64_t first, uint64_t count, uint8_t* target) noexcept nogil:
    cdef uint64_t inside, taken, size, i
    cdef uint32_t piece
    if first > block.count or count > block.count - first:
        return bad_shuffle(block, b"the requested rows are outside the bitshuffle block")
    while count:
        piece = <uint32_t> (first // block.piece_elements)
        inside = first - piece * block.piece_elements
        size = piece_size(block, piece)
        taken = min(count, size - inside)
        if hold_rows(block, piece):
            return -1
        if not block.has_elements and taken == size:
            unshuffle(held_rows(block), target, spare(block), size, block.width)
        elif not block.has_elements and block.picked_count + taken <= PICKED_MAX:
            block.picked_count += <uint32_t> taken
            for i in range(taken):
                pick_element(held_rows(block), size // 8, block.width, inside + i, target + i * block.width)
        else:
            memcpy(target, held_elements(block) + inside * block.width, taken * block.width)
        target += taken * block.width
        first += taken
        count -= taken
    return 0


cdef int shuffled_keep_range(ShuffledBlock* block, uint64_t first, uint64_t count, int64_t low, int64_t high,
                             uint8_t* picked) noexcept nogil:
    cdef uint64_t inside, taken
    cdef uint32_t piece
    cdef size_t stride, i
    cdef uint8_t* marks = spare(block)
    cdef uint8_t* at_most = marks + BSHUF_PIECE_BYTES_MAX // 2
    if first > block.count or count > block.count - first:
        return bad_shuffle(block, b"the requested rows are outside the bitshuffle block")
    while count:
        piece = <uint32_t> (first // block.piece_elements)
        inside = first - piece * block.piece_elements
        stride = piece_size(block, piece) // 8
        taken = min(count, 8 * stride - inside)
        if memchr(picked, 1, taken) != NULL:
            if hold_rows(block, piece):
                return -1
            if low == high:
                mark_equal(held_rows(block), stride, 8 * block.width, <uint64_t> low, marks)
            else:
                mark_at_least(held_rows(block), stride, 8 * block.width, <uint64_t> low, 0, marks)
                mark_at_least(held_rows(block), stride, 8 * block.width, ~<uint64_t> high, 0xFF, at_most)
                for i in range(stride):
                    marks[i] &= at_most[i]
            keep_marked(marks, inside, taken, picked)
        picked += taken
        first += taken
        count -= taken
    return 0


cdef int shuffled_read_u32(ShuffledBlock* block, uint64_t first, uint64_t count, uint32_t* target) noexcept nogil:
    cdef uint64_t inside, taken, i
    cdef uint32_t piece
    cdef const uint16_t* halves
    cdef const uint8_t* bytes
    if block.width == 4:
        return shuffled_read(block, first, count, <uint8_t*> target)
    if block.width > 4:
        return bad_shuffle(block, b"dictionary codewords are wider than 4 bytes")
    if first > block.count or count > block.count - first:
        return bad_shuffle(block, b"the requested rows are outside the bitshuffle block")
    while count:
        piece = <uint32_t> (first // block.piece_elements)
        inside = first - piece * block.piece_elements
        taken = min(count, piece_size(block, piece) - inside)
        if hold_rows(block, piece):
            return -1
        if block.width == 1:
            bytes = held_elements(block) + inside
            for i in range(taken):
                target[i] = bytes[i]
        else:
            halves = <const uint16_t*> held_elements(block) + inside
            for i in range(taken):
                target[i] = halves[i]
        target += taken
        first += taken
        count -= taken
    return 0


# -- writing -----------------------------------------------------------------------------------------------------------
cdef int write_piece(ByteBuffer* out, const uint8_t* elements, uint64_t count, uint32_t width,
                     uint8_t* scratch) noexcept nogil:
    cdef size_t bytes = count * width, bound = lz4_bound(bytes)
    cdef Py_ssize_t size
    cdef uint8_t* at
    shuffle(elements, scratch, scratch + BSHUF_PIECE_BYTES_MAX, count, width)
    if buffer_reserve(out, bound + PIECE_LENGTH_BYTES):
        return -1
    at = out.data + out.size
    size = lz4_compress(scratch, bytes, at + PIECE_LENGTH_BYTES, bound)
    if size < 0:
        return -1
    at[0] = <uint8_t> (size >> 24)
    at[1] = <uint8_t> (size >> 16)
    at[2] = <uint8_t> (size >> 8)
    at[3] = <uint8_t> size
    out.size += PIECE_LENGTH_BYTES + <size_t> size
    return 0


cdef int shuffled_write(ByteBuffer* out, uint8_t* elements, uint64_t count, uint32_t width,
                        uint32_t ordinal) noexcept nogil:
    cdef uint64_t padded = (count + 7) & ~<uint64_t> 7, done = 0, piece = elements_of_piece(width)
    cdef size_t start = out.size
    cdef uint32_t total
    cdef uint8_t* scratch = <uint8_t*> malloc(2 * BSHUF_PIECE_BYTES_MAX)
    cdef int failed
    if scratch == NULL:
        return -1
    if padded > count:
        memset(elements + count * width, 0, (padded - count) * width)
    failed = buffer_append_fixed32(out, ordinal) or buffer_append_fixed32(out, <uint32_t> count) \
        or buffer_append_fixed32(out, 0) or buffer_append_fixed32(out, <uint32_t> padded) \
        or buffer_append_fixed32(out, width)
    while not failed and done < padded:
        failed = write_piece(out, elements + done * width, min(piece, padded - done), width, scratch)
        done += piece
    free(scratch)
    if failed:
        return -1
    total = <uint32_t> (out.size - start)
    memcpy(out.data + start + 8, &total, 4)
    return 0


# -- for tests ---------------------------------------------------------------------------------------------------------
def encode_bitshuffle(data, int width, ordinal=0):
    """The BIT_SHUFFLE block of the elements in `data`, `width` bytes each."""
    cdef bytes source = bytes(data)
    cdef ByteBuffer out, elements
    cdef uint64_t count
    memset(&out, 0, sizeof(ByteBuffer))
    memset(&elements, 0, sizeof(ByteBuffer))
    if not known_width(width) or len(source) % width:
        raise InvalidArgument(f"the input of {len(source)} bytes cannot be split into elements of {width} bytes")
    count = len(source) // width
    try:
        if buffer_append(&elements, source, len(source)) or buffer_reserve(&elements, 8 * width) \
                or shuffled_write(&out, elements.data, count, width, ordinal):
            raise MemoryError
        return out.data[:out.size]
    finally:
        buffer_free(&out)
        buffer_free(&elements)


def decode_bitshuffle(block, first=0, count=None):
    """Elements first .. first + count (all) of a BIT_SHUFFLE block, as stored."""
    cdef bytes source = bytes(block)
    cdef ShuffledBlock opened
    cdef uint64_t start = first, wanted
    cdef bytearray target
    cdef uint8_t* out
    shuffled_init(&opened)
    try:
        if shuffled_open(&opened, source, len(source)):
            raise BadFormat((<bytes> opened.why).decode())
        wanted = opened.count - min(start, opened.count) if count is None else count
        if start > opened.count or wanted > opened.count - start:
            raise BadFormat("the requested rows are outside the bitshuffle block")
        target = bytearray(wanted * opened.width)
        out = target
        if shuffled_read(&opened, start, wanted, out):
            raise BadFormat((<bytes> opened.why).decode())
        return bytes(target)
    finally:
        shuffled_free(&opened)


def bitshuffle_engine():
    """Name of the engine in use."""
    return (<bytes> _chosen.name).decode("ascii")


def bitshuffle_engines():
    """Names of all engines this CPU can run, fastest first."""
    return tuple([(<bytes> _engines[i].name).decode("ascii") for i in range(_engine_count)])


def use_bitshuffle_engine(str name):
    """For tests and benchmarks: switch to the engine `name`; returns the previous one's name. Not thread safe."""
    global _chosen
    before = bitshuffle_engine()
    for i in range(_engine_count):
        if (<bytes> _engines[i].name).decode("ascii") == name:
            _chosen = _engines[i]
            return before
    raise InvalidArgument(f"no bitshuffle engine {name!r} on this CPU; there are {', '.join(bitshuffle_engines())}")
