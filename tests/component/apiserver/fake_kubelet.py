"""A fake kubelet streaming server in a thread: logs, exec and port-forward over SPDY and TLS.

``exec`` echoes stdin in upper case to stdout and the command to stderr, and exits when stdin is closed.
``portForward`` echoes each connection's bytes.
"""

import asyncio
import contextlib
import json
import ssl
import threading
from collections.abc import Awaitable, Callable
from urllib.parse import parse_qs, urlsplit

from control_plane.apiserver.endpoints.connect import spdy


class FakeKubelet:
    def __init__(self, certificate: str, key: str, client_ca: str) -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificate, key)
        self.context.load_verify_locations(client_ca)
        self.context.verify_mode = ssl.CERT_REQUIRED
        self.port = 0
        #: Handles every connection instead, if it is set.
        self.override: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]] | None = None
        self.requests: list[tuple[str, str]] = []
        self.resizes: list[dict[str, int]] = []
        self._started = threading.Event()
        self._loop = asyncio.new_event_loop()
        self._stop = asyncio.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> FakeKubelet:
        self._thread.start()
        assert self._started.wait(5)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(5)

    def _run(self) -> None:
        self._loop.run_until_complete(self._serve())
        self._loop.close()

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._handle, "127.0.0.1", 0, ssl=self.context)
        self.port = server.sockets[0].getsockname()[1]
        self._started.set()
        await self._stop.wait()
        server.close()
        tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self.override is not None:
            await self.override(reader, writer)
            return
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            method, target, _ = head.split("\r\n")[0].split(" ")
            self.requests.append((method, target))
            path = urlsplit(target)
            if path.path.startswith("/containerLogs/"):
                await self._serve_logs(writer, path.path)
            elif path.path.startswith("/exec/"):
                await self._send_upgrade_response(writer, "v4.channel.k8s.io")
                await self._serve_exec(reader, writer, parse_qs(path.query))
            elif path.path.startswith("/portForward/"):
                await self._send_upgrade_response(writer, "portforward.k8s.io")
                await self._serve_port_forward(reader, writer)
            else:
                body = f"{method} {target}".encode()
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            await writer.drain()
            writer.close()
            await writer.wait_closed()

    async def _serve_logs(self, writer: asyncio.StreamWriter, path: str) -> None:
        if path.endswith("/waiting"):
            body = b'container "waiting" in pod "p" is waiting to start: ContainerCreating'
            writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
            return
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for line in (b"first\n", b"second\n"):
            writer.write(b"%x\r\n%b\r\n" % (len(line), line))
            await writer.drain()
        writer.write(b"0\r\n\r\n")

    @staticmethod
    async def _send_upgrade_response(writer: asyncio.StreamWriter, protocol: str) -> None:
        writer.write(
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
            b"X-Stream-Protocol-Version: " + protocol.encode() + b"\r\n\r\n"
        )
        await writer.drain()

    async def _serve_exec(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, query: dict[str, list[str]]
    ) -> None:
        session = spdy.Session(first_stream=2)
        streams: dict[str, int] = {}
        expected_streams = 1 + sum(name in query for name in ("input", "output", "error"))
        greeted = False
        while data := await reader.read(65536):
            for event in session.receive(data):
                match event:
                    case spdy.Opened(stream, headers, _):
                        streams[headers["streamtype"]] = stream
                        writer.write(session.reply_frame(stream))
                        # At once: the input may have come, and ended, with the last stream's opening.
                        if not greeted and len(streams) >= expected_streams:
                            greeted = True
                            self._send_exec_greeting(session, writer, streams, query)
                    case spdy.Data(stream, payload, fin) if stream == streams.get("stdin"):
                        if payload:
                            writer.write(session.data_frame(streams["stdout"], payload.upper()))
                        if fin:
                            self._finish_exec(session, writer, streams, query)
                    case spdy.Data(stream, payload, _) if stream == streams.get("resize"):
                        self.resizes.append(json.loads(payload))
            await writer.drain()

    def _send_exec_greeting(
        self,
        session: spdy.Session,
        writer: asyncio.StreamWriter,
        streams: dict[str, int],
        query: dict[str, list[str]],
    ) -> None:
        if "stderr" in streams:
            writer.write(session.data_frame(streams["stderr"], " ".join(query["command"]).encode() + b"\n"))
        if "input" not in query:
            writer.write(session.data_frame(streams["stdout"], b"no input\n"))
            self._finish_exec(session, writer, streams, query)

    @staticmethod
    def _finish_exec(
        session: spdy.Session,
        writer: asyncio.StreamWriter,
        streams: dict[str, int],
        query: dict[str, list[str]],
    ) -> None:
        status: dict[str, object] = {"metadata": {}, "status": "Success"}
        if query["command"][0] == "fail":
            status = {
                "metadata": {},
                "status": "Failure",
                "reason": "NonZeroExitCode",
                "message": "command terminated with non-zero exit code: exit status 3",
                "details": {"causes": [{"reason": "ExitCode", "message": "3"}]},
            }
        writer.write(session.data_frame(streams["error"], json.dumps(status).encode(), fin=True))
        for name in ("stdout", "stderr"):
            if name in streams:
                writer.write(session.data_frame(streams[name], b"", fin=True))

    async def _serve_port_forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        session = spdy.Session(first_stream=2)
        errors: dict[str, int] = {}
        data_streams: dict[int, str] = {}
        while data := await reader.read(65536):
            for event in session.receive(data):
                match event:
                    case spdy.Opened(stream, headers, _):
                        if headers["streamtype"] == "error":
                            errors[headers["requestid"]] = stream
                        else:
                            data_streams[stream] = headers["requestid"]
                        writer.write(session.reply_frame(stream))
                    case spdy.Data(stream, payload, fin) if stream in data_streams:
                        writer.write(session.data_frame(stream, payload, fin=fin))
                        if fin:
                            writer.write(session.data_frame(errors[data_streams[stream]], b"", fin=True))
                    case spdy.Pinged(reply):
                        writer.write(reply)
            await writer.drain()
