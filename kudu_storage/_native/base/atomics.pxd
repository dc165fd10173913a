"""Loads and stores with which one writer publishes memory to readers that take no lock, and counters.

A reader that sees what was stored with `store_release` sees all that the writer wrote before it.
"""
from libc.stdint cimport int64_t, uint32_t

cdef extern from * nogil:
    """
    #ifndef KUDU_ATOMICS
    #define KUDU_ATOMICS
    static inline uint32_t kudu_load_u32(const uint32_t* at) { return __atomic_load_n(at, __ATOMIC_ACQUIRE); }
    static inline void kudu_store_u32(uint32_t* at, uint32_t value) { __atomic_store_n(at, value, __ATOMIC_RELEASE); }
    static inline void* kudu_load_pointer(void* const* at) { return __atomic_load_n(at, __ATOMIC_ACQUIRE); }
    static inline void kudu_store_pointer(void** at, void* value) { __atomic_store_n(at, value, __ATOMIC_RELEASE); }
    #define kudu_exchange(at, value) __atomic_exchange_n((at), (value), __ATOMIC_ACQ_REL)
    #define kudu_add(counter, amount) __atomic_add_fetch((counter), (amount), __ATOMIC_ACQ_REL)
    #define kudu_load(counter) __atomic_load_n((counter), __ATOMIC_ACQUIRE)
    #define kudu_store(counter, value) __atomic_store_n((counter), (value), __ATOMIC_RELEASE)
    #endif
    """
    uint32_t load_acquire "kudu_load_u32"(const uint32_t* at) noexcept
    void store_release "kudu_store_u32"(uint32_t* at, uint32_t value) noexcept
    void* load_pointer "kudu_load_pointer"(void** at) noexcept
    void store_pointer "kudu_store_pointer"(void** at, void* value) noexcept
    void* kudu_exchange(void** at, void* value) noexcept
    int64_t kudu_add(int64_t* counter, int64_t amount) noexcept         # gives the sum
    int64_t kudu_load(const int64_t* counter) noexcept
    void kudu_store(int64_t* counter, int64_t value) noexcept
