// A file in memory that responds like a cloud's block volume. volume.py puts a loop device and a file system on it.
//
// usage: volume MOUNT_FILE GIB OPERATIONS_PER_SECOND MIB_PER_SECOND LATENCY_US
//
// Reads and writes share both limits, and complete in order. There is no volatile cache and no jitter.
// The program prints a line once the file is mounted, and exits when it is unmounted.

#define _GNU_SOURCE
#define FUSE_USE_VERSION 34
#include <errno.h>
#include <fuse3/fuse_lowlevel.h>
#include <math.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

// The kernel has at most REQUESTS_MAX requests in the background, so the queue of replies cannot overflow.
enum { REQUESTS_MAX = 256, QUEUE_LENGTH = 4096 };
// As in AWS's EBS, one operation transfers at most this many bytes.
static const double OPERATION_BYTES = 256 << 10;
// The unused budget of this much time can be spent at once.
static const double BURST_S = 0.1;

struct reply {
    fuse_req_t request;
    double due_s;
    size_t length;
    // The bytes that a read returns; nullptr for a write.
    const char *read;
};

static struct reply replies[QUEUE_LENGTH];
static sem_t queued;
static char *data;
static size_t size;
static double operations_per_s, bytes_per_s, latency_s;

static double now_s(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Adjacent requests that arrive together are merged, because FUSE splits large ones.
static double count_operations(double arrival_s, off_t offset, size_t length) {
    static double last_arrival_s;
    static off_t run_start, run_end;
    if (offset != run_end || arrival_s - last_arrival_s > latency_s / 2) run_start = offset;
    last_arrival_s = arrival_s;
    run_end = offset + length;
    return ceil((run_end - run_start) / OPERATION_BYTES) - ceil((offset - run_start) / OPERATION_BYTES);
}

static void reply_later(fuse_req_t request, off_t offset, size_t length, const char *read) {
    // The times at which each budget has paid for all requests so far.
    static double operations_paid_s, bytes_paid_s;
    static unsigned tail;
    double arrival_s = now_s();
    double operations = count_operations(arrival_s, offset, length);
    operations_paid_s = fmax(operations_paid_s, arrival_s - BURST_S) + operations / operations_per_s;
    bytes_paid_s = fmax(bytes_paid_s, arrival_s - BURST_S) + length / bytes_per_s;

    double due_s = fmax(arrival_s, fmax(operations_paid_s, bytes_paid_s)) + latency_s;
    replies[tail++ % QUEUE_LENGTH] = (struct reply){request, due_s, length, read};
    sem_post(&queued);
}

static void *send_replies(void *unused) {
    for (unsigned head = 0;; head++) {
        while (sem_wait(&queued)) {}
        struct reply reply = replies[head % QUEUE_LENGTH];
        struct timespec due = {(time_t)reply.due_s, (long)(fmod(reply.due_s, 1) * 1e9)};
        if (reply.due_s > now_s()) clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &due, nullptr);

        if (reply.read) {
            fuse_reply_buf(reply.request, reply.read, reply.length);
        } else {
            fuse_reply_write(reply.request, reply.length);
        }
    }
    return unused;
}

static void on_init(void *unused, struct fuse_conn_info *connection) {
    connection->max_background = REQUESTS_MAX;
    connection->congestion_threshold = REQUESTS_MAX;
}

static void on_getattr(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
    struct stat attributes = {.st_ino = inode, .st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = size};
    double valid_s = 1e6;
    fuse_reply_attr(request, &attributes, valid_s);
}

static void on_read(fuse_req_t request, fuse_ino_t inode, size_t length, off_t offset, struct fuse_file_info *file) {
    if (offset + length > size) length = (size_t)offset < size ? size - offset : 0;
    reply_later(request, offset, length, data + offset);
}

static void on_write(fuse_req_t request, fuse_ino_t inode, const char *bytes, size_t length, off_t offset, struct fuse_file_info *file) {
    if (offset + length > size) {
        fuse_reply_err(request, ENOSPC);
        return;
    }
    memcpy(data + offset, bytes, length);
    reply_later(request, offset, length, nullptr);
}

int main(int count, char **arguments) {
    if (count != 6) {
        fputs("usage: volume MOUNT_FILE GIB OPERATIONS_PER_SECOND MIB_PER_SECOND LATENCY_US\n", stderr);
        return 2;
    }
    size = (size_t)atoi(arguments[2]) << 30;
    operations_per_s = atof(arguments[3]);
    bytes_per_s = atof(arguments[4]) * (1 << 20);
    latency_s = atof(arguments[5]) / 1e6;

    data = mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (data == MAP_FAILED) {
        perror("volume: mmap");
        return 1;
    }
    // Page faults are slow in a virtual machine, so they are taken before the measurement.
    madvise(data, size, MADV_HUGEPAGE);
    memset(data, 0, size);

    struct fuse_lowlevel_ops operations = {.init = on_init, .getattr = on_getattr, .read = on_read, .write = on_write};
    struct fuse_args no_options = FUSE_ARGS_INIT(1, arguments);
    struct fuse_session *session = fuse_session_new(&no_options, &operations, sizeof operations, nullptr);
    if (!session || fuse_session_mount(session, arguments[1])) return 1;
    puts("mounted");
    fflush(stdout);

    pthread_t replier;
    sem_init(&queued, 0, 0);
    pthread_create(&replier, nullptr, send_replies, NULL);
    return fuse_session_loop(session) != 0;
}
