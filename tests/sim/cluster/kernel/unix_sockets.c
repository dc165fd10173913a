/* Unix stream sockets, by which the processes of one host share a directory.
 *
 * They are real, but never block in the real kernel. A thread that would block waits in the scheduler, as a poller
 * does, and each call that changes a socket wakes the processes at both of its ends.
 */
#include "kernel.h"

#include <fcntl.h>
#include <sys/socket.h>

/* Fixed, so that the machine's default does not decide a run; and small, so that sockets are often full. */
enum { SEND_BUFFER_BYTES = 8192 };

/* Takes a new socket, or -1, and returns it. */
int unix_adopt(int fd) {
    if (fd >= DESCRIPTORS_MAX)
        panic("too many descriptors");
    if (fd >= 0) {
        descriptors[fd] = (Descriptor){.kind = UNIX_SOCKET};
        kernel->processes[MY_PROCESS].has_unix_sockets = true;
        REAL(setsockopt)(fd, SOL_SOCKET, SO_SNDBUF, &(int){SEND_BUFFER_BYTES}, sizeof(int));
    }
    return fd;
}

/* For a change whose other ends are not known: a listener's backlog, or all sockets of a process. */
void unix_wake_all(void) {
    for (int process = 0; process < PROCESSES_MAX; process++)
        if (kernel->processes[process].has_unix_sockets)
            wake_pollers(process, NONE);
}

static void wake_peer(int fd) {
    struct ucred peer;
    if (REAL(getsockopt)(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}))
        return;
    for (int process = 0; process < PROCESSES_MAX; process++) {
        Process *it = &kernel->processes[process];
        if (it->has_unix_sockets && (it->real_pid == peer.pid || process == 0))     /* process 0 has no real_pid */
            wake_pollers(process, NONE);
    }
}

/* After a call that failed: waits for a change and returns true, if the real call would have blocked. */
static bool has_waited(int fd, int flags) {
    if (errno != EAGAIN || flags & MSG_DONTWAIT || fcntl(fd, F_GETFL) & O_NONBLOCK)
        return false;
    wait_for(descriptors_key(MY_PROCESS), NEVER);
    return true;
}

ssize_t unix_send(int fd, const struct msghdr *message, int flags) {
    ssize_t sent;
    count_step();
    maybe_preempt();
    while ((sent = REAL(sendmsg)(fd, message, flags | MSG_DONTWAIT)) < 0)
        if (!has_waited(fd, flags))
            return -1;
    wake_peer(fd);
    count_step();
    return sent;
}

ssize_t unix_receive(int fd, void *buffer, size_t size, int flags) {
    ssize_t received;
    while ((received = REAL(recv)(fd, buffer, size, flags | MSG_DONTWAIT)) < 0)
        if (!has_waited(fd, flags))
            return -1;
    if (received)
        wake_peer(fd);      /* it may wait for room */
    return received;
}
