/* testserver: answers what tests ask of a server in a pod, and prints every request, so that logs tell who asked.
 *
 *   testserver http [PORT] [ILL_AFTER]   HTTP, and UDP on the same port (default 8080):
 *       /healthz             200 ok; 500 from ILL_AFTER seconds after the start on
 *       /clientip            the client's address and port
 *       /echo?msg=TEXT       TEXT
 *       /redirect?to=PLACE   302 to PLACE
 *       /html                a link to /rewriteme, as text/html
 *       anything else        the host name; the answer's headers X-Method and X-Path repeat the request
 *     UDP answers "hostname", "clientip" and "echo TEXT" the same way.
 *   testserver grpc [PORT]               the gRPC health service, which always says SERVING (default 5000)
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static time_t started;
static int ill_after = -1;

static void leave(int number) {
    (void)number;
    _exit(0);
}

static int bound(int type, const void *own, socklen_t size) {
    int handle = socket(((const struct sockaddr *)own)->sa_family, type | SOCK_CLOEXEC, 0), yes = 1;
    setsockopt(handle, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    setsockopt(handle, IPPROTO_IPV6, IPV6_RECVPKTINFO, &yes, sizeof yes);
    return handle >= 0 && !bind(handle, own, size) ? handle : -1;
}

/* For both IP families; for IPv4 alone where the kernel has no other. */
static int listener(int type, int port) {
    struct sockaddr_in6 own = {.sin6_family = AF_INET6, .sin6_port = htons((unsigned short)port)};
    struct sockaddr_in own4 = {.sin_family = AF_INET, .sin_port = htons((unsigned short)port)};
    int handle = bound(type, &own, sizeof own);
    handle = handle < 0 ? bound(type, &own4, sizeof own4) : handle;
    if (handle < 0 || (type == SOCK_STREAM && listen(handle, 128))) {
        perror("testserver: listen");
        exit(1);
    }
    return handle;
}

static void client_of(const struct sockaddr *peer, char *text, size_t room) {
    const struct sockaddr_in *ipv4 = (const struct sockaddr_in *)peer;
    const struct sockaddr_in6 *ipv6 = (const struct sockaddr_in6 *)peer;
    char address[INET6_ADDRSTRLEN];
    int port = ntohs(ipv4->sin_port);
    if (peer->sa_family == AF_INET6 && !IN6_IS_ADDR_V4MAPPED(&ipv6->sin6_addr)) {
        snprintf(text, room, "[%s]:%d", inet_ntop(AF_INET6, &ipv6->sin6_addr, address, sizeof address), port);
        return;
    }
    const void *own = peer->sa_family == AF_INET ? (const void *)&ipv4->sin_addr : &ipv6->sin6_addr.s6_addr[12];
    snprintf(text, room, "%s:%d", inet_ntop(AF_INET, own, address, sizeof address), port);
}

static void say(int handle, const char *status, const char *headers, const char *body, int head) {
    char answer[12288];
    int length = snprintf(answer, sizeof answer,
                          "HTTP/1.1 %s\r\nContent-Type: text/%s\r\nContent-Length: %zu\r\nConnection: close\r\n%s\r\n%s",
                          status, *body == '<' ? "html" : "plain", strlen(body), headers, head ? "" : body);
    if (length < (int)sizeof answer && write(handle, answer, (size_t)length) != length) {
        perror("testserver: write");
    }
}

static void http(int handle, const struct sockaddr *peer) {
    char request[8192], method[16] = "", target[2048] = "", body[2048], headers[4096];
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
    if (got == 0 || sscanf(request, "%15s %2047s", method, target) != 2) {
        return;
    }
    printf("%s %s\n", method, target);
    fflush(stdout);
    int head = !strcmp(method, "HEAD");
    snprintf(headers, sizeof headers, "X-Method: %s\r\nX-Path: %s\r\n", method, target);
    if (!strncmp(target, "/healthz", 8)) {
        int ill = ill_after >= 0 && time(0) - started >= ill_after;
        say(handle, ill ? "500 Internal Server Error" : "200 OK", headers, ill ? "ill" : "ok", head);
    } else if (!strncmp(target, "/clientip", 9)) {
        client_of(peer, body, sizeof body);
        say(handle, "200 OK", headers, body, head);
    } else if (!strncmp(target, "/echo?msg=", 10)) {
        say(handle, "200 OK", headers, target + 10, head);
    } else if (!strncmp(target, "/redirect?to=", 13)) {
        snprintf(headers, sizeof headers, "Location: %s\r\n", target + 13);
        say(handle, "302 Found", headers, "", head);
    } else if (!strcmp(target, "/html")) {
        say(handle, "200 OK", headers, "<a href=\"/rewriteme\">test</a>", head);
    } else {
        gethostname(body, sizeof body - 1);
        say(handle, "200 OK", headers, body, head);
    }
}

/* Answers from the address that was asked: on a node that has several, the kernel would choose by the way back. */
static void datagram(int handle) {
    char request[4096], answer[4096], asked[CMSG_SPACE(sizeof(struct in6_pktinfo))];
    struct sockaddr_in6 peer;
    struct iovec data = {request, sizeof request - 1};
    struct msghdr message = {.msg_name = &peer, .msg_namelen = sizeof peer, .msg_iov = &data, .msg_iovlen = 1,
                             .msg_control = asked, .msg_controllen = sizeof asked};
    ssize_t size = recvmsg(handle, &message, 0);
    if (size < 0) {
        return;
    }
    request[size] = 0;
    request[strcspn(request, "\r\n")] = 0;
    printf("UDP %s\n", request);
    fflush(stdout);
    if (!strncmp(request, "echo ", 5)) {
        strcpy(answer, request + 5);
    } else if (!strcmp(request, "clientip")) {
        client_of((struct sockaddr *)&peer, answer, sizeof answer);
    } else {
        gethostname(answer, sizeof answer - 1);
    }
    data = (struct iovec){answer, strlen(answer)};
    if (sendmsg(handle, &message, 0) < 0) {
        perror("testserver: send");
    }
}

static int exactly(int handle, unsigned char *target, size_t length) {
    for (size_t got = 0; got < length;) {
        ssize_t size = read(handle, target + got, length - got);
        if (size <= 0) {
            return 0;
        }
        got += (size_t)size;
    }
    return 1;
}

static void frame(int handle, int kind, int flags, unsigned stream, const void *payload, size_t length) {
    unsigned char out[256] = {0, (unsigned char)(length >> 8), (unsigned char)length, (unsigned char)kind,
                              (unsigned char)flags};
    unsigned number = htonl(stream);
    memcpy(out + 5, &number, 4);
    memcpy(out + 9, payload, length);
    if (write(handle, out, 9 + length) < 0) {
        perror("testserver: write");
    }
}

/* HTTP/2 as far as one unary call needs it. Source: RFC 9113, RFC 7541, grpc/health/v1/health.proto. */
static void grpc(int handle, const struct sockaddr *peer) {
    enum { DATA, HEADERS, SETTINGS = 4, PING = 6, END_STREAM = 1, ACK = 1, END_HEADERS = 4 };
    static const char opening[] = "\x88\x00\x0c" "content-type" "\x10" "application/grpc";
    static const char trailer[] = "\x00\x0b" "grpc-status" "\x01" "0";
    static const unsigned char serving[] = {0, 0, 0, 0, 2, 8, 1};
    unsigned char head[9], payload[16384];
    (void)peer;
    if (!exactly(handle, payload, 24)) {
        return;
    }
    frame(handle, SETTINGS, 0, 0, "", 0);
    while (exactly(handle, head, sizeof head)) {
        size_t length = (size_t)head[0] << 16 | (size_t)head[1] << 8 | head[2];
        unsigned stream;
        memcpy(&stream, head + 5, 4);
        stream = ntohl(stream);
        if (length > sizeof payload || !exactly(handle, payload, length)) {
            return;
        }
        if (head[3] == SETTINGS && !(head[4] & ACK)) {
            frame(handle, SETTINGS, ACK, 0, "", 0);
        } else if (head[3] == PING && !(head[4] & ACK)) {
            frame(handle, PING, ACK, 0, payload, length);
        } else if ((head[3] == DATA || head[3] == HEADERS) && head[4] & END_STREAM) {
            frame(handle, HEADERS, END_HEADERS, stream, opening, sizeof opening - 1);
            frame(handle, DATA, 0, stream, serving, sizeof serving);
            frame(handle, HEADERS, END_HEADERS | END_STREAM, stream, trailer, sizeof trailer - 1);
        }
    }
}

int main(int count, char **words) {
    struct sigaction leaving = {.sa_handler = leave}, ignoring = {.sa_handler = SIG_IGN};
    int is_grpc = count > 1 && !strcmp(words[1], "grpc");
    if (count < 2 || (!is_grpc && strcmp(words[1], "http"))) {
        fputs("usage: testserver http [PORT] [ILL_AFTER] | testserver grpc [PORT]\n", stderr);
        return 2;
    }
    int port = count > 2 ? atoi(words[2]) : is_grpc ? 5000 : 8080;
    ill_after = count > 3 ? atoi(words[3]) : -1;
    started = time(0);
    sigaction(SIGTERM, &leaving, 0);
    sigaction(SIGINT, &leaving, 0);
    sigaction(SIGCHLD, &ignoring, 0);
    sigaction(SIGPIPE, &ignoring, 0);
    struct pollfd ready[] = {{.fd = listener(SOCK_STREAM, port), .events = POLLIN},
                             {.fd = is_grpc ? -1 : listener(SOCK_DGRAM, port), .events = POLLIN}};
    printf("serving on port %d\n", port);
    fflush(stdout);
    for (;;) {
        if (poll(ready, 2, -1) < 0) {
            continue;
        }
        if (ready[1].revents & POLLIN) {
            datagram(ready[1].fd);
        }
        if (!(ready[0].revents & POLLIN)) {
            continue;
        }
        struct sockaddr_in6 peer;
        socklen_t room = sizeof peer;
        int handle = accept(ready[0].fd, (struct sockaddr *)&peer, &room);
        if (handle >= 0 && fork() == 0) {
            (is_grpc ? grpc : http)(handle, (struct sockaddr *)&peer);
            _exit(0);
        }
        close(handle);
    }
}
