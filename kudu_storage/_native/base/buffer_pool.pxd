"""A pool of large buffers for column blocks. Without reuse, a scan takes a page fault for each 4 KiB.

All are malloc's: any buffer may be given here instead of freed, and one from here freed or resized. From any thread.
"""

# At least `size` bytes, that hold anything. NULL: no memory. `capacity` (unless NULL): how many there really are.
cdef uint8_t* pool_take(size_t size, size_t* capacity) noexcept nogil
# As realloc, for a buffer whose first `used` bytes matter. `capacity`: the bytes wanted, and then how many there are.
cdef uint8_t* pool_grow(uint8_t* buffer, size_t used, size_t* capacity) noexcept nogil
# Zeros.
cdef uint8_t* pool_take_zeroed(size_t size) noexcept nogil
cdef void pool_give(void* buffer) noexcept nogil        # NULL: nothing
