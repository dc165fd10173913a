/* Preloaded into a program, this stops it right before main() and forks one run of main() for each request.
 *
 * Standard input is a socket of packets. A request is the arguments, each ended by a zero byte; its answer is the wait status
 * of the run. Runs share this process's standard output and error. See fork_server.py.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { REQUEST_BYTES_MAX = 64 << 10 };

typedef int main_fn(int, char **, char **);
typedef int start_fn(main_fn *, int, char **, void *, void *, void *, void *);

static main_fn *real_main;
static char request[REQUEST_BYTES_MAX], *arguments[REQUEST_BYTES_MAX + 1];

static int run(size_t size) {
    int count = 0;
    for (char *at = request; at < request + size; at += strlen(at) + 1)
        arguments[count++] = at;
    close(STDIN_FILENO);
    open("/dev/null", O_RDONLY);
    return real_main(count, arguments, environ);
}

/* Until the run has closed its end of the pipe. If the socket ends first, its owner was killed and cannot end the run. */
static void watch(int alive[2]) {
    struct pollfd ends[] = {{.fd = STDIN_FILENO}, {.fd = alive[0]}};
    close(alive[1]);
    if (poll(ends, 2, -1) > 0 && ends[0].revents)
        killpg(getpid(), SIGKILL);
    close(alive[0]);
}

static int serve(int count, char **words, char **environment) {
    ssize_t size;
    int status, alive[2];
    unsetenv("LD_PRELOAD");     /* programs that a run starts are ordinary ones */
    while ((size = read(STDIN_FILENO, request, sizeof request)) > 0 && pipe2(alive, O_CLOEXEC) == 0) {
        pid_t pid = fork();
        if (pid == 0)
            return run((size_t)size);
        watch(alive);
        if (pid < 0 || waitpid(pid, &status, 0) < 0 || write(STDIN_FILENO, &status, sizeof status) < 0)
            break;
    }
    _exit(0);
}

int __libc_start_main(main_fn *main, int count, char **words, void *init, void *fini, void *loader_fini, void *stack_end) {
    real_main = main;
    return ((start_fn *)dlsym(RTLD_NEXT, "__libc_start_main"))(serve, count, words, init, fini, loader_fini, stack_end);
}
