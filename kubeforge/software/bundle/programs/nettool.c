/* Network tools for test pods, one static program under several names:
 *
 *   hostname-server [PORT]          answers every HTTP request with the pod's host name (default port 9376)
 *   wget [-q] [-T SECONDS] [-O FILE] URL    prints (or stores) what an http:// URL answers; also `httpget`
 *   resolve [-6] NAME               prints the IPv4 addresses of a name, or its IPv6 ones
 *   nettool udp HOST PORT TEXT      prints what a server answers to a datagram, or fails after 2 seconds
 *   nettool probe LABEL=TARGET...   tries each URL or name up to a minute; prints OK or FAILED, the label, the answer;
 *                                   a name after "ipv6:" is asked for its IPv6 addresses
 *
 * It resolves names on its own, by /etc/hosts and /etc/resolv.conf (search, ndots), because a static glibc's
 * resolver needs shared libraries at run time that no scratch image has.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { NAME_MAX_LENGTH = 256, SERVERS = 3, SEARCHES = 6, ADDRESSES = 16 };
/* Types of records in the DNS. */
enum { A = 1, AAAA = 28 };

/* Addresses of both families are IPv6's here, IPv4's in their mapped form. */
typedef struct in6_addr address_t;

struct resolver {
    address_t servers[SERVERS];
    int server_count;
    char search[SEARCHES][NAME_MAX_LENGTH];
    int search_count;
    int dots;
};

static address_t mapped(const void *ipv4) {
    address_t address = {.s6_addr = {[10] = 0xff, [11] = 0xff}};
    memcpy(&address.s6_addr[12], ipv4, 4);
    return address;
}

static int parse_address(const char *text, address_t *found) {
    struct in_addr ipv4;
    if (inet_pton(AF_INET, text, &ipv4) == 1) {
        *found = mapped(&ipv4);
        return 1;
    }
    return inet_pton(AF_INET6, text, found) == 1;
}

/* A socket that is connected to the port of an address, or -1. */
static int open_socket(const address_t *address, int port, int kind, int seconds) {
    struct sockaddr_in6 ipv6 = {.sin6_family = AF_INET6, .sin6_port = htons((unsigned short)port), .sin6_addr = *address};
    struct sockaddr_in ipv4 = {.sin_family = AF_INET, .sin_port = htons((unsigned short)port)};
    int is_ipv4 = IN6_IS_ADDR_V4MAPPED(address);
    memcpy(&ipv4.sin_addr, &address->s6_addr[12], 4);
    int handle = socket(is_ipv4 ? AF_INET : AF_INET6, kind | SOCK_CLOEXEC, 0);
    struct timeval limit = {.tv_sec = seconds};
    setsockopt(handle, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    setsockopt(handle, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
    if (is_ipv4 ? connect(handle, (struct sockaddr *)&ipv4, sizeof ipv4)
                : connect(handle, (struct sockaddr *)&ipv6, sizeof ipv6)) {
        int reason = errno;
        close(handle);
        errno = reason;
        return -1;
    }
    return handle;
}

static int from_hosts(const char *name, int type, address_t *found) {
    FILE *file = fopen("/etc/hosts", "r");
    char line[1024];
    int count = 0;
    if (!file) {
        return 0;
    }
    while (count == 0 && fgets(line, sizeof line, file)) {
        line[strcspn(line, "#\n")] = 0;
        char *rest = line, *word = strtok_r(rest, " \t", &rest);
        address_t address;
        if (!word || !parse_address(word, &address) || IN6_IS_ADDR_V4MAPPED(&address) != (type == A)) {
            continue;
        }
        while ((word = strtok_r(rest, " \t", &rest))) {
            if (!strcasecmp(word, name)) {
                found[count++] = address;
                break;
            }
        }
    }
    fclose(file);
    return count;
}

static void read_resolver(struct resolver *config) {
    FILE *file = fopen("/etc/resolv.conf", "r");
    char line[1024];
    memset(config, 0, sizeof *config);
    config->dots = 1;
    while (file && fgets(line, sizeof line, file)) {
        line[strcspn(line, "#;\n")] = 0;
        char *rest = line, *word = strtok_r(rest, " \t", &rest);
        if (!word) {
            continue;
        }
        if (!strcmp(word, "nameserver") && (word = strtok_r(rest, " \t", &rest)) && config->server_count < SERVERS) {
            config->server_count += parse_address(word, &config->servers[config->server_count]);
        } else if (!strcmp(word, "search")) {
            while ((word = strtok_r(rest, " \t", &rest)) && config->search_count < SEARCHES) {
                snprintf(config->search[config->search_count++], NAME_MAX_LENGTH, "%s", word);
            }
        } else if (!strcmp(word, "options")) {
            while ((word = strtok_r(rest, " \t", &rest))) {
                if (!strncmp(word, "ndots:", 6)) {
                    config->dots = atoi(word + 6);
                }
            }
        }
    }
    if (file) {
        fclose(file);
    }
}

static int skip_name(const unsigned char *packet, int length, int at) {
    while (at < length && packet[at]) {
        if ((packet[at] & 0xc0) == 0xc0) {
            return at + 2;
        }
        at += packet[at] + 1;
    }
    return at + 1;
}

static int parse_answer(const unsigned char *packet, int length, int wanted, address_t *found) {
    int count = 0, answers = packet[6] << 8 | packet[7];
    int at = skip_name(packet, length, 12) + 4;
    while (answers-- > 0 && count < ADDRESSES) {
        at = skip_name(packet, length, at);
        if (at + 10 > length) {
            break;
        }
        int type = packet[at] << 8 | packet[at + 1], size = packet[at + 8] << 8 | packet[at + 9];
        at += 10;
        if (type == wanted && size == (type == A ? 4 : 16) && at + size <= length) {
            if (type == A) {
                found[count++] = mapped(packet + at);
            } else {
                memcpy(&found[count++], packet + at, 16);
            }
        }
        at += size;
    }
    return count;
}

/* Returns the number of addresses, 0 when the name has none, -1 when no server answered. */
static int query(const struct resolver *config, const char *name, int type, address_t *found) {
    unsigned char packet[1232] = {0, 0, 1, 0, 0, 1};
    int length = 12, id = (int)(time(0) ^ getpid()) & 0xffff;
    for (const char *label = name; *label;) {
        int size = (int)strcspn(label, ".");
        if (size == 0 || size > 63 || length + size > 260) {
            return 0;
        }
        packet[length++] = (unsigned char)size;
        memcpy(packet + length, label, (size_t)size);
        length += size;
        label += size + (label[size] == '.');
    }
    packet[0] = (unsigned char)(id >> 8);
    packet[1] = (unsigned char)id;
    memcpy(packet + length, "\0\0\1\0\1", 5);
    packet[length + 2] = (unsigned char)type;
    length += 5;
    for (int attempt = 0; attempt < 2 * config->server_count; attempt++) {
        int handle = open_socket(&config->servers[attempt % config->server_count], 53, SOCK_DGRAM, 2);
        struct pollfd ready = {.fd = handle, .events = POLLIN};
        unsigned char answer[4096];
        int size = -1;
        if (handle >= 0 && send(handle, packet, (size_t)length, 0) == length && poll(&ready, 1, 2000) == 1) {
            size = (int)recv(handle, answer, sizeof answer, 0);
        }
        close(handle);
        if (size >= 12 && answer[0] == packet[0] && answer[1] == packet[1] && (answer[3] & 15) != 2) {
            return parse_answer(answer, size, type, found);
        }
    }
    return -1;
}

static int resolve(const char *name, int type, address_t *found) {
    struct resolver config;
    int dots = 0, last = 0;
    if (parse_address(name, found)) {
        return 1;
    }
    int count = from_hosts(name, type, found);
    if (count) {
        return count;
    }
    read_resolver(&config);
    for (const char *at = name; *at; at++) {
        dots += *at == '.';
    }
    int absolute = *name && name[strlen(name) - 1] == '.';
    for (int step = absolute || dots >= config.dots ? -1 : 0; step <= config.search_count; step++) {
        char full[2 * NAME_MAX_LENGTH];
        int plain = step == -1 || step == config.search_count;
        if (plain && step != -1 && dots >= config.dots) {
            break;
        }
        snprintf(full, sizeof full, plain ? "%s" : "%s.%s", name, plain ? "" : config.search[step]);
        last = query(&config, full, type, found);
        if (last > 0 || absolute) {
            return last;
        }
    }
    return last;
}

static int fail(const char *what, const char *why) {
    fprintf(stderr, "%s: %s\n", what, why);
    return 1;
}

static int get(int count, char **words) {
    const char *url = 0, *output = "-";
    int seconds = 10;
    for (int i = 1; i < count; i++) {
        const char *word = words[i];
        if (!strncmp(word, "-T", 2)) {
            seconds = atoi(word[2] ? word + 2 : ++i < count ? words[i] : "10");
        } else if (!strcmp(word, "-qO-") || !strcmp(word, "-O-")) {
            output = "-";
        } else if (!strcmp(word, "-O") || !strcmp(word, "-qO")) {
            output = ++i < count ? words[i] : "-";
        } else if (!strncmp(word, "--timeout=", 10)) {
            seconds = atoi(word + 10);
        } else if (!strcmp(word, "-t")) {
            i++;
        } else if (word[0] != '-') {
            url = word;
        }
    }
    if (!url) {
        return fail("usage", "wget [-q] [-T SECONDS] [-O FILE] http://HOST[:PORT]/PATH");
    }
    if (!strncmp(url, "https://", 8)) {
        return fail(url, "https is not supported here");
    }
    url += strncmp(url, "http://", 7) ? 0 : 7;
    char host[NAME_MAX_LENGTH];
    const char *path = url + strcspn(url, "/");
    snprintf(host, sizeof host, "%.*s", (int)(path - url), url);
    /* An IPv6 address stands in brackets. */
    char *bracket = *host == '[' ? strchr(host, ']') : 0, *name = host + (bracket != 0);
    char *colon = strrchr(bracket ? bracket : host, ':');
    int port = colon ? atoi(colon + 1) : 80;
    char shown[NAME_MAX_LENGTH];
    snprintf(shown, sizeof shown, "%s", host);
    if (colon) {
        *colon = 0;
    }
    if (bracket) {
        *bracket = 0;
    }
    address_t found[ADDRESSES];
    int addresses = resolve(name, A, found);
    addresses = addresses > 0 ? addresses : resolve(name, AAAA, found);
    if (addresses <= 0) {
        return fail(host, addresses < 0 ? "no name server answers" : "bad address: the name does not resolve");
    }
    int handle = open_socket(found, port, SOCK_STREAM, seconds);
    if (handle < 0) {
        return fail(host, errno == EINPROGRESS ? "connection timed out" : strerror(errno));
    }
    char buffer[16384];
    int length = snprintf(buffer, sizeof buffer,
                          "GET %s HTTP/1.0\r\nHost: %s\r\nUser-Agent: kubeforge-nettool\r\nConnection: close\r\n\r\n",
                          *path ? path : "/", shown);
    if (write(handle, buffer, (size_t)length) != length) {
        return fail(host, strerror(errno));
    }
    FILE *answer = fdopen(handle, "r");
    FILE *target = strcmp(output, "-") ? fopen(output, "w") : stdout;
    int status = 0;
    if (!answer || !target) {
        return fail(output, strerror(errno));
    }
    if (!fgets(buffer, sizeof buffer, answer) || sscanf(buffer, "HTTP/%*s %d", &status) != 1) {
        return fail(host, errno == EAGAIN ? "timed out" : "no HTTP answer");
    }
    while (fgets(buffer, sizeof buffer, answer) && strcmp(buffer, "\r\n") && strcmp(buffer, "\n")) {
    }
    size_t size;
    while ((size = fread(buffer, 1, sizeof buffer, answer)) > 0) {
        fwrite(buffer, 1, size, target);
    }
    if (ferror(answer) || fflush(target)) {
        return fail(host, "the answer broke off");
    }
    if (status < 200 || status > 299) {
        fprintf(stderr, "%s: the server answered %d\n", host, status);
        return 1;
    }
    return 0;
}

static void leave(int number) {
    (void)number;
    _exit(0);
}

static int serve(int count, char **words) {
    int port = count > 1 ? atoi(words[1]) : 9376, yes = 1;
    struct sockaddr_in6 own = {.sin6_family = AF_INET6, .sin6_port = htons((unsigned short)port)};
    struct sockaddr_in own4 = {.sin_family = AF_INET, .sin_port = htons((unsigned short)port)};
    struct sigaction leaving = {.sa_handler = leave}, ignoring = {.sa_handler = SIG_IGN};
    sigaction(SIGTERM, &leaving, 0);
    sigaction(SIGINT, &leaving, 0);
    sigaction(SIGCHLD, &ignoring, 0);
    sigaction(SIGPIPE, &ignoring, 0);
    int listener = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    if (listener < 0 || bind(listener, (struct sockaddr *)&own, sizeof own)) {
        listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
        setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
        if (bind(listener, (struct sockaddr *)&own4, sizeof own4)) {
            return fail("bind", strerror(errno));
        }
    }
    if (listen(listener, 128)) {
        return fail("listen", strerror(errno));
    }
    printf("serving the host name on port %d\n", port);
    fflush(stdout);
    for (;;) {
        int handle = accept(listener, 0, 0);
        if (handle < 0) {
            continue;
        }
        if (fork() == 0) {
            char request[8192], name[NAME_MAX_LENGTH] = "", answer[1024];
            size_t got = 0;
            ssize_t size;
            alarm(30);
            while (got < sizeof request - 1 && (size = read(handle, request + got, sizeof request - 1 - got)) > 0) {
                got += (size_t)size;
                request[got] = 0;
                if (strstr(request, "\r\n\r\n")) {
                    break;
                }
            }
            gethostname(name, sizeof name - 1);
            int length = snprintf(answer, sizeof answer,
                                  "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %zu\r\n"
                                  "Connection: close\r\n\r\n%s\n",
                                  strlen(name) + 1, name);
            _exit(write(handle, answer, (size_t)length) != length);
        }
        close(handle);
    }
}

static int print_addresses(int count, char **words) {
    address_t found[ADDRESSES];
    char text[INET6_ADDRSTRLEN];
    int type = count == 3 && !strcmp(words[1], "-6") ? AAAA : A;
    if (count != (type == A ? 2 : 3)) {
        return fail("usage", "resolve [-6] NAME");
    }
    int addresses = resolve(words[count - 1], type, found);
    for (int i = 0; i < addresses; i++) {
        int is_ipv4 = IN6_IS_ADDR_V4MAPPED(&found[i]);
        puts(inet_ntop(is_ipv4 ? AF_INET : AF_INET6, &found[i].s6_addr[is_ipv4 ? 12 : 0], text, sizeof text));
    }
    return addresses > 0 ? 0 : fail(words[count - 1], "does not resolve");
}

static int send_datagram(int count, char **words) {
    address_t found[ADDRESSES];
    char answer[4096];
    if (count != 4 || resolve(words[1], A, found) <= 0) {
        return fail(count == 4 ? words[1] : "usage", count == 4 ? "does not resolve" : "nettool udp HOST PORT TEXT");
    }
    int handle = open_socket(found, atoi(words[2]), SOCK_DGRAM, 2);
    struct pollfd ready = {.fd = handle, .events = POLLIN};
    if (handle < 0 || send(handle, words[3], strlen(words[3]), 0) < 0) {
        return fail(words[1], strerror(errno));
    }
    ssize_t size = poll(&ready, 1, 2000) == 1 ? recv(handle, answer, sizeof answer, 0) : -1;
    if (size < 0) {
        return fail(words[1], "no answer");
    }
    printf("%.*s\n", (int)size, answer);
    return 0;
}

/* Runs one attempt in a child, so that its output can be shown or forgotten; returns its exit code. */
static int attempt(char *target, char *answer, size_t room) {
    int ends[2], status = 1;
    size_t got = 0;
    ssize_t size;
    if (pipe(ends)) {
        return 1;
    }
    fflush(stdout);
    if (fork() == 0) {
        dup2(ends[1], 1);
        dup2(ends[1], 2);
        close(ends[0]);
        close(ends[1]);
        int is_ipv6 = !strncmp(target, "ipv6:", 5);
        char *fetching[] = {"wget", "-T", "3", target, 0}, *resolving[] = {"resolve", target, 0};
        char *resolving_ipv6[] = {"resolve", "-6", target + 5, 0};
        int code = is_ipv6                        ? print_addresses(3, resolving_ipv6)
                   : strncmp(target, "http://", 7) ? print_addresses(2, resolving)
                                                   : get(4, fetching);
        fflush(stdout);
        _exit(code);
    }
    close(ends[1]);
    while (got < room - 1 && (size = read(ends[0], answer + got, room - 1 - got)) > 0) {
        got += (size_t)size;
    }
    close(ends[0]);
    while (got > 0 && answer[got - 1] == '\n') {
        got--;
    }
    answer[got] = 0;
    for (char *at = answer; *at; at++) {
        *at = *at == '\n' ? ' ' : *at;
    }
    wait(&status);
    return status;
}

static int probe(int count, char **words) {
    char answer[512];
    for (int i = 1; i < count; i++) {
        char *target = strchr(words[i], '=');
        if (!target) {
            return fail(words[i], "write LABEL=TARGET");
        }
        *target++ = 0;
        time_t end = time(0) + 60;
        while (attempt(target, answer, sizeof answer)) {
            if (time(0) > end) {
                printf("FAILED %s: %s\n", words[i], answer);
                return 1;
            }
            usleep(250000);
        }
        printf("OK %s: %s\n", words[i], answer);
        fflush(stdout);
    }
    return 0;
}

int main(int count, char **words) {
    const char *name = strrchr(words[0], '/') ? strrchr(words[0], '/') + 1 : words[0];
    if (!strcmp(name, "nettool") && count > 1) {
        name = words[1];
        words++;
        count--;
    }
    if (!strcmp(name, "hostname-server")) {
        return serve(count, words);
    }
    if (!strcmp(name, "wget") || !strcmp(name, "httpget")) {
        return get(count, words);
    }
    if (!strcmp(name, "resolve")) {
        return print_addresses(count, words);
    }
    if (!strcmp(name, "probe")) {
        return probe(count, words);
    }
    if (!strcmp(name, "udp")) {
        return send_datagram(count, words);
    }
    return fail(name, "unknown name; known: hostname-server, wget, httpget, resolve, udp, probe");
}
