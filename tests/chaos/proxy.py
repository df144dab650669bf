"""TCP proxies that hold, delay or reset the traffic between named processes.

Held data is delivered once its rule is removed, as TCP retransmits it after a partition. The proxies run in a
process that does nothing else: if Raft's messages had to wait for the test's clients on a busy computer, etcd
would never have a leader.
"""

import asyncio
import contextlib
import math
import pickle
import re
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import uvloop

_PEER_URL = re.compile(rb"X-PeerURLs: http://127.0.0.1:(\d+)", re.IGNORECASE)


class Rule(NamedTuple):
    """Delays the data from ``senders`` to ``receivers``, by default for as long as the rule exists."""

    senders: Collection[str]
    receivers: Collection[str]
    delay: float = math.inf

    def reverse(self) -> Rule:
        return Rule(self.receivers, self.senders, self.delay)

    def matches(self, sender: str, receiver: str) -> bool:
        return sender in self.senders and receiver in self.receivers


class Route(NamedTuple):
    """Forwards a loopback port. For Raft's traffic, ``client`` has the members' names by peer port."""

    port: int
    client: str | Mapping[int, str]
    target: str
    target_port: int

    def client_of(self, request: bytes) -> str:
        if isinstance(self.client, str):
            return self.client
        match = _PEER_URL.search(request)  # Raft's messages have this header, but health probes do not.
        return self.client[int(match[1])] if match else ""


class Network:
    """Controls the proxy process."""

    def __init__(self) -> None:
        self.routes: list[Route] = []

    @contextlib.contextmanager
    def started(self) -> Iterator[None]:
        """The process exits when its input is closed."""
        command = [sys.executable, "-c", "from tests.chaos import proxy; proxy.main()"]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, bufsize=0, cwd=Path(__file__).parents[2], start_new_session=True
        ) as self._process:
            self._send("listen", self.routes)
            yield

    def _send(self, command: str, argument: object) -> None:
        self._process.stdin.write(pickle.dumps((command, argument)))

    @contextlib.contextmanager
    def applying(self, *rules: Rule) -> Iterator[None]:
        self._send("apply", rules)
        try:
            yield
        finally:
            self._send("apply", ())

    def reset(self, rule: Rule) -> None:
        """Closes the connections that a rule affects. Their held data is lost."""
        self._send("reset", rule)


class _Proxies:
    def __init__(self) -> None:
        self._rules: Sequence[Rule] = ()
        #: The two ends of each connection, by the task that forwards it.
        self._connections: dict[asyncio.Task[None], tuple[str, str]] = {}

    async def serve(self) -> None:
        with contextlib.suppress(EOFError):
            while True:
                command, argument = await asyncio.to_thread(pickle.load, sys.stdin.buffer)
                await getattr(self, command)(argument)

    async def listen(self, routes: Sequence[Route]) -> None:
        for route in routes:

            def accept(
                reader: asyncio.StreamReader, writer: asyncio.StreamWriter, route: Route = route
            ) -> None:
                task = asyncio.create_task(self._forward(reader, writer, route))
                self._connections[task] = ("", route.target)
                task.add_done_callback(self._connections.pop)
                task.add_done_callback(lambda _: writer.close())

            await asyncio.start_server(accept, "127.0.0.1", route.port)

    async def apply(self, rules: Sequence[Rule]) -> None:
        self._rules = rules

    async def reset(self, rule: Rule) -> None:
        for task, (client, target) in self._connections.items():
            if rule.matches(client, target) or rule.matches(target, client):
                task.cancel()
        await asyncio.sleep(0.05)  # The next command may remove the rule that holds their data.

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, route: Route
    ) -> None:
        requests: _Queue = asyncio.Queue()
        responses: _Queue = asyncio.Queue()
        try:
            first = await reader.read(65536)
            requests.put_nowait((time.monotonic(), first))
            client, target = self._connections[asyncio.current_task()] = route.client_of(first), route.target
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", route.target_port)
            with contextlib.closing(target_writer):
                async with asyncio.TaskGroup() as group:
                    group.create_task(_receive(reader, requests))
                    group.create_task(_receive(target_reader, responses))
                    group.create_task(self._deliver(requests, target_writer, client, target))
                    group.create_task(self._deliver(responses, writer, target, client))
        except* OSError:
            pass  # One end has closed the connection, and the other one is closed with it.

    async def _deliver(self, queue: _Queue, sink: asyncio.StreamWriter, sender: str, receiver: str) -> None:
        while True:
            received, data = await queue.get()
            while any(  # noqa: ASYNC110 (waits for a time or for a rule's removal)
                rule.matches(sender, receiver) and time.monotonic() < received + rule.delay
                for rule in self._rules
            ):
                await asyncio.sleep(0.02)
            if not data or sink.is_closing():
                raise ConnectionResetError
            sink.write(data)
            await sink.drain()


_Queue = asyncio.Queue[tuple[float, bytes]]


async def _receive(source: asyncio.StreamReader, queue: _Queue) -> None:
    """Queues everything that arrives, and then empty bytes."""
    with contextlib.suppress(OSError):
        while data := await source.read(65536):
            queue.put_nowait((time.monotonic(), data))
    queue.put_nowait((time.monotonic(), b""))


def main() -> None:
    uvloop.run(_Proxies().serve())
