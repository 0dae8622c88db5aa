// The least that any broker must do for the flood of Everyday.java, with acks=all, three replicas and fsync. It shows what a machine
// allows: see `everyday.py --floor`.
//
// usage: floor NODE DIRECTORY PARTITIONS PORT_0 PORT_1 PORT_2
//
// Each node checks the CRC of each batch, and the leader also decompresses lz4. A request is acknowledged once all three nodes have
// synced it to their journals. Each partition also goes to a file of its own, 256 KiB at a time.
// This is no broker: it cannot read, recover or fail over, and all topics share their partitions. It trusts its clients, so it listens
// on loopback only.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <lz4.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stddef.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <unistd.h>

#include "floor_wire.h"

#ifdef __aarch64__
#pragma GCC target("+crc")
#include <arm_acle.h>
#define crc32c_word __crc32cd
#define crc32c_byte __crc32cb
#else
#pragma GCC target("sse4.2")
#include <nmmintrin.h>
#define crc32c_word _mm_crc32_u64
#define crc32c_byte _mm_crc32_u8
#endif

enum { NODES = 3, WAITERS_MAX = 4096, EVENTS_MAX = 64 };
constexpr size_t JOURNAL_BYTES = 64 << 20;
constexpr size_t SEGMENT_WRITE_BYTES = 256 << 10;
constexpr size_t RECEIVE_BYTES = 1 << 20;

// Where the fields of a record batch begin.
enum { CRC_AT = 17, ATTRIBUTES_AT = 21, RECORD_COUNT_AT = 57, RECORDS_AT = 61 };
enum { CODEC_MASK = 7, CODEC_LZ4 = 3 };
// The frames of Java's producer have no optional fields.
constexpr size_t LZ4_HEADER_BYTES = 7;
constexpr size_t LZ4_BLOCK_BYTES = 64 << 10;
constexpr uint32_t LZ4_UNCOMPRESSED = 1u << 31;

struct connection {
    int fd;
    bool is_blocked;
    struct buffer in, out;
};

// A response that must wait until the journal is durable up to `position`. `sequence` counts the leader's requests.
struct waiter {
    struct connection *to;
    struct buffer response;
    uint64_t sequence, position;
};

struct queue {
    struct waiter items[WAITERS_MAX];
    uint64_t head, tail;
};

struct partition {
    int fd;
    int64_t next_offset;
    struct buffer unwritten;
};

static int own_node, ports[NODES], partition_count, poller;
static struct partition *partitions;
static struct connection *followers[NODES];
static struct queue waiting_clients, waiting_leaders;
static uint64_t last_sequence, acked_sequence[NODES];

// The event loop collects requests while the journal's thread syncs the previous ones, so many requests share a sync.
static struct {
    int fd, synced_event;
    pthread_mutex_t lock;
    pthread_cond_t has_work;
    // The lock guards these two. Only the event loop changes `appended`, so it may read that without the lock.
    struct buffer collecting;
    uint64_t appended;
    _Atomic uint64_t durable;
} journal = {.lock = PTHREAD_MUTEX_INITIALIZER, .has_work = PTHREAD_COND_INITIALIZER};

static struct sockaddr_in address_of(int node) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(ports[node]), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static struct connection *watch(int fd) {
    struct connection *connection = calloc(1, sizeof *connection);
    require(connection, "allocate a connection");
    connection->fd = fd;
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    require(epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event) == 0, "watch");
    return connection;
}

static struct connection *watch_stream(int fd) {
    require(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) == 0, "set TCP_NODELAY");
    return watch(fd);
}

static void flush(struct connection *connection) {
    struct buffer *out = &connection->out;
    ssize_t sent = send(connection->fd, out->data, out->length, MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent > 0) drop_front(out, sent);

    bool is_blocked = out->length > 0;
    if (is_blocked == connection->is_blocked) return;
    connection->is_blocked = is_blocked;
    struct epoll_event event = {.events = is_blocked ? EPOLLIN | EPOLLOUT : EPOLLIN, .data.ptr = connection};
    epoll_ctl(poller, EPOLL_CTL_MOD, connection->fd, &event);
}

// Empties `response`, whose memory is used again.
static void respond(struct connection *connection, struct buffer *response) {
    put_int(&connection->out, 4, response->length);
    put_bytes(&connection->out, response->data, response->length);
    response->length = 0;
    flush(connection);
}

static void check_crc(const char *batch, size_t length) {
    uint64_t crc = UINT32_MAX;
    size_t at = ATTRIBUTES_AT;
    for (uint64_t word; at + sizeof word <= length; at += sizeof word) {
        memcpy(&word, batch + at, sizeof word);
        crc = crc32c_word(crc, word);
    }
    for (; at < length; at++) crc = crc32c_byte(crc, batch[at]);
    if ((uint32_t)~crc != (uint32_t)peek_int(batch + CRC_AT, 4)) fail("a batch has a wrong CRC");
}

// A leader cannot validate records without decompressing them.
static void decompress(const char *batch) {
    static char records[LZ4_BLOCK_BYTES];
    if ((peek_int(batch + ATTRIBUTES_AT, 2) & CODEC_MASK) != CODEC_LZ4) return;
    const char *block = batch + RECORDS_AT + LZ4_HEADER_BYTES;
    while (true) {
        uint32_t header = __builtin_bswap32(take_int(&block, 4));
        if (header == 0) return;
        int length = header & ~LZ4_UNCOMPRESSED;
        bool is_compressed = !(header & LZ4_UNCOMPRESSED);
        if (is_compressed && LZ4_decompress_safe(block, records, length, sizeof records) <= 0) fail("a batch has invalid lz4");
        block += length;
    }
}

// The journal makes the batch durable, so the segment can wait for a large write.
static void append_to_segment(struct partition *partition, const char *batch, size_t length) {
    struct buffer *unwritten = &partition->unwritten;
    partition->next_offset += peek_int(batch + RECORD_COUNT_AT, 4);
    put_bytes(unwritten, batch, length);
    if (unwritten->length < SEGMENT_WRITE_BYTES) return;
    require(write(partition->fd, unwritten->data, unwritten->length) == (ssize_t)unwritten->length, "write a segment");
    unwritten->length = 0;
}

static void append_to_journal(const char *bytes, size_t length) {
    pthread_mutex_lock(&journal.lock);
    put_bytes(&journal.collecting, bytes, length);
    journal.appended += length;
    pthread_mutex_unlock(&journal.lock);
}

// Stores the body of a Produce request. Only the leader passes a `response`.
static void store(const char *body, const char *end, struct buffer *response) {
    const char *cursor = body;
    skip_string(&cursor);  // transactional_id
    cursor += 2 + 4;       // acks, timeout_ms
    for (int topics = echo_int32(&cursor, response); topics > 0; topics--) {
        echo_string(&cursor, response);
        for (int batches = echo_int32(&cursor, response); batches > 0; batches--) {
            int index = echo_int32(&cursor, response);
            if (index < 0 || index >= partition_count) fail("a batch is for an unknown partition");
            size_t length = take_int(&cursor, 4);
            check_crc(cursor, length);
            if (response) {
                decompress(cursor);
                put_produced(response, partitions[index].next_offset);
            }
            append_to_segment(&partitions[index], cursor, length);
            cursor += length;
        }
    }
    if (response) put_int(response, 4, 0);  // throttle_time_ms
    append_to_journal(body, end - body);
}

static void *write_journal(void *) {
    struct buffer spare = {};
    size_t at = 0;
    while (true) {
        pthread_mutex_lock(&journal.lock);
        while (journal.collecting.length == 0) pthread_cond_wait(&journal.has_work, &journal.lock);
        struct buffer full = journal.collecting;
        journal.collecting = spare;
        uint64_t position = journal.appended;
        pthread_mutex_unlock(&journal.lock);

        // With whole pages, no write touches a page that an earlier sync has made durable.
        size_t length = round_up_to_page(full.length);
        if (at + length > JOURNAL_BYTES) at = 0;
        require(pwrite(journal.fd, full.data, length, at) == (ssize_t)length, "write the journal");
        require(fdatasync(journal.fd) == 0, "sync the journal");
        at += length;
        atomic_store(&journal.durable, position);
        eventfd_write(journal.synced_event, 1);

        spare = full;
        spare.length = 0;
    }
    unreachable();
}

// A real journal can be reused only after the segments that it covers are durable. This pays for those syncs, but nothing waits for them.
static void *sync_segments(void *) {
    uint64_t synced = 0;
    while (true) {
        usleep(20'000);
        uint64_t durable = atomic_load(&journal.durable);
        if (durable - synced < JOURNAL_BYTES) continue;
        synced = durable;
        // All files start writing before the first sync waits.
        for (int i = 0; i < partition_count; i++) sync_file_range(partitions[i].fd, 0, 0, SYNC_FILE_RANGE_WRITE);
        for (int i = 0; i < partition_count; i++) require(fdatasync(partitions[i].fd) == 0, "sync a segment");
    }
    unreachable();
}

static struct waiter *enqueue(struct queue *queue, struct connection *to) {
    if (queue->tail - queue->head == WAITERS_MAX) fail("too many requests are waiting");
    struct waiter *waiter = &queue->items[queue->tail % WAITERS_MAX];
    queue->tail++;
    waiter->to = to;
    return waiter;
}

// Responds in order, as far as the journal is durable and the sequences do not exceed `sequence_max`.
static void release(struct queue *queue, uint64_t sequence_max) {
    uint64_t durable = atomic_load(&journal.durable);
    for (; queue->head < queue->tail; queue->head++) {
        struct waiter *waiter = &queue->items[queue->head % WAITERS_MAX];
        if (waiter->position > durable || waiter->sequence > sequence_max) return;
        respond(waiter->to, &waiter->response);
    }
}

static uint64_t acked_by_all_followers(void) {
    uint64_t least = UINT64_MAX;
    for (int node = 0; node < NODES; node++) {
        if (node != own_node && acked_sequence[node] < least) least = acked_sequence[node];
    }
    return least;
}

// Connects on first use, because the nodes start in any order.
static struct connection *follower(int node) {
    if (followers[node]) return followers[node];
    struct sockaddr_in address = address_of(node);
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    require(connect(fd, (struct sockaddr *)&address, sizeof address) == 0, "connect to a follower");
    followers[node] = watch_stream(fd);
    return followers[node];
}

static void lead(struct connection *client, int correlation_id, const char *body, const char *end) {
    struct waiter *waiter = enqueue(&waiting_clients, client);
    put_int(&waiter->response, 4, correlation_id);
    store(body, end, &waiter->response);
    last_sequence++;
    waiter->sequence = last_sequence;
    waiter->position = journal.appended;

    for (int node = 0; node < NODES; node++) {
        if (node == own_node) continue;
        struct connection *to = follower(node);
        put_int(&to->out, 4, 2 + 8 + (end - body));
        put_int(&to->out, 2, APPEND);
        put_int(&to->out, 8, last_sequence);
        put_bytes(&to->out, body, end - body);
        flush(to);
    }
}

static void follow(struct connection *leader, const char *cursor, const char *end) {
    struct waiter *waiter = enqueue(&waiting_leaders, leader);
    waiter->sequence = take_int(&cursor, 8);
    store(cursor, end, nullptr);
    waiter->position = journal.appended;

    put_int(&waiter->response, 2, ACK);
    put_int(&waiter->response, 1, own_node);
    put_int(&waiter->response, 8, waiter->sequence);
}

// Each topic that a client asks for exists.
static void put_metadata(struct buffer *response, const char *cursor) {
    put_int(response, 4, 0);  // throttle_time_ms
    put_int(response, 4, NODES);
    for (int node = 0; node < NODES; node++) {
        put_int(response, 4, node);
        put_string(response, "127.0.0.1");
        put_int(response, 4, ports[node]);
        put_int(response, 2, NULL_STRING);  // rack
    }
    put_string(response, "floor");  // cluster_id
    put_int(response, 4, 0);        // controller_id

    int topics = take_int(&cursor, 4);
    bool asks_for_all = topics < 0;
    put_int(response, 4, asks_for_all ? 0 : topics);
    for (; topics > 0; topics--) {
        put_int(response, 2, NO_ERROR);
        echo_string(&cursor, response);
        put_int(response, 1, false);  // is_internal
        put_int(response, 4, partition_count);
        for (int index = 0; index < partition_count; index++) {
            put_int(response, 2, NO_ERROR);
            put_int(response, 4, index);
            put_int(response, 4, index % NODES);  // leader_id
            put_int(response, 4, 0);              // replica_nodes
            put_int(response, 4, 0);              // isr_nodes
        }
    }
}

static void serve_client(struct connection *client, enum api_key key, const char *cursor, const char *end) {
    cursor += 2;  // api_version
    int correlation_id = take_int(&cursor, 4);
    skip_string(&cursor);  // client_id
    if (key == PRODUCE) {
        lead(client, correlation_id, cursor, end);
        return;
    }

    static struct buffer response;
    put_int(&response, 4, correlation_id);
    switch (key) {
        case API_VERSIONS: put_api_versions(&response); break;
        case METADATA: put_metadata(&response, cursor); break;
        case CREATE_TOPICS: put_created_topics(&response, cursor); break;
        case INIT_PRODUCER_ID: put_producer_id(&response); break;
        default: fail("a request has an API key that is not on offer");
    }
    respond(client, &response);
}

static void handle(struct connection *connection, const char *cursor, const char *end) {
    enum api_key key = take_int(&cursor, 2);
    if (key == APPEND) {
        follow(connection, cursor, end);
    } else if (key == ACK) {
        int node = take_int(&cursor, 1);
        acked_sequence[node] = take_int(&cursor, 8);
    } else {
        serve_client(connection, key, cursor, end);
    }
}

static void receive(struct connection *connection) {
    struct buffer *in = &connection->in;
    reserve(in, RECEIVE_BYTES);
    ssize_t received = recv(connection->fd, in->data + in->length, in->capacity - in->length, MSG_DONTWAIT);
    if (received < 0 && errno == EAGAIN) return;
    if (received <= 0) {
        // The connection is never freed, because waiters may point to it.
        close(connection->fd);
        connection->fd = -1;
        return;
    }
    in->length += received;

    size_t at = 0;
    while (at + 4 <= in->length) {
        size_t end = at + 4 + peek_int(in->data + at, 4);
        if (end > in->length) break;
        handle(connection, in->data + at + 4, in->data + end);
        at = end;
    }
    drop_front(in, at);
}

[[noreturn]] static void serve(int listener) {
    poller = epoll_create1(0);
    watch(listener);
    watch(journal.synced_event);
    while (true) {
        struct epoll_event events[EVENTS_MAX];
        uint64_t appended_before = journal.appended;
        int count = epoll_wait(poller, events, EVENTS_MAX, -1);
        for (int i = 0; i < count; i++) {
            struct connection *connection = events[i].data.ptr;
            if (connection->fd == listener) {
                watch_stream(accept(listener, nullptr, nullptr));
            } else if (connection->fd == journal.synced_event) {
                eventfd_read(journal.synced_event, &(eventfd_t){});
            } else {
                if (events[i].events & EPOLLOUT) flush(connection);
                if (events[i].events & ~EPOLLOUT) receive(connection);
            }
        }
        // One signal for all events lets their requests share a sync.
        if (journal.appended > appended_before) pthread_cond_signal(&journal.has_work);
        release(&waiting_leaders, UINT64_MAX);
        release(&waiting_clients, acked_by_all_followers());
    }
}

static int listen_on_loopback(void) {
    struct sockaddr_in address = address_of(own_node);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    require(bind(listener, (struct sockaddr *)&address, sizeof address) == 0, "bind");
    require(listen(listener, SOMAXCONN) == 0, "listen");
    return listener;
}

static void create_segments(void) {
    // The usual soft limit of 1,024 files is too low for a thousand partitions.
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);

    partitions = calloc(partition_count, sizeof *partitions);
    require(partitions, "allocate the partitions");
    for (int i = 0; i < partition_count; i++) {
        char name[16];
        snprintf(name, sizeof name, "%d", i);
        partitions[i].fd = creat(name, 0600);
        require(partitions[i].fd >= 0, "create a segment");
    }
}

// The journal is written once in full, so that later syncs change no metadata of the file system.
static void create_journal(void) {
    static const char zeros[PAGE_BYTES];
    journal.fd = creat("journal", 0600);
    require(journal.fd >= 0, "create the journal");
    for (size_t at = 0; at < JOURNAL_BYTES; at += PAGE_BYTES) {
        require(write(journal.fd, zeros, PAGE_BYTES) == PAGE_BYTES, "fill the journal");
    }
    require(fsync(journal.fd) == 0, "sync the journal");
    journal.synced_event = eventfd(0, EFD_NONBLOCK);
}

int main(int argc, char **argv) {
    if (argc != 4 + NODES) fail("usage: floor NODE DIRECTORY PARTITIONS PORT_0 PORT_1 PORT_2");
    own_node = atoi(argv[1]);
    partition_count = atoi(argv[3]);
    if (own_node < 0 || own_node >= NODES || partition_count < 1) fail("NODE must be 0, 1 or 2, and PARTITIONS at least 1");
    for (int node = 0; node < NODES; node++) ports[node] = atoi(argv[4 + node]);
    require(chdir(argv[2]) == 0, argv[2]);

    // Listening comes first, so a node that is ready sooner can connect.
    int listener = listen_on_loopback();
    create_segments();
    create_journal();
    pthread_t thread;
    if (pthread_create(&thread, nullptr, write_journal, nullptr) != 0) fail("cannot start the journal's thread");
    if (pthread_create(&thread, nullptr, sync_segments, nullptr) != 0) fail("cannot start the segments' thread");
    serve(listener);
}
