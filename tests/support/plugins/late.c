/* Preloaded into the tests, this lets each thread but the main one rest when it begins and when it is woken. See late.py.
 *
 * Our native threads wait on conditions, Python's on semaphores. Python's rest on no condition: the GIL is one.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { REST_US = 8000 };

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

struct start {
    void *(*function)(void *);
    void *argument;
    bool is_native;
};

static atomic_int rests_left[2];    /* by is_native, so that busy threads of one kind leave some for the other */
static pid_t process;               /* children of a fork do not rest */
static __thread bool is_native;

void late_allow(int rests) {
    rests_left[false] = rests_left[true] = rests;
    process = getpid();
}

/* `held` is free meanwhile, as it is while a thread that was woken waits for a processor. */
static void rest(pthread_mutex_t *held) {
    int error = errno;
    if (rests_left[is_native] <= 0 || getpid() != process || syscall(SYS_gettid) == process) return;
    rests_left[is_native]--;
    if (held) pthread_mutex_unlock(held);
    usleep(REST_US);
    if (held) pthread_mutex_lock(held);
    errno = error;
}

static void *begin(void *given) {
    struct start start = *(struct start *)given;
    free(given);
    is_native = start.is_native;
    rest(NULL);
    return start.function(start.argument);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*function)(void *), void *argument) {
    REAL(pthread_create);
    Dl_info found;
    struct start *start = malloc(sizeof *start);
    if (!start) return EAGAIN;
    *start = (struct start){function, argument, dladdr(function, &found) && strstr(found.dli_fname, "/_native/")};
    int status = real(thread, attributes, begin, start);
    if (status) free(start);
    return status;
}

int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
    REAL(pthread_cond_wait);
    int status = real(condition, mutex);
    if (is_native) rest(mutex);
    return status;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *until) {
    REAL(pthread_cond_timedwait);
    int status = real(condition, mutex, until);
    if (is_native) rest(mutex);
    return status;
}

int sem_wait(sem_t *semaphore) {
    REAL(sem_wait);
    int status = real(semaphore);
    rest(NULL);
    return status;
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *until) {
    REAL(sem_clockwait);
    int status = real(semaphore, clock, until);
    rest(NULL);
    return status;
}
