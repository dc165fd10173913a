"""Tunes and measures the allocators of the process: the C library's malloc and Python's arenas of small objects.

Only glibc's malloc can be tuned and measured. With another one, these functions do nothing and report nothing.
"""

cdef extern from * nogil:
    """
    #include <dlfcn.h>
    #include <malloc.h>
    #ifdef __GLIBC__
    static void kudu_tune_malloc(int arena_count, int kept_bytes) {
        mallopt(M_ARENA_MAX, arena_count);
        mallopt(M_MMAP_THRESHOLD, kept_bytes / 2);
        mallopt(M_TRIM_THRESHOLD, kept_bytes);
    }
    #define kudu_trim_malloc() ((void) malloc_trim(0))
    /* mallinfo2() came with glibc 2.33, and wheels are built for older ones. mallinfo() wraps around at 4 GiB. */
    static size_t kudu_malloc_bytes(void) {
        struct wide { size_t arena, ordblks, smblks, hblks, hblkhd, usmblks, fsmblks, uordblks, fordblks, keepcost; };
        struct wide (*wide_info)(void) = (struct wide (*)(void)) dlsym(RTLD_DEFAULT, "mallinfo2");
        if (wide_info != NULL) {
            struct wide info = wide_info();
            return info.uordblks + info.hblkhd;
        }
    #if __GLIBC_PREREQ(2, 33)
        return 0;
    #else
        struct mallinfo info = mallinfo();
        return (size_t) (unsigned) info.uordblks + (unsigned) info.hblkhd;
    #endif
    }
    #else
    #define kudu_tune_malloc(arena_count, kept_bytes) ((void) 0)
    #define kudu_trim_malloc() ((void) 0)
    #define kudu_malloc_bytes() ((size_t) 0)
    #endif
    """
    void kudu_tune_malloc(int arena_count, int kept_bytes)
    void kudu_trim_malloc()
    size_t kudu_malloc_bytes()

cdef extern from "Python.h":
    ctypedef struct PyObjectArenaAllocator:
        void* ctx
        void* (*alloc)(void* context, size_t size) noexcept nogil
        void (*free)(void* context, void* memory, size_t size) noexcept nogil
    void PyObject_GetArenaAllocator(PyObjectArenaAllocator* allocator)
    void PyObject_SetArenaAllocator(PyObjectArenaAllocator* allocator)

cdef enum:
    KEPT_BYTES = 32 << 20       # free at the end of a heap; half of it is the largest block that a heap serves

# Python calls its arena allocator with the GIL held.
cdef PyObjectArenaAllocator _pythons
cdef Py_ssize_t _python_growth_bytes = 0


def tune_malloc(int arena_count):
    kudu_tune_malloc(arena_count, KEPT_BYTES)


def trim_malloc():
    with nogil:
        kudu_trim_malloc()


def malloc_bytes():
    cdef size_t size
    with nogil:
        size = kudu_malloc_bytes()
    return size


cdef void* _allocate_arena(void* context, size_t size) noexcept nogil:
    global _python_growth_bytes
    cdef void* memory = _pythons.alloc(context, size)
    if memory != NULL:
        _python_growth_bytes += <Py_ssize_t> size
    return memory


cdef void _free_arena(void* context, void* memory, size_t size) noexcept nogil:
    global _python_growth_bytes
    _python_growth_bytes -= <Py_ssize_t> size
    _pythons.free(context, memory, size)


def python_growth_bytes():
    cdef PyObjectArenaAllocator counting
    if _pythons.alloc == NULL:
        PyObject_GetArenaAllocator(&_pythons)
        counting.ctx, counting.alloc, counting.free = _pythons.ctx, _allocate_arena, _free_arena
        PyObject_SetArenaAllocator(&counting)
    return _python_growth_bytes
