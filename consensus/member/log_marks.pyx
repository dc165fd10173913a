"""Measures replication lag: how far one log index is behind another, in bytes and in seconds. Pure.

Each batch adds one mark. At MARKS_MAX, every second mark of the older half is dropped, so old positions are known less
precisely.
"""

cdef enum:
    _MARKS_MIN = 16
    _MARKS_MAX = 4096

MARKS_MAX = _MARKS_MAX


@cython.final
cdef class LogMarks:
    def __dealloc__(self):
        PyMem_Free(self._marks)

    @property
    def count(self):
        return self._count

    cpdef note(self, int64_t last, int64_t size_bytes, double now):
        if self._count == self._capacity:
            self._grow()
        self.total_bytes += size_bytes
        self._marks[self._count] = Mark(last, self.total_bytes, now)
        self._count += 1

    cdef int _grow(self) except -1:
        cdef Py_ssize_t at, capacity = 2 * self._capacity or _MARKS_MIN
        if capacity > _MARKS_MAX:
            self._count = 0
            for at in range(self._capacity):
                if at % 2 == 0 or 2 * at >= self._capacity:
                    self._marks[self._count] = self._marks[at]
                    self._count += 1
            return 0
        cdef Mark* grown = <Mark*> PyMem_Realloc(self._marks, capacity * sizeof(Mark))
        if grown == NULL:
            raise MemoryError()
        self._marks, self._capacity = grown, capacity
        return 0

    def cut(self, int64_t after):
        self._count = self._count_up_to(after)
        if self._count:
            self.total_bytes = self._marks[self._count - 1].total_bytes

    def forget_before(self, int64_t index):
        cdef Py_ssize_t gone = self._count_up_to(index) - 1
        if gone > 0:
            self._count -= gone
            memmove(self._marks, self._marks + gone, self._count * sizeof(Mark))

    cpdef int64_t total_at(self, int64_t index) noexcept:
        cdef Py_ssize_t at = self._count_up_to(index)
        return self._marks[at - 1].total_bytes if at else 0

    def behind(self, int64_t index, double now):
        cdef Py_ssize_t at = self._count_up_to(index)
        if at == self._count:
            return 0, 0.0
        return self.total_bytes - self.total_at(index), now - self._marks[at].appended_s

    cdef Py_ssize_t _count_up_to(self, int64_t index) noexcept:
        """Count the batches that end at or before `index`."""
        cdef Py_ssize_t low = 0, high = self._count
        cdef Py_ssize_t middle = max(high - 2, 0)       # most questions are about one of the last batches
        while low < high:
            if self._marks[middle].last <= index:
                low = middle + 1
            else:
                high = middle
            middle = (low + high) // 2
        return low
