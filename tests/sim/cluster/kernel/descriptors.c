/* The calls that apply to descriptors of all kinds: polling, write() and close().
 *
 * Event descriptors and socket pairs are real. Only a thread of the same process can make them readable, so a write to
 * one wakes that process's pollers, which then ask the real kernel.
 */
#include "kernel.h"

#include <poll.h>
#include <stdio.h>
#include <sys/eventfd.h>
#include <sys/uio.h>

Descriptor descriptors[DESCRIPTORS_MAX];
static int watched_end;     /* no socket at or above it is in an epoll set */

/* Evaluates `ready`, a count of descriptors, until it is not zero or the time is up. Other threads get a turn even
 * without a timeout, or a busy loop would stop the time. */
#define WAIT_UNTIL_READY(ready, timeout_ms) ({ \
    int64_t deadline_ns = (timeout_ms) < 0 ? NEVER : kernel->now_ns + (timeout_ms) * MS; \
    int count = (ready); \
    if (!count) \
        do \
            wait_for(descriptors_key(MY_PROCESS), deadline_ns); \
        while ((timeout_ms) && !(count = (ready)) && kernel->now_ns < deadline_ns); \
    count; })

EXPORT int epoll_ctl(int epoll, int operation, int fd, struct epoll_event *event) {
    count_io_call();
    if (!is_socket(fd))
        return REAL(epoll_ctl)(epoll, operation, fd, event);
    Descriptor *it = &descriptors[fd];
    if (it->is_watched == (operation == EPOLL_CTL_ADD))
        return FAIL(it->is_watched ? EEXIST : ENOENT);
    if ((it->is_watched = operation != EPOLL_CTL_DEL)) {
        it->epoll = epoll;
        it->event = *event;
        watched_end = MAX(watched_end, fd + 1);
    }
    return 0;
}

static int ready_in(int epoll, struct epoll_event *events, int capacity) {
    int count = REAL(epoll_wait)(epoll, events, capacity, 0);
    for (int fd = 0; fd < watched_end && count >= 0 && count < capacity; fd++) {
        Descriptor *it = &descriptors[fd];
        if (!it->is_watched || it->epoll != epoll)
            continue;
        uint32_t ready = socket_events(fd) & (it->event.events | EPOLLERR | EPOLLHUP);
        if (ready)
            events[count++] = (struct epoll_event){ready, it->event.data};
    }
    return count;
}

EXPORT int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
    count_io_call();
    if (!IS_SIMULATED)
        return REAL(epoll_wait)(epoll, events, capacity, timeout_ms);
    return WAIT_UNTIL_READY(ready_in(epoll, events, capacity), timeout_ms);
}

static int ready_among(struct pollfd *fds, nfds_t size) {
    int count = 0;
    for (struct pollfd *it = fds; it < fds + size; it++) {
        if (is_socket(it->fd))      /* poll and epoll have the same bits */
            it->revents = (short)(socket_events(it->fd) & ((uint32_t)it->events | POLLERR | POLLHUP));
        else
            REAL(poll)(it, 1, 0);
        count += it->revents != 0;
    }
    return count;
}

EXPORT int poll(struct pollfd *fds, nfds_t size, int timeout_ms) {
    count_io_call();
    if (!IS_SIMULATED)
        return REAL(poll)(fds, size, timeout_ms);
    return WAIT_UNTIL_READY(ready_among(fds, size), timeout_ms);
}

/* Python's select.poll() calls this. */
EXPORT int ppoll(struct pollfd *fds, nfds_t size, const struct timespec *timeout, const sigset_t *mask) {
    count_io_call();
    if (!IS_SIMULATED)
        return REAL(ppoll)(fds, size, timeout, mask);
    int64_t timeout_ms = timeout ? (duration_of(timeout) + MS - 1) / MS : -1;
    return WAIT_UNTIL_READY(ready_among(fds, size), timeout_ms);
}

/* What programs that are built with _FORTIFY_SOURCE call. */
EXPORT int __poll_chk(struct pollfd *fds, nfds_t size, int timeout_ms, size_t capacity) {
    return poll(fds, MIN(size, capacity / sizeof *fds), timeout_ms);
}

EXPORT int __ppoll_chk(struct pollfd *fds, nfds_t size, const struct timespec *timeout, const sigset_t *mask,
                       size_t capacity) {
    return ppoll(fds, MIN(size, capacity / sizeof *fds), timeout, mask);
}

/* The standard error of all processes is the timeline. Each write gets the simulation's time and the host's name. */
static ssize_t write_to_timeline(const void *data, size_t size) {
    char prefix[64];
    int length = snprintf(prefix, sizeof prefix, "%ld.%06ld %s ", (long)(kernel->now_ns / SECOND),
                          (long)(kernel->now_ns % SECOND / US), kernel->hosts[MY_HOST].name);
    struct iovec parts[] = {{prefix, (size_t)length}, {(void *)data, size}};
    bool is_inside_line = ((const char *)data)[size - 1] != '\n';
    static bool was_inside_line;
    writev(STDERR_FILENO, parts + was_inside_line, 2 - was_inside_line);
    was_inside_line = is_inside_line;
    return (ssize_t)size;
}

EXPORT ssize_t write(int fd, const void *data, size_t size) {
    count_io_call();
    if (kind_of(fd) == DISK_FILE)
        return disk_write(fd, data, size);
    if (IS_SIMULATED && fd == STDERR_FILENO)
        return size ? write_to_timeline(data, size) : 0;
    if (IS_SIMULATED && size <= sizeof(eventfd_t))
        wake_pollers(MY_PROCESS, NONE);
    return REAL(write)(fd, data, size);
}

EXPORT int eventfd_write(int fd, eventfd_t value) {
    return write(fd, &value, sizeof value) == sizeof value ? 0 : -1;
}

EXPORT int close(int fd) {
    count_io_call();
    /* A socket may outlive the epoll set that watches it, and the next set may get the same number. */
    for (int watched = 0; IS_SIMULATED && watched < watched_end; watched++)
        if (descriptors[watched].epoll == fd)
            descriptors[watched].is_watched = false;
    if (kind_of(fd) != OTHER) {
        socket_close(fd);
        descriptors[fd] = (Descriptor){.kind = OTHER};
    }
    return REAL(close)(fd);
}
