/* TCP between simulated hosts. sockets.c maps the C library's calls to these functions. */
#pragma once
#include "kernel.h"

#include <sys/uio.h>

enum { CONNECTIONS_MAX = 4096, LISTENERS_MAX = 128, BUFFER_BYTES = 256 << 10 };
#define LOOPBACK 0x7f000001

/* One end of a connection. Ends 2n and 2n + 1 belong together, and the even one connects. */
typedef struct {
    int host, process;
    int listener;               /* the one that will accept it; else NONE */
    Address address;
    bool is_connecting;
    bool is_open;               /* a descriptor or a listener's queue refers to it */
    bool is_known;              /* its host's kernel has it; a packet for an unknown end is answered with a reset */
    bool is_blackholed;         /* the network drops its packets, as a firewall that has forgotten it does */
    bool keeps_alive;
    int error;                  /* for the next call */
    /* What it sends: the peer has read its buffer up to `consumed`, and may read up to `delivered`. */
    uint32_t consumed, delivered, written;
    bool is_shut, is_fin_delivered, is_unacknowledged;
    int retransmit_count, probe_count;
    int64_t acknowledged_ns;
} End;

End *end_at(int end);
uint16_t free_port(void);
int host_named(const char *name);                           /* NONE if there is none */
bool tcp_has_listener(Address address);
int tcp_listen(Address address);                            /* a listener, or -1 and errno */
int tcp_accept(int listener);                               /* an end, or -1 and errno */
bool tcp_can_accept(int listener);
void tcp_stop_listening(int listener);
int tcp_connect(Address peer);                              /* an end that is connecting */
ssize_t tcp_send(int end, const struct iovec *parts, size_t count);
ssize_t tcp_receive(int end, void *buffer, size_t size);
uint32_t tcp_events(int end);
void tcp_keep_alive(int end);
void tcp_shut_down(int end);
void tcp_close(int end);
