"""All writes arrive in order, even when the socket is full, and the TLS buffer stays small."""

import asyncio
import random
import types

import pytest

from control_plane.lib.http.core.messages import WRITE_HIGH_WATER
from control_plane.lib.http.core.write_buffer import MAX_PIECE_BYTES, MIN_PIECE_BYTES, WriteBuffer


class FakeTlsTransport(asyncio.Transport):
    """Buffers what does not fit in the socket, and signals that like the event loop's transports."""

    def __init__(self, clients: int = 5000) -> None:
        super().__init__({"ssl_object": object()})
        self.free_bytes = self.buffered = 0
        self.received = bytearray()
        self.closed = False
        self.output_buffer = WriteBuffer(self, types.SimpleNamespace(connections=range(clients), endless=()))

    def set_write_buffer_limits(self, high=None, low=None) -> None:
        self.high = high

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def write(self, data) -> None:
        assert not self.closed
        self.received += data
        sent = min(self.free_bytes, len(data))
        self.free_bytes -= sent
        self.buffered += len(data) - sent
        if self.buffered >= self.high:
            self.output_buffer.stop()

    def read_by_client(self, size: int) -> bool:
        self.buffered, self.free_bytes = 0, size
        return self.output_buffer.resume()

    def close(self) -> None:
        self.closed = True


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(("clients", "piece"), [(1, MAX_PIECE_BYTES), (5000, MIN_PIECE_BYTES)])
def test_writes_arrive_in_order_and_in_smaller_chunks_with_many_clients(
    seed: int, clients: int, piece: int
) -> None:
    rng, tls, written = random.Random(seed), FakeTlsTransport(clients), bytearray()
    for _ in range(100):
        if rng.random() < 0.7:
            data = rng.randbytes(rng.choice((0, 1, 900, piece, piece + 1, 400_000)))
            written += data
            tls.output_buffer.write(data)
        else:
            tls.read_by_client(rng.randrange(300_000))
        assert tls.buffered < piece + MIN_PIECE_BYTES
        assert tls.output_buffer.unsent_bytes == len(written) - len(tls.received) + tls.buffered
    tls.output_buffer.close()
    assert tls.closed and tls.received == written


def test_writer_pauses_at_high_water_mark_until_low_water_mark() -> None:
    tls = FakeTlsTransport()
    assert not tls.output_buffer.write(bytes(WRITE_HIGH_WATER))
    assert tls.output_buffer.write(bytes(2 * MIN_PIECE_BYTES))
    assert tls.read_by_client(WRITE_HIGH_WATER // 2)
    assert not tls.read_by_client(WRITE_HIGH_WATER // 3)
    assert not tls.read_by_client(WRITE_HIGH_WATER)
    assert tls.output_buffer.unsent_bytes == 0
