/* Threads and their locks. A thread that would block waits in the scheduler instead. */
#include "kernel.h"

#include <limits.h>
#include <linux/futex.h>
#include <sched.h>
#include <semaphore.h>
#include <stdarg.h>
#include <sys/syscall.h>

/* Without a version, dlsym() may return the condition variables of glibc 2.2. */
#define REAL_COND(name) ({                                                                  \
    static __typeof__(&name) real;                                                          \
    real ?: (real = dlvsym(RTLD_NEXT, #name, "GLIBC_2.3.2") ?: dlsym(RTLD_NEXT, #name));    \
})
#define KEY(address) key_in(MY_PROCESS, address)

/* -- threads ------------------------------------------------------------------------------------------------------- */
typedef struct {
    void *(*function)(void *);
    void *argument;
    int thread;
} Start;

static pthread_key_t exit_hook;

/* Renews itself until the C library's last round of destructors, so that the others run while it has the turn. */
static void at_thread_exit(void *round) {
    if ((uintptr_t)round < PTHREAD_DESTRUCTOR_ITERATIONS)
        pthread_setspecific(exit_hook, (char *)round + 1);
    else
        end_thread();
}

__attribute__((constructor)) static void install(void) {
    pthread_key_create(&exit_hook, at_thread_exit);
}

static void *run_thread(void *argument) {
    Start start = *(Start *)argument;
    become(start.thread);
    free(argument);
    pthread_setspecific(exit_hook, (void *)1);
    return start.function(start.argument);
}

EXPORT int pthread_create(pthread_t *id, const pthread_attr_t *attributes, void *(*function)(void *), void *argument) {
    if (!IS_SIMULATED)
        return REAL(pthread_create)(id, attributes, function, argument);
    int thread = add_thread(MY_PROCESS, MY_HOST);
    Start *start = malloc(sizeof(Start));
    *start = (Start){function, argument, thread};
    if (REAL(pthread_create)(id, attributes, run_thread, start))
        panic("the machine cannot start another thread");
    kernel->threads[thread].id = *id;
    start_thread(thread);
    return 0;
}

EXPORT int pthread_join(pthread_t id, void **result) {
    for (int thread = 0; IS_SIMULATED && thread < kernel->thread_end; thread++)
        if (kernel->threads[thread].process == MY_PROCESS && kernel->threads[thread].id == id)
            wait_for(KEY((void *)id), NEVER);
    return REAL(pthread_join)(id, result);
}

EXPORT int sched_yield(void) {
    if (!IS_SIMULATED)
        return REAL(sched_yield)();
    sleep_for(10 * US);
    return 0;
}

/* -- mutexes and condition variables ------------------------------------------------------------------------------- */
static int lock(pthread_mutex_t *mutex) {
    int status;
    while ((status = pthread_mutex_trylock(mutex)) == EBUSY)
        wait_for(KEY(mutex), NEVER);
    return status;
}

/* CPython takes a mutex whenever it releases or acquires the GIL, so these are the places where threads interleave. */
EXPORT int pthread_mutex_lock(pthread_mutex_t *mutex) {
    if (!IS_SIMULATED)
        return REAL(pthread_mutex_lock)(mutex);
    maybe_preempt();
    return lock(mutex);
}

EXPORT int pthread_mutex_unlock(pthread_mutex_t *mutex) {
    if (IS_SIMULATED)
        wake(KEY(mutex), 1);
    return REAL(pthread_mutex_unlock)(mutex);
}

static int wait_on(pthread_cond_t *condition, pthread_mutex_t *mutex, int64_t deadline_ns) {
    pthread_mutex_unlock(mutex);
    bool was_woken = wait_for(KEY(condition), deadline_ns);
    lock(mutex);
    return was_woken ? 0 : ETIMEDOUT;
}

EXPORT int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
    return IS_SIMULATED ? wait_on(condition, mutex, NEVER) : REAL_COND(pthread_cond_wait)(condition, mutex);
}

EXPORT int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *until) {
    return IS_SIMULATED ? wait_on(condition, mutex, deadline_of(until))
                        : REAL_COND(pthread_cond_timedwait)(condition, mutex, until);
}

EXPORT int pthread_cond_clockwait(pthread_cond_t *condition, pthread_mutex_t *mutex, clockid_t clock,
                                  const struct timespec *until) {
    return IS_SIMULATED ? wait_on(condition, mutex, deadline_of(until))
                        : REAL(pthread_cond_clockwait)(condition, mutex, clock, until);
}

EXPORT int pthread_cond_signal(pthread_cond_t *condition) {
    return IS_SIMULATED ? (wake(KEY(condition), 1), 0) : REAL_COND(pthread_cond_signal)(condition);
}

EXPORT int pthread_cond_broadcast(pthread_cond_t *condition) {
    return IS_SIMULATED ? (wake(KEY(condition), THREADS_MAX), 0) : REAL_COND(pthread_cond_broadcast)(condition);
}

/* -- semaphores, of which Python's locks are made ------------------------------------------------------------------ */
static int take(sem_t *semaphore, int64_t deadline_ns) {
    while (sem_trywait(semaphore))
        if (!wait_for(KEY(semaphore), deadline_ns))
            return FAIL(ETIMEDOUT);
    return 0;
}

EXPORT int sem_wait(sem_t *semaphore) {
    return IS_SIMULATED ? take(semaphore, NEVER) : REAL(sem_wait)(semaphore);
}

EXPORT int sem_timedwait(sem_t *semaphore, const struct timespec *until) {
    return IS_SIMULATED ? take(semaphore, deadline_of(until)) : REAL(sem_timedwait)(semaphore, until);
}

EXPORT int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *until) {
    return IS_SIMULATED ? take(semaphore, deadline_of(until)) : REAL(sem_clockwait)(semaphore, clock, until);
}

EXPORT int sem_post(sem_t *semaphore) {
    if (IS_SIMULATED)
        wake(KEY(semaphore), 1);
    return REAL(sem_post)(semaphore);
}

/* -- raw system calls, which Rust's and C++'s standard libraries make ---------------------------------------------- */
static long futex(uint32_t *word, int operation, uint32_t value, const struct timespec *timeout) {
    /* Each process maps a shared word at another address, but at the same place in a page. Mixing up two only wakes more. */
    static char page[4096];
    uint64_t key = operation & FUTEX_PRIVATE_FLAG ? KEY(word) : key_in(NONE, &page[(uintptr_t)word % sizeof page]);
    switch (operation & FUTEX_CMD_MASK) {
    case FUTEX_WAKE:
    case FUTEX_WAKE_BITSET:
        return wake(key, (int)MIN(value, (uint32_t)THREADS_MAX));
    case FUTEX_WAIT:
    case FUTEX_WAIT_BITSET:
        if (*word != value)
            return FAIL(EAGAIN);
        bool is_relative = (operation & FUTEX_CMD_MASK) == FUTEX_WAIT;
        int64_t deadline_ns = !timeout ? NEVER : is_relative ? kernel->now_ns + duration_of(timeout) : deadline_of(timeout);
        return wait_for(key, deadline_ns) ? 0 : FAIL(ETIMEDOUT);
    default:
        panic("a futex operation that is not simulated");
    }
}

EXPORT long syscall(long number, ...) {
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (int i = 0; i < 6; i++)
        a[i] = va_arg(arguments, long);
    va_end(arguments);
    if (IS_SIMULATED && number == SYS_futex)
        return futex((uint32_t *)a[0], (int)a[1], (uint32_t)a[2], (const struct timespec *)a[3]);
    if (IS_SIMULATED && number == SYS_getrandom) {
        fill_with_entropy((void *)a[0], (size_t)a[1]);
        return a[1];
    }
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
