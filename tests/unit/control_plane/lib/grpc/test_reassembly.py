"""A gRPC connection reassembles messages at a cost that is linear in their size."""

import random
import time
import tracemalloc
from collections.abc import Callable

import pytest

from control_plane.lib.grpc import connection, frames
from control_plane.lib.grpc.status import MessageTooLarge, RpcError


class CollectingCall(connection.Call):
    def __init__(self) -> None:
        super().__init__()
        self.messages: list[bytes] = []
        self.error: RpcError | None = None

    def on_message(self, data: bytes) -> None:
        self.messages.append(data)

    def on_end(self, error: RpcError | None) -> None:
        self.error = error


type Meter = Callable[[Callable[[bytes], None], list[bytes]], float]


def cpu_seconds(deliver: Callable[[bytes], None], reads: list[bytes]) -> float:
    started = time.process_time()
    for data in reads:
        deliver(data)
    return time.process_time() - started


def allocated_bytes(deliver: Callable[[bytes], None], reads: list[bytes]) -> float:
    """Adds up each read's peak, so that copying the buffer for each frame counts each time."""
    total = 0
    tracemalloc.start()
    try:
        for data in reads:
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            deliver(data)
            total += tracemalloc.get_traced_memory()[1] - before
    finally:
        tracemalloc.stop()
    return total


def receive(
    call: CollectingCall, messages: list[bytes], frame_size: int, read_size: int, meter: Meter = cpu_seconds
) -> float:
    """Delivers the messages in frames and reads of these sizes. Returns what that cost."""
    body = b"".join(b"\0" + frames.U32.pack(len(message)) + message for message in messages)
    wire = b"".join(
        frames.encode_frame(frames.DATA, 0, 1, body[offset : offset + frame_size])
        for offset in range(0, len(body), frame_size)
    )
    receiver = connection.Connection(lambda _: None)
    receiver.start_call(b"", b"", True, call)
    reads = [wire[offset : offset + read_size] for offset in range(0, len(wire), read_size)]
    return meter(receiver.data_received, reads)


async def test_messages_survive_any_split_into_frames_and_reads() -> None:
    rng = random.Random(1)
    for _ in range(300):
        messages = [rng.randbytes(rng.choice((0, 1, 5, 300))) for _ in range(5)]
        receive(call := CollectingCall(), messages, rng.randint(1, 400), rng.randint(1, 400))
        assert call.messages == messages


@pytest.mark.parametrize("meter", [allocated_bytes, pytest.param(cpu_seconds, marks=pytest.mark.tier3)])
async def test_grpc_message_reassembly_cost_is_linear_in_size(meter: Meter) -> None:
    small = receive(CollectingCall(), [bytes(1 << 10)] * (8 << 10), 1 << 10, 1 << 10, meter)
    large = receive(call := CollectingCall(), [bytes(8 << 20)], 1 << 10, 1 << 10, meter)
    assert len(call.messages) == 1
    assert large < 20 * small


async def test_oversized_grpc_message_is_not_buffered() -> None:
    call = CollectingCall()
    call.max_message_bytes = 1000
    receive(call, [bytes(1001)], 100, 100)
    assert isinstance(call.error, MessageTooLarge)
    assert (call.error.size_bytes, call.messages) == (1001, [])
