/* Decides which thread of which process runs, and advances the time when none can. */
#include "kernel.h"

#include <linux/futex.h>
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#define SWITCH_NS (2 * US)
#define WAKE_NS_MAX (100 * US)
#define STALL_ONE_IN 200
/* Above the kernel's highest pid, so that a signal sent to a simulated pid cannot reach a real process. */
#define FIRST_PID 5000000
#define PANIC_STATUS 70

Kernel *kernel;
__thread int self = NONE;
static int thread_of_next_fork = NONE;

void panic(const char *message) {
    dprintf(STDERR_FILENO, "the simulated kernel cannot go on: %s\n", message);
    struct sigaction action;
    if (sigaction(SIGRTMIN, NULL, &action) == 0 && action.sa_handler != SIG_DFL)
        raise(SIGRTMIN);    /* pytest then prints the stacks of all threads (support/plugins/timeouts.py) */
    kill(0, SIGKILL);       /* the simulation has a process group of its own */
    _exit(PANIC_STATUS);
}

void *shared_memory(size_t size) {
    void *memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (memory == MAP_FAILED)
        panic("out of memory");
    return memory;
}

/* SplitMix64. */
uint64_t next_random(uint64_t *state) {
    uint64_t z = *state += 0x9e3779b97f4a7c15;
    z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9;
    z = (z ^ z >> 27) * 0x94d049bb133111eb;
    return z ^ z >> 31;
}

int64_t random_between(uint64_t *state, int64_t least, int64_t most) {
    return least + (int64_t)(next_random(state) % (uint64_t)(most - least + 1));
}

/* -- switching ----------------------------------------------------------------------------------------------------- */
static void await_turn(void) {
    uint32_t *has_turn = &kernel->threads[self].has_turn;
    while (!__atomic_exchange_n(has_turn, 0, __ATOMIC_ACQUIRE))
        REAL(syscall)(SYS_futex, has_turn, FUTEX_WAIT, 0, NULL);
}

static void give_turn(int thread) {
    uint32_t *has_turn = &kernel->threads[thread].has_turn;
    __atomic_store_n(has_turn, 1, __ATOMIC_RELEASE);
    REAL(syscall)(SYS_futex, has_turn, FUTEX_WAKE, 1);
}

static int earliest_thread(void) {
    int earliest = NONE;
    int64_t earliest_ns = NEVER;
    for (int thread = 0; thread < kernel->thread_end; thread++)
        if (kernel->wake_ns[thread] < earliest_ns && !kernel->processes[kernel->threads[thread].process].is_paused)
            earliest_ns = kernel->wake_ns[earliest = thread];
    return earliest;
}

/* Delivers the packets that are due first, and moves the time to where the returned thread runs. */
static int next_thread(void) {
    for (;;) {
        int thread = earliest_thread();
        int64_t wake_ns = thread == NONE ? NEVER : kernel->wake_ns[thread];
        if (kernel->network_due_ns < wake_ns) {
            kernel->now_ns = MAX(kernel->now_ns, kernel->network_due_ns);
            network_step();
            continue;
        }
        if (thread == NONE)
            panic("all threads wait without a deadline");
        kernel->now_ns = MAX(kernel->now_ns, wake_ns) + SWITCH_NS;
        kernel->wake_ns[thread] = NEVER;
        kernel->waits_for[thread] = 0;
        kernel->switch_count++;
        kernel->digest = (kernel->digest ^ (uint64_t)(kernel->now_ns + thread)) * 0x100000001b3;
        return thread;
    }
}

bool wait_for(uint64_t key, int64_t deadline_ns) {
    int saved_errno = errno;
    Thread *me = &kernel->threads[self];
    me->was_woken = false;
    me->ticket = kernel->switch_count;
    kernel->waits_for[self] = key;
    kernel->wake_ns[self] = deadline_ns;
    int next = next_thread();
    if (next != self) {
        give_turn(next);
        await_turn();
    }
    errno = saved_errno;
    return me->was_woken;
}

void sleep_for(int64_t duration_ns) {
    wait_for(0, kernel->now_ns + duration_ns);
}

static int64_t wait_for_cpu_ns(void) {
    bool stalls = next_random(&kernel->random) % STALL_ONE_IN == 0;
    return random_between(&kernel->random, 0, stalls ? kernel->stall_ns_max : WAKE_NS_MAX);
}

void start_thread(int thread) {
    int64_t runs_at_ns = kernel->now_ns + wait_for_cpu_ns();
    kernel->threads[thread].was_woken = true;
    kernel->waits_for[thread] = 0;
    kernel->wake_ns[thread] = MIN(kernel->wake_ns[thread], runs_at_ns);
}

int wake(uint64_t key, int count) {
    int woken = 0;
    for (; woken < count; woken++) {
        int first = NONE;
        for (int thread = 0; thread < kernel->thread_end; thread++)
            if (kernel->waits_for[thread] == key
                && (first == NONE || kernel->threads[thread].ticket < kernel->threads[first].ticket))
                first = thread;
        if (first == NONE)
            break;
        start_thread(first);
    }
    return woken;
}

void wake_pollers(int process, int host) {
    uint64_t key = descriptors_key(process);
    for (int thread = 0; thread < kernel->thread_end; thread++)
        if (kernel->waits_for[thread] == key && (host == NONE || kernel->threads[thread].host == host))
            start_thread(thread);
}

void maybe_preempt(void) {
    if (kernel->preempt_one_in && next_random(&kernel->random) % kernel->preempt_one_in == 0)
        sleep_for(wait_for_cpu_ns());
}

/* A step is what another process can notice: a send on a Unix socket, or a change or sync of a file. */
void count_step(void) {
    if (kernel->step_countdown && --kernel->step_countdown == 0) {
        kernel->stepped_process = MY_PROCESS;
        wake(key_in(NONE, &kernel->step_countdown), THREADS_MAX);
        sleep_for(kernel->stall_ns_max + kernel->step_hold_ns);
    }
}

/* -- threads ------------------------------------------------------------------------------------------------------- */
int add_thread(int process, int host) {
    int thread = 0;
    while (thread < kernel->thread_end && kernel->threads[thread].process != NONE)
        thread++;
    if (thread == THREADS_MAX)
        panic("too many threads");
    kernel->thread_end = MAX(kernel->thread_end, thread + 1);
    kernel->threads[thread] = (Thread){.process = process, .host = host};
    kernel->wake_ns[thread] = NEVER;
    return thread;
}

static void remove_thread(int thread) {
    kernel->threads[thread].process = NONE;
    kernel->wake_ns[thread] = NEVER;
    kernel->waits_for[thread] = 0;
}

/* In a new thread or a forked child, before it does anything else. */
void become(int thread) {
    self = thread;
    await_turn();
}

void end_thread(void) {
    wake(key_in(MY_PROCESS, (void *)kernel->threads[self].id), THREADS_MAX);
    remove_thread(self);
    int next = next_thread();
    self = NONE;
    give_turn(next);
}

/* -- processes ----------------------------------------------------------------------------------------------------- */
static int add_process(void) {
    for (int process = 0; process < PROCESSES_MAX; process++)
        if (!kernel->processes[process].is_used) {
            kernel->processes[process] = (Process){
                .is_used = true, .pid = FIRST_PID + kernel->pid_count++, .entropy = next_random(&kernel->random)};
            return process;
        }
    panic("too many processes");
}

static void after_fork(void) {
    int thread = thread_of_next_fork;
    self = thread_of_next_fork = NONE;
    if (thread != NONE)
        become(thread);
}

/* Reserves a process for the child of this process's next fork(). The child waits for sim_start_process(). */
EXPORT int sim_prepare_fork(int host) {
    int process = add_process();
    thread_of_next_fork = add_thread(process, host);
    return process;
}

EXPORT void sim_start_process(int process, pid_t real_pid) {
    kernel->processes[process].real_pid = real_pid;
    start_thread(thread_of_next_fork);
    thread_of_next_fork = NONE;
}

static uint64_t exit_key(int process) {
    return key_in(process, (void *)1);
}

/* Stops all threads of this process. It keeps its files and sockets until sim_kill(). */
EXPORT _Noreturn void sim_exit(int status) {
    Process *process = &kernel->processes[MY_PROCESS];
    process->is_paused = process->has_exited = true;
    process->status = status;
    wake(exit_key(MY_PROCESS), THREADS_MAX);
    for (;;)
        wait_for(0, NEVER);
}

/* Returns the exit status, or minus the number of the signal that ended the process. */
EXPORT int sim_wait_for_exit(int process) {
    while (!kernel->processes[process].has_exited)
        wait_for(exit_key(process), NEVER);
    return kernel->processes[process].status;
}

static int64_t cpu_ns_of(pid_t real_pid) {
    clockid_t clock;
    struct timespec used;
    return clock_getcpuclockid(real_pid, &clock) || REAL(clock_gettime)(clock, &used) ? 0 : duration_of(&used);
}

/* The real CPU time of all processes so far. */
EXPORT int64_t sim_cpu_ns(void) {
    int64_t total_ns = kernel->cpu_of_killed_ns + cpu_ns_of(0);
    for (int process = 0; process < PROCESSES_MAX; process++)
        if (kernel->processes[process].real_pid)
            total_ns += cpu_ns_of(kernel->processes[process].real_pid);
    return total_ns;
}

/* Returns when the real process is gone, and its file locks with it. Its parent must ignore SIGCHLD. */
EXPORT void sim_kill(int index) {
    Process *process = &kernel->processes[index];
    if (!process->has_exited) {
        process->has_exited = true;
        process->status = -SIGKILL;
        wake(exit_key(index), THREADS_MAX);
    }
    if (!process->real_pid)
        return;
    kernel->cpu_of_killed_ns += cpu_ns_of(process->real_pid);
    while (kill(process->real_pid, SIGKILL) == 0)
        REAL(usleep)(200);
    process->real_pid = 0;
    for (int thread = 0; thread < kernel->thread_end; thread++)
        if (kernel->threads[thread].process == index)
            remove_thread(thread);
    network_close_process(index);
    if (process->has_unix_sockets)
        unix_wake_all();
    process->has_unix_sockets = false;
}

EXPORT void sim_release_process(int process) {
    kernel->processes[process].is_used = false;
}

EXPORT void sim_set_paused(int process, bool is_paused) {
    kernel->processes[process].is_paused = is_paused || kernel->processes[process].has_exited;
}

EXPORT int sim_thread_count(int process) {
    int count = 0;
    for (int thread = 0; thread < kernel->thread_end; thread++)
        count += kernel->threads[thread].process == process;
    return count;
}

EXPORT pid_t getpid(void) {
    return IS_SIMULATED ? kernel->processes[MY_PROCESS].pid : REAL(getpid)();
}

/* A process that crashed would never give up its turn. */
static void on_crash(int number) {
    if (!IS_SIMULATED || MY_PROCESS == 0)
        panic(strsignal(number));
    sim_exit(-number);
}

/* -- the rest of the interface ------------------------------------------------------------------------------------- */
__attribute__((constructor)) static void install(void) {
    pthread_atfork(NULL, NULL, after_fork);     /* before the handlers of other libraries, which take locks */
}

/* Makes the calling thread, which must be the only one, the first thread of process 0 on host 0. */
EXPORT void sim_begin(uint64_t seed, uint32_t preempt_one_in, int64_t stall_ns_max) {
    kernel = shared_memory(sizeof(Kernel));
    kernel->random = seed;
    kernel->preempt_one_in = preempt_one_in;
    kernel->stall_ns_max = stall_ns_max;
    network_begin(next_random(&kernel->random));
    disk_begin(next_random(&kernel->random));
    const int crashes[] = {SIGSEGV, SIGBUS, SIGABRT, SIGFPE, SIGILL};
    for (size_t i = 0; i < sizeof crashes / sizeof *crashes; i++)
        signal(crashes[i], on_crash);
    self = add_thread(add_process(), 0);
}

/* Events that threads of different processes share. Numbers begin at 1. A waiter reads the count, checks its
 * condition, and then waits unless the count has changed. */
EXPORT uint32_t sim_notification_count(uint32_t number) {
    return kernel->notification_counts[number % EVENTS_MAX];
}

EXPORT void sim_wait(uint32_t number, uint32_t seen_count) {
    if (sim_notification_count(number) == seen_count)
        wait_for(number, NEVER);
}

EXPORT void sim_notify(uint32_t number) {
    kernel->notification_counts[number % EVENTS_MAX]++;
    wake(number, THREADS_MAX);
}

/* Waits for so many steps, and returns the process that took the last one, or NONE after the timeout. The thread that
 * took it stands still for `hold_ns`, with all its locks. */
EXPORT int sim_wait_for_steps(int count, int64_t hold_ns, int64_t timeout_ns) {
    kernel->step_countdown = count;
    kernel->step_hold_ns = hold_ns;
    kernel->stepped_process = NONE;
    wait_for(key_in(NONE, &kernel->step_countdown), kernel->now_ns + timeout_ns);
    kernel->step_countdown = 0;
    return kernel->stepped_process;
}

EXPORT void sim_set_preemption(uint32_t one_in) {
    kernel->preempt_one_in = one_in;
}

/* Until sim_reenter(), the calling thread uses the real kernel. It keeps the turn, so the simulation stands still. */
EXPORT int sim_leave(void) {
    int thread = self;
    self = NONE;
    return thread;
}

EXPORT void sim_reenter(int thread) {
    self = thread;
}

/* The calling thread, and the threads that it starts from now on, have this host's clock and address. */
EXPORT void sim_move_thread(int host) {
    MY_HOST = host;
}

/* Differs between two runs as soon as any thread ran at another time. */
EXPORT uint64_t sim_digest(void) {
    return kernel->digest;
}

EXPORT uint64_t sim_io_call_count(void) {
    return kernel->io_call_count;
}

EXPORT uint64_t sim_switch_count(void) {
    return kernel->switch_count;
}
