"""Sends the load to an API server: with client-go over HTTP/2 if it is built, otherwise over HTTP/1.1."""

import contextlib
import http.client
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent import futures

import measure
import msgspec

from comparison.side import Failure
from control_plane.lib.tls import openssl
from tests.component.apiserver.running_server import RunningServer

CLIENT_GO = measure.ROOT / ".cache/bin/client-go-load"
JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
APPLY = "application/apply-patch+yaml"


class Request(msgspec.Struct, frozen=True):
    """A watch sets ``until``, and is closed when those bytes have arrived ``times`` times."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes = b""
    until: bytes = b""
    times: int = 1


class Job(msgspec.Struct, frozen=True):
    """``watches`` are opened first. With ``reconnect``, each request uses a new connection."""

    requests: Sequence[Request]
    watches: Sequence[Request] = ()
    clients: int = 16
    reconnect: bool = False


class Timing(msgspec.Struct, frozen=True):
    """A job's duration until its watches have all events, and the latencies of its requests, in seconds."""

    seconds: float
    p50: float
    p99: float


type Send = Callable[[Job], Timing]


def get(path: str, accept: str = JSON, encoding: str = "identity") -> Request:
    return Request("GET", path, {"Accept": accept, "Accept-Encoding": encoding})


def write(method: str, path: str, body: object, media: str = JSON) -> Request:
    data = body if isinstance(body, bytes) else msgspec.json.encode(body)
    accept = PROTOBUF if media == PROTOBUF else JSON
    return Request(method, path, {"Accept": accept, "Content-Type": media}, data)


def client_description() -> str:
    return "client-go over HTTP/2" if CLIENT_GO.exists() else "Python's http.client over HTTP/1.1"


@contextlib.contextmanager
def job_sender(server: RunningServer, group: str = "system:masters") -> Iterator[Send]:
    """Yields a function that runs a job as a member of ``group``, and raises if any request fails."""
    if not CLIENT_GO.exists():
        yield lambda job: _send_with_python(server, group, job)
        return
    command = [CLIENT_GO, server.url, server.authority.cafile, *server.authority.issue("bench", (group,))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:

        def send_job(job: Job) -> Timing:
            assert process.stdin and process.stdout
            process.stdin.write(msgspec.json.encode(job) + b"\n")
            process.stdin.flush()
            if not (result := process.stdout.readline().decode().strip()).startswith("ok "):
                raise Failure(result or "The load generator exited.")
            return Timing(*map(float, result.split()[1:]))

        try:
            yield send_job
        finally:
            process.kill()


def _send_with_python(server: RunningServer, group: str, job: Job) -> Timing:
    context = server.user("bench", group).context
    # Go's clients offer X25519. Some systems make OpenSSL offer P-384, which would dominate each handshake.
    openssl.speed_up_handshakes(context)
    pending, latencies = iter(job.requests), []

    def connect() -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection("127.0.0.1", server.port, context=context, timeout=300)
        return connections.enter_context(contextlib.closing(connection))

    def send_pending_requests(connection: http.client.HTTPSConnection) -> None:
        for request in pending:
            sent_at = time.perf_counter()
            _read_response(_send_request(connection, request), request)
            latencies.append(time.perf_counter() - sent_at)
            if job.reconnect or request.until:
                connection.close()

    threads = job.clients + len(job.watches)
    with contextlib.ExitStack() as connections, futures.ThreadPoolExecutor(threads) as pool:
        watchers = [
            pool.submit(_read_response, _send_request(connect(), watch), watch) for watch in job.watches
        ]
        began = time.perf_counter()
        for task in [pool.submit(send_pending_requests, connect()) for _ in range(job.clients)] + watchers:
            task.result()
        seconds, ordered = time.perf_counter() - began, sorted(latencies) or [0.0]
    return Timing(seconds, ordered[len(ordered) // 2], ordered[len(ordered) * 99 // 100])


def _send_request(connection: http.client.HTTPSConnection, request: Request) -> http.client.HTTPResponse:
    connection.request(request.method, request.path, request.body or None, request.headers)
    response = connection.getresponse()
    if response.status >= 300:
        raise Failure(f"{request.method} {request.path}: {response.status}: {response.read(500)!r}")
    return response


def _read_response(response: http.client.HTTPResponse, request: Request) -> None:
    if not request.until:
        response.read()
        return
    occurrences, data = 0, b""
    while occurrences < request.times:
        if not (chunk := response.read1(1 << 16)):
            raise Failure(f"{request.path} ended after {occurrences} of {request.times} events.")
        data = data[1 - len(request.until) :] + chunk
        occurrences += data.count(request.until)
