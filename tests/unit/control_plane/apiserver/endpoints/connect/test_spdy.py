"""SPDY/3.1 frames, between two sessions of ours and against bytes fixed by the draft."""

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.apiserver.endpoints.connect import spdy


def test_spdy_dictionary_matches_specification_checksum() -> None:
    # The checksum that every SPDY/3 stream carries as the identifier of its dictionary.
    assert (len(spdy.DICTIONARY), zlib.adler32(spdy.DICTIONARY)) == (1423, 0xE3C6A7C2)


def test_spdy_client_streams_have_headers_and_odd_ids() -> None:
    client, server = spdy.Session(1), spdy.Session(2)
    for number, kind in ((1, "error"), (3, "stdin"), (5, "stdout")):
        stream, frame = client.open_stream({"streamType": kind})
        assert stream == number
        assert list(server.receive(frame)) == [spdy.Opened(number, {"streamtype": kind}, False)]
        assert list(client.receive(server.reply_frame(number))) == [spdy.Reply(number, False)]


@given(st.lists(st.tuples(st.binary(max_size=300), st.booleans()), max_size=8), st.integers(1, 64))
def test_spdy_data_frames_parse_under_any_chunking(frames: list[tuple[bytes, bool]], size: int) -> None:
    client, server = spdy.Session(1), spdy.Session(2)
    stream, wire = client.open_stream({"streamtype": "stdin"})
    wire += b"".join(client.data_frame(stream, data, fin=fin) for data, fin in frames)
    events: list[spdy.FrameEvent] = []
    for start in range(0, len(wire), size):
        events += server.receive(wire[start : start + size])
    assert events[1:] == [spdy.Data(stream, data, fin) for data, fin in frames]


def test_spdy_replies_to_peer_pings_but_not_to_ping_replies() -> None:
    client = spdy.Session(1)
    ping = bytes.fromhex("80030006 00000004 00000002".replace(" ", ""))
    assert list(client.receive(ping)) == [spdy.Pinged(ping)]
    assert list(client.receive(ping[:-1] + b"\x01")) == []


def test_spdy_reset_and_goaway_frames_are_parsed() -> None:
    client = spdy.Session(1)
    assert list(client.receive(client.reset_frame(3, 5) + client.goaway_frame(1, 2))) == [
        spdy.Reset(3, 5),
        spdy.Closed(2),
    ]


@pytest.mark.parametrize(
    "wire", ["80020001 00000000", "80030001 00000002 0000", "80030002 00000008 00000001 ffffffff"]
)
def test_malformed_spdy_frame_raises_protocol_error(wire: str) -> None:
    with pytest.raises(spdy.ProtocolError):
        list(spdy.Session(1).receive(bytes.fromhex(wire.replace(" ", ""))))
