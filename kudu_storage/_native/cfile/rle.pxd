"""Kudu's hybrid of runs and bit-packed groups (the same scheme as Parquet's), and bitmaps. See rle.pyx."""

# Reads forward. `width` is 1, or 8, 16, 32, 64. The bytes belong to the caller and must outlive it.
cdef struct RunReader:
    const uint8_t* start
    const uint8_t* pos          # next run header
    const uint8_t* end
    uint32_t width
    uint64_t repeat_left
    uint64_t literal_left       # values
    const uint8_t* literal      # of the current literal run
    uint64_t literal_bit        # width 1: next bit of `literal`
    uint64_t value              # of the current repeated run

# Appends to `out`, which belongs to the caller and stays with this writer until runs_finish.
cdef struct RunWriter:
    ByteBuffer* out
    uint32_t width
    uint64_t current
    uint64_t repeat_count
    uint32_t buffered_count
    uint64_t[8] buffered
    uint32_t literal_count
    int64_t indicator_at        # offset in `out` of the literal run's header byte, or -1
