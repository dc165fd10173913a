/* Hosts, and TCP as a program sees it: latency, partial delivery, retransmission with back-off, keepalive and resets.
 *
 * Each end has one timer. When it fires, the end transmits what it has, and learns at once whether that was acknowledged.
 * The timeouts are Linux's defaults, and the keepalive is the one that kudu_storage/rpc/link.py configures.
 */
#include "network.h"

#define RETRANSMIT_NS (200 * MS)
#define RETRANSMIT_NS_MAX (120 * SECOND)
#define RETRANSMITS_MAX 15
#define SYN_RETRANSMITS_MAX 6
#define KEEPALIVE_IDLE_NS (60 * SECOND)
#define KEEPALIVE_INTERVAL_NS (3 * SECOND)
#define KEEPALIVE_PROBES_MAX 10
#define SPLIT_ONE_IN 16
#define FIRST_EPHEMERAL_PORT 32768
#define EPHEMERAL_PORT_COUNT 28000

typedef struct {
    bool is_used;
    int host, process;
    Address address;
} Listener;

typedef struct {
    uint64_t random;
    int64_t latency_ns[HOSTS_MAX];          /* each host adds between half of this and all of it to a packet */
    bool is_cut[HOSTS_MAX][HOSTS_MAX];      /* from, to */
    int end_count, port_count;
    Listener listeners[LISTENERS_MAX];
    int64_t due_ns[2 * CONNECTIONS_MAX];
    End ends[2 * CONNECTIONS_MAX];
    char buffers[2 * CONNECTIONS_MAX][BUFFER_BYTES];
} Network;

static Network *network;

void network_begin(uint64_t seed) {
    network = shared_memory(sizeof(Network));
    network->random = seed;
    kernel->network_due_ns = NEVER;
}

End *end_at(int end) {
    return &network->ends[end];
}

uint16_t free_port(void) {
    return (uint16_t)(FIRST_EPHEMERAL_PORT + network->port_count++ % EPHEMERAL_PORT_COUNT);
}

int host_named(const char *name) {
    for (int host = 0; host < kernel->host_count; host++)
        if (strcmp(kernel->hosts[host].name, name) == 0)
            return host;
    return NONE;
}

/* -- packets ------------------------------------------------------------------------------------------------------- */
static void set_timer(int end, int64_t delay_ns) {
    network->due_ns[end] = delay_ns == NEVER ? NEVER : kernel->now_ns + delay_ns;
    kernel->network_due_ns = MIN(kernel->network_due_ns, network->due_ns[end]);
}

static void transmit_soon(int end) {
    int peer_host = end_at(end ^ 1)->host;
    int64_t most_ns = network->latency_ns[end_at(end)->host] + (peer_host == NONE ? 0 : network->latency_ns[peer_host]);
    set_timer(end, random_between(&network->random, most_ns / 2, most_ns));
}

static void notify(const End *end) {
    if (end->is_open)
        wake_pollers(end->process, end->host);
}

static void forget(int end, int error) {
    End *it = end_at(end);
    it->is_known = it->is_connecting = false;
    it->error = error;
    it->written = it->delivered;
    set_timer(end, NEVER);
    notify(it);
}

/* The host that receives this end's packets, or NONE if they are lost. */
static int destination(int end) {
    End *from = end_at(end);
    uint32_t ip = end_at(end ^ 1)->address.ip;
    if (ip == LOOPBACK)
        return from->host;
    if (from->is_blackholed || kernel->hosts[from->host].ip != from->address.ip)
        return NONE;
    for (int host = 0; host < kernel->host_count; host++)
        if (kernel->hosts[host].ip == ip && kernel->hosts[host].is_up)
            return network->is_cut[from->host][host] ? NONE : host;
    return NONE;
}

static bool is_acknowledged(int end, int host) {
    return host != NONE && !network->is_cut[host][end_at(end)->host];
}

static int listener_for(int host, Address address) {
    for (int listener = 0; listener < LISTENERS_MAX; listener++) {
        Listener *it = &network->listeners[listener];
        if (it->is_used && it->host == host && it->address.port == address.port
            && (!it->address.ip || !address.ip || it->address.ip == address.ip))
            return listener;
    }
    return NONE;
}

static void send_syn(int end) {
    End *client = end_at(end), *server = end_at(end ^ 1);
    int host = destination(end);
    if (!is_acknowledged(end, host)) {
        if (client->retransmit_count == SYN_RETRANSMITS_MAX)
            forget(end, ETIMEDOUT);
        else
            set_timer(end, SECOND << client->retransmit_count++);
        return;
    }
    int listener = listener_for(host, server->address);
    if (listener == NONE) {
        forget(end, ECONNREFUSED);
        return;
    }
    server->host = host;
    server->process = network->listeners[listener].process;
    server->listener = listener;
    server->is_open = server->is_known = true;
    client->is_connecting = false;
    client->retransmit_count = 0;
    client->acknowledged_ns = server->acknowledged_ns = kernel->now_ns;
    notify(client);
    notify(server);
}

static bool has_undelivered(const End *end) {
    return end->delivered < end->written || end->is_shut != end->is_fin_delivered;
}

static void deliver(End *from, End *to) {
    uint32_t size = from->written - from->delivered;
    if (next_random(&network->random) % SPLIT_ONE_IN == 0)
        size -= (uint32_t)(size * (next_random(&network->random) % 256) / 256);
    from->delivered += size;
    from->is_fin_delivered = from->is_shut && from->delivered == from->written;
    notify(to);
}

static void acknowledge(int end) {
    End *it = end_at(end);
    it->retransmit_count = it->probe_count = 0;
    it->acknowledged_ns = kernel->now_ns;
    it->is_unacknowledged = has_undelivered(it);
    if (it->is_unacknowledged)
        transmit_soon(end);
    else if (!it->is_open)
        forget(end, 0);
    else if (it->keeps_alive)
        set_timer(end, KEEPALIVE_IDLE_NS);
}

static void try_again(int end) {
    End *it = end_at(end);
    if (it->retransmit_count == RETRANSMITS_MAX || it->probe_count == KEEPALIVE_PROBES_MAX) {
        forget(end, ETIMEDOUT);
    } else if (it->is_unacknowledged) {
        set_timer(end, MIN(RETRANSMIT_NS << it->retransmit_count, RETRANSMIT_NS_MAX));
        it->retransmit_count++;
    } else if (it->keeps_alive) {
        set_timer(end, KEEPALIVE_INTERVAL_NS);
        it->probe_count++;
    }
}

/* Sends data, a FIN, or else a keepalive probe. */
static void transmit(int end) {
    End *from = end_at(end), *to = end_at(end ^ 1);
    int host = destination(end);
    if (host == to->host && to->is_known && !to->is_open && from->delivered < from->written)
        forget(end ^ 1, 0);
    bool is_reset = host != to->host || !to->is_known;
    if (!is_reset && has_undelivered(from))
        deliver(from, to);
    if (!is_acknowledged(end, host))
        try_again(end);
    else if (is_reset)
        forget(end, ECONNRESET);
    else
        acknowledge(end);
}

static int earliest_end(void) {
    int earliest = 0;
    for (int end = 1; end < network->end_count; end++)
        if (network->due_ns[end] < network->due_ns[earliest])
            earliest = end;
    return earliest;
}

void network_step(void) {
    int end = earliest_end();
    if (network->due_ns[end] <= kernel->now_ns) {
        network->due_ns[end] = NEVER;
        (end_at(end)->is_connecting ? send_syn : transmit)(end);
    }
    kernel->network_due_ns = network->due_ns[earliest_end()];
}

/* -- what sockets do ----------------------------------------------------------------------------------------------- */
bool tcp_has_listener(Address address) {
    return listener_for(MY_HOST, address) != NONE;
}

int tcp_listen(Address address) {
    if (tcp_has_listener(address))
        return FAIL(EADDRINUSE);
    for (int listener = 0; listener < LISTENERS_MAX; listener++)
        if (!network->listeners[listener].is_used) {
            network->listeners[listener] = (Listener){true, MY_HOST, MY_PROCESS, address};
            return listener;
        }
    panic("too many listening sockets");
}

static int queued_end(int listener) {
    for (int end = 1; end < network->end_count; end += 2)
        if (end_at(end)->listener == listener)
            return end;
    return NONE;
}

bool tcp_can_accept(int listener) {
    return queued_end(listener) != NONE;
}

int tcp_accept(int listener) {
    int end = queued_end(listener);
    if (end == NONE)
        return FAIL(EAGAIN);
    end_at(end)->listener = NONE;
    return end;
}

static void send_reset(int end) {
    forget(end, 0);
    if (end_at(end ^ 1)->is_known)
        transmit_soon(end ^ 1);     /* it finds this end unknown, if the network lets it */
}

void tcp_stop_listening(int listener) {
    network->listeners[listener].is_used = false;
    for (int end; (end = tcp_accept(listener)) >= 0;) {
        end_at(end)->is_open = false;
        send_reset(end);
    }
}

static bool is_in_use(int end) {
    return end_at(end)->is_open || end_at(end)->is_known;
}

int tcp_connect(Address peer) {
    int end = 0;
    while (end < network->end_count && (is_in_use(end) || is_in_use(end + 1)))
        end += 2;
    if (end == 2 * CONNECTIONS_MAX)
        panic("too many connections");
    network->end_count = MAX(network->end_count, end + 2);
    Address own = {peer.ip == LOOPBACK ? LOOPBACK : kernel->hosts[MY_HOST].ip, free_port()};
    *end_at(end) = (End){.host = MY_HOST, .process = MY_PROCESS, .listener = NONE, .address = own,
                         .is_connecting = true, .is_open = true, .is_known = true};
    *end_at(end + 1) = (End){.host = NONE, .process = NONE, .listener = NONE, .address = peer};
    set_timer(end + 1, NEVER);
    transmit_soon(end);
    return end;
}

static int take_error(End *end, int otherwise) {
    int error = end->error ?: otherwise;
    end->error = 0;
    return FAIL(error);
}

static void has_more_to_send(int end) {
    End *it = end_at(end);
    if (!it->is_unacknowledged) {
        it->is_unacknowledged = true;
        transmit_soon(end);
    }
}

static bool is_writable(const End *end) {
    return end->written - end->consumed <= BUFFER_BYTES / 2;
}

ssize_t tcp_send(int end, const struct iovec *parts, size_t count) {
    End *it = end_at(end);
    char *buffer = network->buffers[end];
    if (!it->is_known || it->is_shut)
        return take_error(it, EPIPE);
    if (it->is_connecting || it->written - it->consumed == BUFFER_BYTES)
        return FAIL(EAGAIN);
    if (it->consumed) {
        memmove(buffer, buffer + it->consumed, it->written - it->consumed);
        it->written -= it->consumed;
        it->delivered -= it->consumed;
        it->consumed = 0;
    }
    uint32_t before = it->written;
    for (size_t i = 0; i < count; i++) {
        size_t size = MIN(parts[i].iov_len, (size_t)(BUFFER_BYTES - it->written));
        memcpy(buffer + it->written, parts[i].iov_base, size);
        it->written += (uint32_t)size;
    }
    has_more_to_send(end);
    return it->written - before;
}

ssize_t tcp_receive(int end, void *buffer, size_t size) {
    End *it = end_at(end), *peer = end_at(end ^ 1);
    size = MIN(size, (size_t)(peer->delivered - peer->consumed));
    if (!size) {
        if (peer->is_fin_delivered || (!it->is_known && !it->error))
            return 0;
        return take_error(it, EAGAIN);
    }
    bool was_writable = is_writable(peer);
    memcpy(buffer, network->buffers[end ^ 1] + peer->consumed, size);
    peer->consumed += (uint32_t)size;
    if (!was_writable && is_writable(peer))
        notify(peer);
    return (ssize_t)size;
}

uint32_t tcp_events(int end) {
    End *it = end_at(end), *peer = end_at(end ^ 1);
    if (!it->is_known)
        return EPOLLIN | EPOLLOUT | EPOLLHUP | (it->error ? EPOLLERR : 0);
    if (it->is_connecting)
        return 0;
    return (peer->consumed < peer->delivered || peer->is_fin_delivered ? EPOLLIN : 0) | (is_writable(it) ? EPOLLOUT : 0);
}

void tcp_keep_alive(int end) {
    End *it = end_at(end);
    it->keeps_alive = true;
    if (it->is_known && network->due_ns[end] == NEVER)
        set_timer(end, KEEPALIVE_IDLE_NS);
}

void tcp_shut_down(int end) {
    End *it = end_at(end);
    if (it->is_known && !it->is_connecting && !it->is_shut) {
        it->is_shut = true;
        has_more_to_send(end);
    }
}

void tcp_close(int end) {
    End *it = end_at(end), *peer = end_at(end ^ 1);
    it->is_open = false;
    if (!it->is_known)
        return;
    if (it->is_connecting || peer->consumed < peer->delivered) {
        send_reset(end);
        return;
    }
    tcp_shut_down(end);
    if (!it->is_unacknowledged)
        forget(end, 0);
}

void network_close_process(int process) {
    for (int listener = 0; listener < LISTENERS_MAX; listener++)
        if (network->listeners[listener].is_used && network->listeners[listener].process == process)
            tcp_stop_listening(listener);
    for (int end = 0; end < network->end_count; end++)
        if (end_at(end)->is_open && end_at(end)->process == process)
            tcp_close(end);
}

/* -- hosts and faults ---------------------------------------------------------------------------------------------- */
EXPORT int sim_add_host(const char *name) {
    if (kernel->host_count == HOSTS_MAX || strlen(name) >= sizeof kernel->hosts->name)
        panic("too many hosts, or too long a name");
    strcpy(kernel->hosts[kernel->host_count].name, name);
    return kernel->host_count++;
}

/* Connections that use the old address go silent. */
EXPORT void sim_set_ip(int host, uint32_t ip) {
    kernel->hosts[host].ip = ip;
}

EXPORT void sim_boot(int host, int64_t uptime_ns) {
    kernel->hosts[host].is_up = true;
    kernel->hosts[host].booted_ns = kernel->now_ns - uptime_ns;
}

/* The host's connections vanish without a FIN or a reset. Its processes are still to be killed. */
EXPORT void sim_power_off(int host) {
    kernel->hosts[host].is_up = false;
    for (int end = 0; end < network->end_count; end++)
        if (end_at(end)->is_known && end_at(end)->host == host)
            forget(end, 0);
}

EXPORT void sim_set_cut(int from, int to, bool is_cut) {
    network->is_cut[from][to] = is_cut;
}

EXPORT void sim_set_latency(int host, int64_t latency_ns) {
    network->latency_ns[host] = latency_ns;
}

static bool joins(int end, int host, int other) {
    return end_at(end)->is_known && end_at(end)->host == host && end_at(end ^ 1)->host == other;
}

/* The connections between two hosts go silent for good. New ones work. */
EXPORT void sim_blackhole_connections(int host, int other) {
    for (int end = 0; end < network->end_count; end++)
        if (joins(end, host, other))
            end_at(end)->is_blackholed = end_at(end ^ 1)->is_blackholed = true;
}

EXPORT void sim_reset_connections(int host, int other) {
    for (int end = 0; end < network->end_count; end++)
        if (joins(end, host, other) || joins(end, other, host))
            forget(end, ECONNRESET);
}

/* How many connections programs on this host hold open. */
EXPORT int sim_connection_count(int host) {
    int count = 0;
    for (int end = 0; end < network->end_count; end++)
        count += end_at(end)->is_open && end_at(end)->host == host;
    return count;
}
