/* The simulated kernel: a library that is preloaded into Python and replaces the C library's threads, clocks, entropy,
 * sockets and file writes. The servers and the client run on it unchanged.
 *
 * - Exactly one thread of all simulated processes runs at a time, so nothing here needs a lock.
 * - Every choice comes from a generator that the seed initializes, and none depends on an address or on real time.
 * - A simulated socket never reaches the machine's network, and a name is never looked up in the real DNS.
 * - Before sim_begin(), and in threads that it does not know, every function is the C library's own.
 *
 * Functions named sim_* are the interface for Python (__init__.py).
 */
#pragma once
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/types.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))
/* The C library's own function. */
#define REAL(name) ({ static __typeof__(&name) real; real ?: (real = dlsym(RTLD_NEXT, #name)); })
#define FAIL(number) (errno = (number), -1)
#define MIN(a, b) ((a) < (b) ? (a) : (b))
#define MAX(a, b) ((a) > (b) ? (a) : (b))

#define NEVER INT64_MAX
#define US INT64_C(1000)
#define MS (1000 * US)
#define SECOND (1000 * MS)

enum { HOSTS_MAX = 64, PROCESSES_MAX = 128, THREADS_MAX = 2048, DESCRIPTORS_MAX = 16384, EVENTS_MAX = 1024 };
enum { NONE = -1 };

typedef struct {
    char name[32];
    uint32_t ip;                /* in host byte order */
    bool is_up;
    int64_t booted_ns;          /* the monotonic clock counts from here */
    int64_t wall_offset_ns;     /* the wall clock's reading at the simulation's time zero */
} Host;

typedef struct {
    bool is_used, is_paused, has_exited, has_unix_sockets;
    int status;
    pid_t real_pid, pid;
    uint64_t entropy;
} Process;

typedef struct {
    uint32_t has_turn;          /* a futex */
    int process, host;          /* process is NONE in a free slot */
    bool was_woken;
    uint64_t ticket;            /* waiters are woken in this order */
    pthread_t id;
} Thread;

/* In memory that all simulated processes share. */
typedef struct {
    int64_t now_ns;
    int64_t network_due_ns;     /* no packet is due earlier */
    int64_t cpu_of_killed_ns;
    uint64_t random, digest, switch_count, io_call_count;
    uint32_t preempt_one_in;    /* of the mutexes that are taken; 0 never preempts */
    int64_t stall_ns_max;       /* the longest that a runnable thread waits for a CPU */
    int step_countdown, stepped_process;        /* see sim_wait_for_steps() */
    int64_t step_hold_ns;
    int host_count, thread_end, pid_count;
    uint32_t notification_counts[EVENTS_MAX];
    Host hosts[HOSTS_MAX];
    Process processes[PROCESSES_MAX];
    Thread threads[THREADS_MAX];
    /* The scheduler scans these two for every switch, so they are not fields of Thread. */
    int64_t wake_ns[THREADS_MAX];
    uint64_t waits_for[THREADS_MAX];
} Kernel;

typedef struct {
    uint32_t ip;
    uint16_t port;
} Address;

typedef enum { OTHER, NEW_SOCKET, LISTENER, CONNECTED, DISK_FILE, UNIX_SOCKET, SOCK_DIAG } Kind;

/* What this process knows about one of its file descriptors. */
typedef struct {
    Kind kind;
    int index;                  /* of the listener, the connection's end or the disk */
    Address bound;
    bool is_watched;
    int epoll;
    struct epoll_event event;
} Descriptor;

extern Kernel *kernel;
extern __thread int self __attribute__((tls_model("initial-exec")));     /* NONE outside of the simulation */
extern Descriptor descriptors[DESCRIPTORS_MAX];

#define IS_SIMULATED (self != NONE)
#define MY_PROCESS (kernel->threads[self].process)
#define MY_HOST (kernel->threads[self].host)

static inline void count_io_call(void) {
    if (IS_SIMULATED)
        kernel->io_call_count++;
}

static inline Kind kind_of(int fd) {
    return IS_SIMULATED && fd >= 0 && fd < DESCRIPTORS_MAX ? descriptors[fd].kind : OTHER;
}

/* Whether it is a TCP socket, which the real kernel does not know. */
static inline bool is_socket(int fd) {
    Kind kind = kind_of(fd);
    return kind == NEW_SOCKET || kind == LISTENER || kind == CONNECTED;
}

/* What a thread can wait for: an address of its process, its process's descriptors, or a number that Python chooses. */
static inline uint64_t key_in(int process, const volatile void *address) {
    return (uint64_t)(process + 1) << 48 | (uintptr_t)address;
}

static inline uint64_t descriptors_key(int process) {
    return key_in(process, NULL);
}

/* scheduler.c */
_Noreturn void panic(const char *message);
void *shared_memory(size_t size);
uint64_t next_random(uint64_t *state);
int64_t random_between(uint64_t *state, int64_t least, int64_t most);
bool wait_for(uint64_t key, int64_t deadline_ns);       /* false after the deadline */
void sleep_for(int64_t duration_ns);
int wake(uint64_t key, int count);
void wake_pollers(int process, int host);               /* host NONE: those of all hosts */
void maybe_preempt(void);
void count_step(void);
int add_thread(int process, int host);
void start_thread(int thread);
void become(int thread);
void end_thread(void);

/* clock.c */
int64_t deadline_of(const struct timespec *absolute);
int64_t duration_of(const struct timespec *relative);
void fill_with_entropy(void *buffer, size_t size);

/* network.c */
void network_begin(uint64_t seed);
void network_step(void);
void network_close_process(int process);

/* sockets.c */
uint32_t socket_events(int fd);
void socket_close(int fd);

/* unix_sockets.c */
int unix_adopt(int fd);
void unix_wake_all(void);
ssize_t unix_send(int fd, const struct msghdr *message, int flags);
ssize_t unix_receive(int fd, void *buffer, size_t size, int flags);

/* disk.c */
void disk_begin(uint64_t seed);
ssize_t disk_write(int fd, const void *data, size_t size);
