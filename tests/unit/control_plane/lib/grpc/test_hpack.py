"""Compares our header blocks with a library that implements all of RFC 7541."""

import contextlib

import hpack as reference
import pytest
from hpack.table import HeaderTable
from hypothesis import given
from hypothesis import strategies as st

from control_plane.lib.grpc import hpack

TEXT = st.text(st.characters(max_codepoint=255), max_size=200)
NAME = st.text(st.characters(codec="ascii", categories=("Ll", "Nd")), min_size=1, max_size=150)
HEADERS = st.lists(st.tuples(NAME, TEXT) | st.sampled_from(hpack.STATIC), max_size=8)


def encode_headers(headers: list[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.encode(), value.encode("latin-1")) for name, value in headers]


def test_hpack_static_table_matches_rfc_7541() -> None:
    assert encode_headers(list(hpack.STATIC)) == [
        (bytes(name), bytes(value)) for name, value in HeaderTable.STATIC_TABLE
    ]


@given(HEADERS)
def test_decodes_blocks_from_reference_encoder(headers: list[tuple[str, str]]) -> None:
    encoder = reference.Encoder()
    encoder.header_table_size = 0
    for huffman in (True, False):
        block = encoder.encode(encode_headers(headers), huffman=huffman)
        assert list(hpack.decode(block)) == headers


@given(HEADERS)
def test_reference_decoder_reads_encoded_blocks(headers: list[tuple[str, str]]) -> None:
    decoded = reference.Decoder().decode(hpack.encode(headers), raw=True)
    assert [(bytes(name), bytes(value)) for name, value in decoded] == encode_headers(headers)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_decode_or_raise_decode_error(block: bytes) -> None:
    with contextlib.suppress(hpack.DecodeError):
        hpack.decode(block)


@pytest.mark.parametrize(
    ("block", "reason"),
    [
        (b"\xbe", "invalid header index 62"),
        (b"\x3f\xe1\x1f", "dynamic table"),
        (b"\x00\x05ab", "truncated"),
        (b"\x7f\xff\xff\xff\xff\xff\x0f", "too long"),
        (b"\x00\x81\x00\x00", "padded"),
    ],
)
def test_malformed_block_error_names_reason(block: bytes, reason: str) -> None:
    with pytest.raises(hpack.DecodeError, match=reason):
        hpack.decode(block)


@given(st.lists(HEADERS, max_size=6), st.sampled_from((0, 64, 4096)))
def test_dynamic_table_references_are_decoded_across_blocks(
    blocks: list[list[tuple[str, str]]], size: int
) -> None:
    encoder, decoder = reference.Encoder(), hpack.Decoder()
    for number, headers in enumerate(blocks):
        if number == 1:
            encoder.header_table_size = size
        for _ in range(2):
            assert list(decoder.decode(encoder.encode(encode_headers(headers)))) == headers


def test_decoded_header_size_is_limited() -> None:
    encoder, decoder = reference.Encoder(), hpack.Decoder(limit=100_000)
    large = [(b"x", b"y" * 4000)]
    decoder.decode(encoder.encode(large))
    with pytest.raises(hpack.DecodeError, match="too large"):
        decoder.decode(encoder.encode(large) * 50)
