"""Fake Loki, Elasticsearch and syslog backends that accept, reject and respond like the real ones.

They validate input by the real backends' rules, and can be made unavailable.

Source: Loki's HTTP API and its validation of labels; Elasticsearch's bulk API; RFC 5424 and RFC 6587.
"""

import gzip
import json
import re
import socketserver
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

type Answer = tuple[int, bytes]
_SYSLOG = re.compile(
    rb"<(\d{1,3})>1 (\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{1,6}Z) (\S+) (\S{1,48}) - - "
    rb'\[kubernetes@32473((?: [!#-<>-\\^-~]{1,32}="(?:[^"\\\]]|\\["\\\]])*")+)\] (.*)',
    re.DOTALL,
)


class Store:
    """``lines`` has each accepted message and its metadata. ``trouble``, if set, responds instead."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0, context: ssl.SSLContext | None = None) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []
        self.requests: list[dict[str, str]] = []
        self.fault: Callable[[], Answer] | None = None
        self._server = self._serve(host, port)
        if context:
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.port = self._server.server_address[1]
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True)
        self._thread.start()

    def _serve(self, host: str, port: int) -> socketserver.TCPServer:
        store = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if self.headers.get("Content-Encoding") == "gzip":
                    body = gzip.decompress(body)
                store.requests.append({**dict(self.headers), "path": self.path})
                status, response = store.fault() if store.fault else store.ingest(self.path, body)
                self.send_response(status)
                if status != 204:
                    self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(response)

            def log_message(self, *_: object) -> None:
                pass

        return _Server((host, port), Handler)

    def ingest(self, path: str, body: bytes) -> Answer:
        raise NotImplementedError

    @property
    def texts(self) -> list[str]:
        return [text for text, _ in self.lines]

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    allow_reuse_address = True


class Loki(Store):
    """Lines with the same labels, timestamp and text are deduplicated."""

    oldest = 0
    """Nanoseconds: entries before are too far behind."""

    def __init__(self, *arguments: Any, **extra: Any) -> None:
        self._seen_lines: set[tuple[str, str, str]] = set()
        super().__init__(*arguments, **extra)

    def ingest(self, path: str, body: bytes) -> Answer:
        if path != "/loki/api/v1/push":
            return 404, b"404 page not found\n"
        problems = []
        for stream in json.loads(body)["streams"]:
            labels = stream["stream"]
            if not labels or not all(re.fullmatch(r"[a-zA-Z_][a-zA-Z0-9_]*", name) for name in labels):
                return 400, b"error parsing labels"
            for time, text in stream["values"]:
                if not isinstance(time, str):
                    return 400, b"Value is string, but can't find closing"
                if int(time) < self.oldest:
                    problems.append(f"entry for stream '{labels}' has timestamp too old: {time}")
                elif (key := (str(labels), time, text)) not in self._seen_lines:
                    self._seen_lines.add(key)
                    self.lines.append((text, {**labels, "time": time}))
        return (400, problems[-1].encode()) if problems else (204, b"")


class Elasticsearch(Store):
    """``full`` lines of each request are throttled. Documents without a message are rejected."""

    full = 0
    #: The status and error type that every item gets, as from a blocked or missing index.
    blocked: tuple[int, str] | None = None

    def __init__(self, *arguments: Any, **extra: Any) -> None:
        self.documents: dict[str, dict[str, Any]] = {}
        super().__init__(*arguments, **extra)

    def ingest(self, path: str, body: bytes) -> Answer:
        if not path.endswith("/_bulk") or not body.endswith(b"\n"):
            return 400, b'{"error":"The bulk request must be terminated by a newline [\\n]"}'
        parts = [json.loads(line) for line in body.splitlines()]
        items = []
        for number, (action, document) in enumerate(zip(parts[::2], parts[1::2], strict=True)):
            name = action["create"]["_id"]
            if self.blocked:
                status, kind = self.blocked
                items.append({"create": {"_id": name, "status": status, "error": {"type": kind}}})
            elif number < self.full:
                error = {"type": "es_rejected_execution_exception", "reason": "rejected execution"}
                items.append({"create": {"_id": name, "status": 429, "error": error}})
            elif name in self.documents:
                error = {"type": "version_conflict_engine_exception", "reason": "document already exists"}
                items.append({"create": {"_id": name, "status": 409, "error": error}})
            elif document["message"] == "unfit":
                error = {"type": "document_parsing_exception", "reason": "failed to parse"}
                items.append({"create": {"_id": name, "status": 400, "error": error}})
            else:
                self.documents[name] = document
                self.lines.append((document["message"], document))
                items.append({"create": {"_id": name, "status": 201, "result": "created"}})
        self.full = 0
        failed = any(item["create"]["status"] >= 300 for item in items)
        return 200, json.dumps({"took": 1, "errors": failed, "items": items}).encode()


class Syslog(Store):
    """``malformed`` has the messages that violate RFC 5424."""

    def _serve(self, host: str, port: int) -> socketserver.TCPServer:
        store = self
        self.malformed: list[bytes] = []

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while count := self._count():
                    store.put(self.rfile.read(count))

            def _count(self) -> int:
                digits = b""
                while (byte := self.rfile.read(1)) not in (b" ", b""):
                    digits += byte
                return int(digits or 0)

        class Server(socketserver.ThreadingTCPServer):
            daemon_threads = True
            allow_reuse_address = True

        return Server((host, port), Handler)

    def put(self, message: bytes) -> None:
        match = _SYSLOG.fullmatch(message)
        if match is None:
            self.malformed.append(message)
            return
        fields = dict(re.findall(r'(\S+)="((?:[^"\\]|\\.)*)"', match[5].decode()))
        self.lines.append(
            (match[6].decode(), {"priority": int(match[1]), "host": match[3].decode(), **fields})
        )
