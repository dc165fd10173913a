/* The C library's sockets and name lookups, for non-blocking TCP over IPv4. unix_sockets.c has the Unix sockets.
 *
 * A simulated socket holds a real descriptor that is never used, so that it counts against the process's limit.
 */
#include "network.h"

#include <arpa/inet.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <sys/eventfd.h>
#include <sys/socket.h>

static int new_descriptor(Kind kind) {
    int fd = eventfd(0, EFD_CLOEXEC);
    if (fd >= DESCRIPTORS_MAX)
        panic("too many descriptors");
    if (fd >= 0)
        descriptors[fd] = (Descriptor){.kind = kind};
    return fd;
}

static Address address_in(const struct sockaddr *address) {
    const struct sockaddr_in *in = (const struct sockaddr_in *)address;
    return (Address){ntohl(in->sin_addr.s_addr), ntohs(in->sin_port)};
}

static int give(const void *value, size_t size, void *result, socklen_t *result_size) {
    if (result) {
        *result_size = (socklen_t)MIN(size, (size_t)*result_size);
        memcpy(result, value, *result_size);
    }
    return 0;
}

static int give_address(Address address, struct sockaddr *result, socklen_t *size) {
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_port = htons(address.port), .sin_addr = {htonl(address.ip)}};
    return give(&in, sizeof in, result, size);
}

uint32_t socket_events(int fd) {
    Descriptor *it = &descriptors[fd];
    return it->kind == CONNECTED ? tcp_events(it->index)
         : it->kind == LISTENER ? (tcp_can_accept(it->index) ? EPOLLIN : 0)
         : EPOLLHUP;
}

void socket_close(int fd) {
    if (descriptors[fd].kind == CONNECTED)
        tcp_close(descriptors[fd].index);
    else if (descriptors[fd].kind == LISTENER)
        tcp_stop_listening(descriptors[fd].index);
    else if (descriptors[fd].kind == UNIX_SOCKET)
        unix_wake_all();
}

/* -- connecting ---------------------------------------------------------------------------------------------------- */
EXPORT int socket(int family, int type, int protocol) {
    if (!IS_SIMULATED)
        return REAL(socket)(family, type, protocol);
    if (family == AF_UNIX)
        return unix_adopt(REAL(socket)(family, type, protocol));
    if (family == AF_NETLINK && protocol == NETLINK_SOCK_DIAG)
        return new_descriptor(SOCK_DIAG);
    if (family == AF_INET && (type & ~(SOCK_CLOEXEC | SOCK_NONBLOCK)) == SOCK_DGRAM)
        return new_descriptor(OTHER);       /* Every call on it fails, also those that ask for the machine's interfaces. */
    if (family != AF_INET || (type & ~(SOCK_CLOEXEC | SOCK_NONBLOCK)) != SOCK_STREAM)
        return FAIL(EAFNOSUPPORT);
    return new_descriptor(NEW_SOCKET);
}

EXPORT int bind(int fd, __CONST_SOCKADDR_ARG address, socklen_t size) {
    if (!is_socket(fd))
        return REAL(bind)(fd, address, size);
    Address wanted = address_in(address.__sockaddr__);
    if (wanted.ip && wanted.ip != LOOPBACK && wanted.ip != kernel->hosts[MY_HOST].ip)
        return FAIL(EADDRNOTAVAIL);
    if (tcp_has_listener(wanted))
        return FAIL(EADDRINUSE);
    descriptors[fd].bound = (Address){wanted.ip, wanted.port ?: free_port()};
    return 0;
}

EXPORT int listen(int fd, int backlog) {
    if (!is_socket(fd))
        return REAL(listen)(fd, backlog);
    if (kind_of(fd) == LISTENER)
        return 0;
    if ((descriptors[fd].index = tcp_listen(descriptors[fd].bound)) < 0)
        return -1;
    descriptors[fd].kind = LISTENER;
    return 0;
}

EXPORT int accept4(int fd, __SOCKADDR_ARG address, socklen_t *size, int flags) {
    if (kind_of(fd) == UNIX_SOCKET)
        return unix_adopt(REAL(accept4)(fd, address, size, flags));
    if (kind_of(fd) != LISTENER)
        return REAL(accept4)(fd, address, size, flags);
    if (!tcp_can_accept(descriptors[fd].index))
        return FAIL(EAGAIN);
    int accepted = new_descriptor(CONNECTED);
    if (accepted >= 0) {
        int end = descriptors[accepted].index = tcp_accept(descriptors[fd].index);
        descriptors[accepted].bound = end_at(end)->address;
        give_address(end_at(end ^ 1)->address, address.__sockaddr__, size);
    }
    return accepted;
}

EXPORT int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t size) {
    if (kind_of(fd) == UNIX_SOCKET)
        unix_wake_all();
    if (!is_socket(fd))
        return REAL(connect)(fd, address, size);
    Descriptor *it = &descriptors[fd];
    if (it->kind != NEW_SOCKET)
        return FAIL(EISCONN);
    it->kind = CONNECTED;
    it->index = tcp_connect(address_in(address.__sockaddr__));
    it->bound = end_at(it->index)->address;
    return FAIL(EINPROGRESS);
}

EXPORT int shutdown(int fd, int how) {
    if (kind_of(fd) == UNIX_SOCKET)
        unix_wake_all();
    if (!is_socket(fd))
        return REAL(shutdown)(fd, how);
    if (kind_of(fd) != CONNECTED || !end_at(descriptors[fd].index)->is_known)
        return FAIL(ENOTCONN);
    if (how != SHUT_RD)
        tcp_shut_down(descriptors[fd].index);
    return 0;
}

/* -- addresses and options ----------------------------------------------------------------------------------------- */
EXPORT int getsockname(int fd, __SOCKADDR_ARG address, socklen_t *size) {
    return is_socket(fd) ? give_address(descriptors[fd].bound, address.__sockaddr__, size)
                         : REAL(getsockname)(fd, address, size);
}

EXPORT int getpeername(int fd, __SOCKADDR_ARG address, socklen_t *size) {
    if (!is_socket(fd))
        return REAL(getpeername)(fd, address, size);
    int end = descriptors[fd].index;
    if (kind_of(fd) != CONNECTED || !end_at(end)->is_known || end_at(end)->is_connecting)
        return FAIL(ENOTCONN);
    return give_address(end_at(end ^ 1)->address, address.__sockaddr__, size);
}

EXPORT int setsockopt(int fd, int level, int name, const void *value, socklen_t size) {
    if (!is_socket(fd))
        return REAL(setsockopt)(fd, level, name, value, size);
    if (kind_of(fd) == CONNECTED && level == SOL_SOCKET && name == SO_KEEPALIVE && *(const int *)value)
        tcp_keep_alive(descriptors[fd].index);
    return 0;
}

EXPORT int getsockopt(int fd, int level, int name, void *value, socklen_t *size) {
    if (!is_socket(fd))
        return REAL(getsockopt)(fd, level, name, value, size);
    End *end = kind_of(fd) == CONNECTED ? end_at(descriptors[fd].index) : NULL;
    if (end && level == IPPROTO_TCP && name == TCP_INFO) {
        struct tcp_info info = {
            .tcpi_retransmits = (uint8_t)end->retransmit_count, .tcpi_probes = (uint8_t)end->probe_count,
            .tcpi_last_ack_recv = (uint32_t)((kernel->now_ns - end->acknowledged_ns) / MS)};
        return give(&info, sizeof info, value, size);
    }
    if (level != SOL_SOCKET || (name != SO_ERROR && name != SO_TYPE))
        return FAIL(ENOPROTOOPT);
    int number = name == SO_TYPE ? SOCK_STREAM : end ? end->error : 0;
    if (end && name == SO_ERROR)
        end->error = 0;
    return give(&number, sizeof number, value, size);
}

/* -- bytes --------------------------------------------------------------------------------------------------------- */
EXPORT ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
    count_io_call();
    if (kind_of(fd) == UNIX_SOCKET)
        return unix_send(fd, message, flags);
    if (!is_socket(fd))
        return REAL(sendmsg)(fd, message, flags);
    return kind_of(fd) == CONNECTED ? tcp_send(descriptors[fd].index, message->msg_iov, message->msg_iovlen)
                                    : FAIL(ENOTCONN);
}

EXPORT ssize_t send(int fd, const void *data, size_t size, int flags) {
    if (kind_of(fd) == SOCK_DIAG)
        return (ssize_t)size;
    if (is_socket(fd) || kind_of(fd) == UNIX_SOCKET)
        return sendmsg(fd, &(struct msghdr){.msg_iov = &(struct iovec){(void *)data, size}, .msg_iovlen = 1}, flags);
    if (IS_SIMULATED)
        wake_pollers(MY_PROCESS, NONE);     /* asyncio wakes its loop through a socket pair */
    return REAL(send)(fd, data, size, flags);
}

/* The response to any question about a socket: all simulated processes have one user. */
static ssize_t describe_socket(void *buffer, socklen_t size) {
    struct { struct nlmsghdr header; struct inet_diag_msg found; } response = {
        {.nlmsg_len = sizeof response, .nlmsg_type = SOCK_DIAG_BY_FAMILY},
        {.idiag_state = TCP_ESTABLISHED, .idiag_uid = geteuid(), .idiag_inode = 1}};
    give(&response, sizeof response, buffer, &size);
    return size;
}

EXPORT ssize_t recv(int fd, void *buffer, size_t size, int flags) {
    if (kind_of(fd) == SOCK_DIAG)
        return describe_socket(buffer, (socklen_t)size);
    count_io_call();
    if (kind_of(fd) == UNIX_SOCKET)
        return unix_receive(fd, buffer, size, flags);
    if (!is_socket(fd))
        return REAL(recv)(fd, buffer, size, flags);
    return kind_of(fd) == CONNECTED ? tcp_receive(descriptors[fd].index, buffer, size) : FAIL(ENOTCONN);
}

/* What programs that are built with _FORTIFY_SOURCE call. */
EXPORT ssize_t __recv_chk(int fd, void *buffer, size_t size, size_t capacity, int flags) {
    return recv(fd, buffer, MIN(size, capacity), flags);
}

/* -- names --------------------------------------------------------------------------------------------------------- */
EXPORT int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    if (!IS_SIMULATED)
        return REAL(getaddrinfo)(name, service, hints, result);
    struct addrinfo numeric = hints ? *hints : (struct addrinfo){0};
    char text[INET_ADDRSTRLEN];
    if (name && !(numeric.ai_flags & AI_NUMERICHOST)) {
        int host = host_named(name);
        uint32_t ip = htonl(host != NONE ? kernel->hosts[host].ip : LOOPBACK);
        if (host != NONE || strcmp(name, "localhost") == 0)
            name = inet_ntop(AF_INET, &ip, text, sizeof text);
    }
    numeric.ai_family = AF_INET;
    numeric.ai_flags = (numeric.ai_flags | AI_NUMERICHOST) & ~AI_ADDRCONFIG;
    return REAL(getaddrinfo)(name, service, &numeric, result);
}

EXPORT int gethostbyaddr_r(const void *address, socklen_t size, int family, struct hostent *entry, char *buffer,
                           size_t capacity, struct hostent **result, int *error) {
    if (!IS_SIMULATED)
        return REAL(gethostbyaddr_r)(address, size, family, entry, buffer, capacity, result, error);
    *result = NULL;
    *error = h_errno = HOST_NOT_FOUND;
    return 0;
}

EXPORT int gethostname(char *name, size_t size) {
    if (!IS_SIMULATED)
        return REAL(gethostname)(name, size);
    snprintf(name, size, "%s", kernel->hosts[MY_HOST].name);
    return 0;
}

EXPORT int __gethostname_chk(char *name, size_t size, size_t capacity) {
    return gethostname(name, MIN(size, capacity));
}
