// Buffers, and the encoding of Kafka's protocol, for floor.c. Readers trust their input and check no bounds.

#pragma once

#include <endian.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

constexpr size_t PAGE_BYTES = 4096;
constexpr int NULL_STRING = -1;

// The nodes send APPEND and ACK to each other. Kafka has no such keys.
enum api_key { PRODUCE = 0, METADATA = 3, API_VERSIONS = 18, CREATE_TOPICS = 19, INIT_PRODUCER_ID = 22, APPEND = 1000, ACK = 1001 };
enum { NO_ERROR = 0 };

// The capacity is a number of whole pages, so the journal can write a buffer's last page in full.
struct buffer {
    char *data;
    size_t length, capacity;
};

// For system calls: the message includes errno.
static void require(bool holds, const char *what) {
    if (holds) return;
    perror(what);
    exit(1);
}

[[noreturn]] static void fail(const char *message) {
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static size_t round_up_to_page(size_t length) { return (length + PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES; }

static void reserve(struct buffer *buffer, size_t more) {
    if (buffer->length + more <= buffer->capacity) return;
    buffer->capacity = round_up_to_page(2 * (buffer->length + more));
    char *larger = aligned_alloc(PAGE_BYTES, buffer->capacity);
    require(larger, "allocate a buffer");
    if (buffer->length > 0) memcpy(larger, buffer->data, buffer->length);
    free(buffer->data);
    buffer->data = larger;
}

static void drop_front(struct buffer *buffer, size_t length) {
    if (length == 0) return;
    buffer->length -= length;
    memmove(buffer->data, buffer->data + length, buffer->length);
}

static void put_bytes(struct buffer *buffer, const void *bytes, size_t length) {
    reserve(buffer, length);
    memcpy(buffer->data + buffer->length, bytes, length);
    buffer->length += length;
}

static void put_int(struct buffer *buffer, size_t width, int64_t value) {
    uint64_t big_endian = htobe64(value);
    put_bytes(buffer, (char *)&big_endian + sizeof big_endian - width, width);
}

static void put_string(struct buffer *buffer, const char *text) {
    put_int(buffer, 2, strlen(text));
    put_bytes(buffer, text, strlen(text));
}

static int64_t peek_int(const char *bytes, size_t width) {
    int64_t value = (signed char)bytes[0];
    for (size_t i = 1; i < width; i++) value = value * 256 + (unsigned char)bytes[i];
    return value;
}

static int64_t take_int(const char **cursor, size_t width) {
    int64_t value = peek_int(*cursor, width);
    *cursor += width;
    return value;
}

static void skip_string(const char **cursor) {
    int length = take_int(cursor, 2);
    if (length != NULL_STRING) *cursor += length;
}

// Responses repeat the counts, indexes and names of their requests. Without a response, these two only advance the cursor.
static int echo_int32(const char **cursor, struct buffer *response) {
    int value = take_int(cursor, 4);
    if (response) put_int(response, 4, value);
    return value;
}

static void echo_string(const char **cursor, struct buffer *response) {
    const char *start = *cursor;
    skip_string(cursor);
    if (response) put_bytes(response, start, *cursor - start);
}

// Clients take the newest version on offer. Apart from ApiVersions, these are older than tagged fields, which keeps the code short.
static void put_api_versions(struct buffer *response) {
    static const struct {
        enum api_key key;
        int version;
    } apis[] = {{PRODUCE, 8}, {METADATA, 4}, {API_VERSIONS, 4}, {CREATE_TOPICS, 4}, {INIT_PRODUCER_ID, 1}};
    constexpr int count = sizeof apis / sizeof *apis;
    put_int(response, 2, NO_ERROR);
    put_int(response, 1, count + 1);  // the length of a compact array
    for (int i = 0; i < count; i++) {
        put_int(response, 2, apis[i].key);
        put_int(response, 2, 0);  // min_version
        put_int(response, 2, apis[i].version);
        put_int(response, 1, 0);  // tagged fields
    }
    put_int(response, 4, 0);  // throttle_time_ms
    put_int(response, 1, 0);  // tagged fields
}

static void put_created_topics(struct buffer *response, const char *cursor) {
    put_int(response, 4, 0);  // throttle_time_ms
    for (int topics = echo_int32(&cursor, response); topics > 0; topics--) {
        echo_string(&cursor, response);
        cursor += 4 + 2 + 4 + 4;  // num_partitions, replication_factor, no assignments, no configs
        put_int(response, 2, NO_ERROR);
        put_int(response, 2, NULL_STRING);  // error_message
    }
}

static void put_producer_id(struct buffer *response) {
    put_int(response, 4, 0);  // throttle_time_ms
    put_int(response, 2, NO_ERROR);
    put_int(response, 8, 1);  // producer_id
    put_int(response, 2, 0);  // producer_epoch
}

static void put_produced(struct buffer *response, int64_t base_offset) {
    put_int(response, 2, NO_ERROR);
    put_int(response, 8, base_offset);
    put_int(response, 8, -1);           // log_append_time_ms
    put_int(response, 8, 0);            // log_start_offset
    put_int(response, 4, 0);            // record_errors
    put_int(response, 2, NULL_STRING);  // error_message
}
