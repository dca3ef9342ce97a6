/* slow_link MICROSECONDS PORT TARGET_PORT: a TCP proxy on 127.0.0.1 that delays each direction by that much.
 *
 * It limits no bandwidth and loses nothing. The proxy of `lanyinglog dev --zones` would not do: its timers are rounded
 * to a millisecond, and it takes much CPU time from the servers.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define CHUNK_BYTES (64 << 10)
#define CHUNKS_MAX 128 /* beyond these, TCP slows the sender */
#define SECOND_NS 1000000000

struct chunk {
    int64_t due_ns;
    ssize_t length;
    char bytes[CHUNK_BYTES];
};

struct direction {
    int source, sink;
};

static const int ON = 1;
static int64_t delay_ns;
static struct sockaddr_in target;

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * SECOND_NS + now.tv_nsec;
}

static struct sockaddr_in loopback(const char *port) {
    return (struct sockaddr_in){AF_INET, htons(atoi(port)), {htonl(INADDR_LOOPBACK)}};
}

static pthread_t start_thread(void *(*work)(void *), void *given) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, work, given)) errx(1, "no more threads");
    return thread;
}

/* Waits until `due_ns`, or if it `may_read`, until `source` has bytes. Returns whether it has. */
static bool is_readable_before(int source, bool may_read, int64_t due_ns) {
    int64_t left_ns = due_ns - now_ns();
    if (left_ns <= 0) return false;
    struct pollfd watched = {source, POLLIN, 0};
    struct timespec timeout = {left_ns / SECOND_NS, left_ns % SECOND_NS};
    return ppoll(&watched, may_read, &timeout, NULL) > 0;
}

static void *forward(void *given) {
    struct direction *direction = given;
    struct chunk *ring = malloc(CHUNKS_MAX * sizeof *ring);
    if (!ring) err(1, "malloc");
    setsockopt(direction->sink, IPPROTO_TCP, TCP_NODELAY, &ON, sizeof ON);
    uint64_t received = 0, sent = 0;
    bool has_ended = false;
    for (;;) {
        struct chunk *oldest = &ring[sent % CHUNKS_MAX];
        bool may_read = !has_ended && received - sent < CHUNKS_MAX;
        if (received == sent || is_readable_before(direction->source, may_read, oldest->due_ns)) {
            struct chunk *newest = &ring[received++ % CHUNKS_MAX];
            newest->length = read(direction->source, newest->bytes, CHUNK_BYTES);
            newest->due_ns = now_ns() + delay_ns;
            has_ended = newest->length <= 0;
            continue;
        }
        if (oldest->length <= 0) break;
        if (send(direction->sink, oldest->bytes, oldest->length, MSG_NOSIGNAL) != oldest->length) break;
        sent++;
    }
    shutdown(direction->sink, SHUT_WR);
    free(ring);
    return NULL;
}

static void *serve(void *given) {
    int caller = (intptr_t)given;
    int server = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(server, &target, sizeof target) == 0) {
        struct direction requests = {caller, server}, replies = {server, caller};
        pthread_t replying = start_thread(forward, &replies);
        forward(&requests);
        pthread_join(replying, NULL);
    }
    close(server);
    close(caller);
    return NULL;
}

int main(int count, char **words) {
    if (count != 4) errx(2, "usage: slow_link MICROSECONDS PORT TARGET_PORT");
    delay_ns = atoll(words[1]) * 1000;
    struct sockaddr_in own = loopback(words[2]);
    target = loopback(words[3]);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &ON, sizeof ON);
    if (bind(listener, &own, sizeof own) || listen(listener, SOMAXCONN)) err(1, "port %s", words[2]);
    for (;;) {
        intptr_t caller = accept(listener, NULL, NULL);
        if (caller < 0) err(1, "accept");
        pthread_detach(start_thread(serve, (void *)caller));
    }
}
