/* The least work that a replicated, durable write needs: the limit for benchmarks, not a store.

   A leader sends batches of SETs to two followers. All three write and sync them and update a table, and clients are answered when two have
   synced. There are no elections, shards, checksums, snapshots or isolation. It listens on 127.0.0.1, and knows only what `quorate bench`
   sends for the tests set, get, exec2 and watch2. Prints a line when it is ready.

   cc -O2 -pthread -o bare bare.c
   ./bare FILE PORT                                        a follower
   ./bare FILE PORT FOLLOWER_PORT FOLLOWER_PORT DEPTH      the leader, with up to DEPTH batches in flight */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { LOG_BYTES = 32 << 20, PAGE = 4096, BUFFER = 1 << 16, BATCH = 8 << 20, BUCKETS = 1 << 18, FDS = 4096, WORDS = 8, EVENTS = 512, REPLICAS = 3 };
/* A batch is its size as an int, and then the commands as the clients have sent them. */
enum { HEADER = sizeof(int) };

typedef struct Item {
    struct Item *next;
    int key_size, value_size;
    char bytes[]; /* the key, then the value */
} Item;

typedef struct {
    char *word[WORDS];
    int size[WORDS], count;
} Command;

typedef struct {
    char in[BUFFER], out[BUFFER];
    int in_size, out_size, queued;
    bool in_multi;
    uint64_t awaited; /* the number of the batch that `out` waits for, or 0 */
} Client;

static Item *table[BUCKETS];
static int log_file;

/* Only the leader uses these. */
static Client *clients[FDS];
static int waiting[FDS], waiting_count;
static char batch[BATCH];
static int batch_size = HEADER;
static int replicas[REPLICAS];
static uint64_t sent, synced[REPLICAS]; /* numbers of batches */

static void need(bool holds, const char *otherwise) {
    if (holds) return;
    fprintf(stderr, "bare: %s%s%s\n", otherwise, errno ? ": " : "", errno ? strerror(errno) : "");
    exit(1);
}

/* If the other side has gone, the next read tells. */
static void send_all(int fd, const void *bytes, long size) {
    for (long done = 0, n; done < size; done += n)
        if ((n = write(fd, (const char *)bytes + done, size - done)) <= 0) return;
}

static int without_delay(int fd) {
    need(!setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "can't open a connection");
    return fd;
}

static struct sockaddr_in loopback(const char *port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(atoi(port)), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

/* Returns the end of the command at `at`, or NULL if it is incomplete. An inline command counts as one word. */
static char *parse(char *at, char *end, Command *command) {
    char *line_end = memchr(at, '\n', end - at);
    if (!line_end) return NULL;
    if (*at != '*') {
        *command = (Command){.word = {at}, .size = {line_end - at}, .count = 1};
        return line_end + 1;
    }
    command->count = atoi(at + 1);
    need(command->count >= 1 && command->count <= WORDS, "a command must have 1 to 8 words");
    at = line_end + 1;
    for (int i = 0; i < command->count; i++) {
        if (!(line_end = memchr(at, '\n', end - at))) return NULL;
        command->word[i] = line_end + 1;
        command->size[i] = atoi(at + 1);
        need(command->size[i] >= 0 && command->size[i] < BUFFER, "a word must be smaller than 64 KiB");
        if (command->size[i] + 2 > end - command->word[i]) return NULL;
        at = command->word[i] + command->size[i] + 2;
    }
    return at;
}

/* Returns the link to the item with the command's key, or the end of its chain. The hash is FNV-1a. */
static Item **find(const Command *command) {
    const char *key = command->word[1];
    int size = command->size[1];
    uint32_t hash = 2166136261u;
    for (int i = 0; i < size; i++) hash = (hash ^ key[i]) * 16777619u;
    Item **link = &table[hash % BUCKETS];
    while (*link && ((*link)->key_size != size || memcmp((*link)->bytes, key, size))) link = &(*link)->next;
    return link;
}

static void set(const Command *command) {
    Item **link = find(command), *item = malloc(sizeof(Item) + command->size[1] + command->size[2]);
    need(item, "can't store a key");
    *item = (Item){*link ? (*link)->next : NULL, command->size[1], command->size[2]};
    memcpy(item->bytes, command->word[1], item->key_size);
    memcpy(item->bytes + item->key_size, command->word[2], item->value_size);
    free(*link);
    *link = item;
}

static int size_of_batch(const char *at) {
    int size;
    memcpy(&size, at, HEADER);
    return size;
}

static void apply_batches(char *at, char *end) {
    while (at < end) {
        char *batch_end = at + size_of_batch(at);
        Command command;
        for (at += HEADER; at < batch_end; set(&command)) need((at = parse(at, batch_end, &command)), "a batch is cut off");
    }
}

/* Syncs the batches that arrive on `fd`, and answers with their count so far. */
static void store(int fd, bool applies) {
    static char in[2 * BATCH];
    long in_size = 0, offset = 0, n;
    uint64_t count = 0;
    while ((n = read(fd, in + in_size, sizeof in - in_size)) > 0) {
        long whole = 0;
        in_size += n;
        while (in_size - whole >= HEADER && size_of_batch(in + whole) <= in_size - whole) {
            whole += size_of_batch(in + whole);
            count++;
        }
        if (!whole) continue;
        if (offset + whole > LOG_BYTES) offset = 0;
        need(pwrite(log_file, in, whole, offset) == whole && !fdatasync(log_file), "can't write the log");
        offset += whole;
        send_all(fd, &count, sizeof count);
        if (applies) apply_batches(in, in + whole);
        in_size -= whole;
        memmove(in, in + whole, in_size);
    }
    close(fd);
}

/* The leader's disk is served like a follower's, by a thread. */
static void *store_for_leader(void *fd) {
    store((intptr_t)fd, false);
    return NULL;
}

static void reply_bytes(Client *client, const char *bytes, int size) {
    need(client->out_size + size <= BUFFER, "the replies to a pipeline must fit in 64 KiB");
    memcpy(client->out + client->out_size, bytes, size);
    client->out_size += size;
}

static void reply(Client *client, const char *text) {
    reply_bytes(client, text, strlen(text));
}

static void reply_length(Client *client, char type, int length) {
    char line[16];
    reply_bytes(client, line, sprintf(line, "%c%d\r\n", type, length));
}

static void send_replies(int fd) {
    send_all(fd, clients[fd]->out, clients[fd]->out_size);
    clients[fd]->out_size = 0;
    clients[fd]->awaited = 0;
}

static bool is(const Command *command, const char *name, int words) {
    return command->count == words && command->size[0] == (int)strlen(name) && !memcmp(command->word[0], name, strlen(name));
}

static void execute(int fd, const Command *command, const char *bytes, int size) {
    Client *client = clients[fd];
    if (is(command, "SET", 3)) {
        set(command);
        need(batch_size + size <= BATCH, "the waiting writes must fit in 8 MiB");
        memcpy(batch + batch_size, bytes, size);
        batch_size += size;
        if (!client->awaited) waiting[waiting_count++] = fd;
        client->awaited = sent + 1;
        client->queued += client->in_multi;
        reply(client, client->in_multi ? "+QUEUED\r\n" : "+OK\r\n");
    } else if (is(command, "GET", 2)) {
        Item *item = *find(command);
        reply_length(client, '$', item ? item->value_size : -1);
        if (!item) return;
        reply_bytes(client, item->bytes + item->key_size, item->value_size);
        reply(client, "\r\n");
    } else if (is(command, "EXEC", 1)) {
        reply_length(client, '*', client->queued);
        for (; client->queued; client->queued--) reply(client, "+OK\r\n");
        client->in_multi = false;
    } else {
        client->in_multi |= is(command, "MULTI", 1);
        reply(client, "+OK\r\n");
    }
}

static void serve(int fd) {
    Client *client = clients[fd];
    long n = read(fd, client->in + client->in_size, BUFFER - client->in_size);
    if (n <= 0) {
        client->in_size = client->out_size = client->queued = 0;
        client->in_multi = false;
        close(fd);
        return;
    }
    char *at = client->in, *end = at + client->in_size + n;
    Command command;
    for (char *next; (next = parse(at, end, &command)); at = next) execute(fd, &command, at, next - at);
    client->in_size = end - at;
    memmove(client->in, at, client->in_size);
    if (!client->awaited) send_replies(fd);
}

static void watch(int poll, int fd) {
    need(!epoll_ctl(poll, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.fd = fd}}), "can't poll");
}

static void admit(int poll, int listener) {
    int fd = without_delay(accept(listener, NULL, NULL));
    need(fd < FDS && (clients[fd] || (clients[fd] = calloc(1, sizeof(Client)))), "too many clients");
    watch(poll, fd);
}

/* Returns false if `fd` is no replica's. */
static bool hear_replica(int fd) {
    for (int i = 0; i < REPLICAS; i++) {
        if (fd != replicas[i]) continue;
        uint64_t counts[64];
        long n = read(fd, counts, sizeof counts);
        need(n > 0 && n % sizeof *counts == 0, "a follower has left");
        synced[i] = counts[n / sizeof *counts - 1];
        return true;
    }
    return false;
}

/* The last batch that two replicas have synced: the median. */
static uint64_t committed(void) {
    uint64_t low = synced[0] < synced[1] ? synced[0] : synced[1], high = synced[0] + synced[1] - low;
    return synced[2] < low ? low : synced[2] > high ? high : synced[2];
}

static void send_batch(void) {
    memcpy(batch, &batch_size, HEADER);
    for (int i = 0; i < REPLICAS; i++) send_all(replicas[i], batch, batch_size);
    batch_size = HEADER;
    sent++;
}

static void answer_up_to(uint64_t last) {
    int left = 0;
    for (int i = 0; i < waiting_count; i++) {
        if (clients[waiting[i]]->awaited > last) waiting[left++] = waiting[i];
        else send_replies(waiting[i]);
    }
    waiting_count = left;
}

static void connect_replicas(char **ports) {
    for (int i = 0; i < REPLICAS - 1; i++) {
        struct sockaddr_in address = loopback(ports[i]);
        replicas[i] = without_delay(socket(AF_INET, SOCK_STREAM, 0));
        need(!connect(replicas[i], (void *)&address, sizeof address), "can't reach a follower");
    }
    int pair[2];
    pthread_t thread;
    need(!socketpair(AF_UNIX, SOCK_STREAM, 0, pair), "can't make a socket pair");
    need(!pthread_create(&thread, NULL, store_for_leader, (void *)(intptr_t)pair[1]), "can't start a thread");
    replicas[REPLICAS - 1] = pair[0];
}

static void lead(int listener, char **ports, uint64_t depth) {
    int poll = epoll_create1(0);
    connect_replicas(ports);
    watch(poll, listener);
    for (int i = 0; i < REPLICAS; i++) watch(poll, replicas[i]);
    for (;;) {
        struct epoll_event events[EVENTS];
        int count = epoll_wait(poll, events, EVENTS, -1);
        for (int i = 0; i < count; i++) {
            int fd = events[i].data.fd;
            if (fd == listener) admit(poll, listener);
            else if (!hear_replica(fd)) serve(fd);
        }
        if (batch_size > HEADER && sent - committed() < depth) send_batch();
        answer_up_to(committed());
    }
}

/* Fills the file, so that later syncs needn't allocate blocks. */
static void open_log(const char *path) {
    static const char zeros[PAGE];
    need((log_file = open(path, O_RDWR | O_CREAT, 0600)) >= 0, "can't open the log");
    for (int i = 0; i < LOG_BYTES / PAGE; i++) need(write(log_file, zeros, PAGE) == PAGE, "can't fill the log");
    need(!fsync(log_file), "can't sync the log");
}

int main(int count, char **arguments) {
    bool leads = count == 6 && atoi(arguments[5]) > 0;
    need(count == 3 || leads, "usage: bare FILE PORT [FOLLOWER_PORT FOLLOWER_PORT DEPTH]");
    signal(SIGPIPE, SIG_IGN);
    struct sockaddr_in address = loopback(arguments[2]);
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    need(!bind(listener, (void *)&address, sizeof address) && !listen(listener, 1024), "can't listen");
    open_log(arguments[1]);
    puts("ready");
    fflush(stdout);
    if (leads) lead(listener, arguments + 3, atoi(arguments[5]));
    /* A connection may be only a probe of the port. */
    for (;;) store(without_delay(accept(listener, NULL, NULL)), true);
}
