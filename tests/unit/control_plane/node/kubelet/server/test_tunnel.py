"""The tunnel between a client and the runtime's streaming server, over real sockets."""

import asyncio
import contextlib
import itertools
import random
from collections.abc import Awaitable, Callable, Iterator

import pytest
import uvloop

from control_plane.lib.http.core.messages import READ_AHEAD
from control_plane.node.kubelet import limits
from control_plane.node.kubelet.server import tunnel

UPGRADED = b"HTTP/1.1 101 Switching Protocols\r\n\r\n"
NOT_FOUND = b"HTTP/1.1 404 Not Found\r\n\r\n"
type Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Client:
    """Sends ``input_chunks`` and stays connected. Each write takes ``write_turns`` loop iterations."""

    def __init__(self, input_chunks: Iterator[bytes] | None = None, write_turns: int = 0) -> None:
        self._input_chunks, self._write_turns = input_chunks or iter(()), write_turns
        self.output: list[bytes] = []

    async def read(self) -> bytes:
        return next(self._input_chunks, b"") or await asyncio.Future[bytes]()

    async def write(self, data: bytes) -> None:
        self.output.append(data)
        for _ in range(self._write_turns):
            await asyncio.sleep(0)


@pytest.fixture(params=[None, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    with asyncio.Runner(loop_factory=request.param) as loop_runner:
        yield loop_runner


async def run_tunnel(client: Client, serve: Serve, scheme: str = "http") -> bytes:
    """Returns what the client got from a runtime that runs ``serve`` after the request's first byte."""
    served = asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await (reader.readuntil(b"\r\n\r\n") if scheme == "http" else reader.read(1))
            await serve(reader, writer)
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()
        served.set()

    async with asyncio.timeout(120), await asyncio.start_server(handle, "127.0.0.1", 0) as runtime:
        url = f"{scheme}://127.0.0.1:{runtime.sockets[0].getsockname()[1]}/exec/token"
        await tunnel.proxy_stream(client, tunnel.Head("POST", "/exec", {}, ()), url, 3600)
        await served.wait()
    return b"".join(client.output)


def random_chunks(data: bytes, rng: random.Random) -> Iterator[bytes]:
    start = 0
    while start < len(data):
        size = rng.choice((1, 3, len(UPGRADED) - 1, 4096, 70_000, 600_000))
        yield data[start : start + size]
        start += size


def respond_with(*chunks: bytes) -> Serve:
    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for chunk in chunks:
            writer.write(chunk)
            await writer.drain()
            await asyncio.sleep(0)

    return serve


@pytest.mark.parametrize("seed", range(10))
def test_tunnel_relays_both_directions_unchanged_in_any_chunks(runner: asyncio.Runner, seed: int) -> None:
    rng = random.Random(seed)
    stdin, stdout = (rng.randbytes(rng.choice((0, 1, 100_000, 5_000_000))) for _ in range(2))
    client = Client(iter([*random_chunks(stdin, rng)]), write_turns=rng.choice((0, 50)))
    received = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await respond_with(*random_chunks(UPGRADED + stdout, rng))(reader, writer)
        received.append(await reader.readexactly(len(stdin)))

    is_same = runner.run(run_tunnel(client, serve)) == UPGRADED + stdout and received == [stdin]
    assert is_same


def test_tunnel_stops_reading_from_the_runtime_while_the_client_is_slow(runner: asyncio.Runner) -> None:
    client = Client(write_turns=200)
    output = runner.run(run_tunnel(client, respond_with(UPGRADED, bytes(64 * READ_AHEAD))))
    assert len(output) == len(UPGRADED) + 64 * READ_AHEAD
    # uvloop can deliver one more read before a pause takes effect.
    assert max(map(len, client.output)) <= 3 * READ_AHEAD


def test_tunnel_stops_reading_from_the_client_while_the_runtime_does_not_read(runner: asyncio.Runner) -> None:
    chunks = itertools.repeat(bytes(1 << 20), 200)

    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(UPGRADED)
        for _turn in range(200):
            await asyncio.sleep(0)

    assert runner.run(run_tunnel(Client(chunks), serve)) == UPGRADED
    assert 100 < len([*chunks]) < 200


def test_tunnel_truncates_a_long_error_response(runner: asyncio.Runner) -> None:
    body = random.Random(1).randbytes(limits.STREAM_RESPONSE_BYTES + 1000)
    output = runner.run(run_tunnel(Client(), respond_with(NOT_FOUND + body[:10], body[10:])))
    assert output == NOT_FOUND + body[: limits.STREAM_RESPONSE_BYTES]


@pytest.mark.parametrize(
    "response",
    [b"", UPGRADED[:-1], UPGRADED[:-2] + b"X: " + b"x" * limits.STREAM_RESPONSE_BYTES + b"\r\n\r\n"],
    ids=["none", "incomplete", "too-long"],
)
def test_tunnel_reports_an_invalid_response_head(runner: asyncio.Runner, response: bytes) -> None:
    output = runner.run(run_tunnel(Client(), respond_with(response)))
    assert output.startswith(b"HTTP/1.1 500 ")
    assert output.endswith(b"the container runtime sent no valid response")


def test_tunnel_reports_a_failed_tls_handshake_with_the_runtime(runner: asyncio.Runner) -> None:
    output = runner.run(run_tunnel(Client(), respond_with(NOT_FOUND), "https"))
    assert output.startswith(b"HTTP/1.1 500 ")
    assert b"error dialing the container runtime" in output
