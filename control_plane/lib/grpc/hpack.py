"""HPACK, the header compression of HTTP/2.

Our clients disable the dynamic table, so decoded response blocks can be cached. A server needs a ``Decoder``,
because clients use the table before they read its SETTINGS. The tests compare with the ``hpack`` library,
whose tables would take 4 MB per process.

Source: RFC 7541.
"""

from collections.abc import Generator, Iterable
from functools import lru_cache

from control_plane.api import memo

type Headers = tuple[tuple[str, str], ...]

_STATIC = (
    ":authority|:method GET|:method POST|:path /|:path /index.html|:scheme http|:scheme https|"
    ":status 200|:status 204|:status 206|:status 304|:status 400|:status 404|:status 500|"
    "accept-charset|accept-encoding gzip, deflate|accept-language|accept-ranges|accept|"
    "access-control-allow-origin|age|allow|authorization|cache-control|content-disposition|"
    "content-encoding|content-language|content-length|content-location|content-range|"
    "content-type|cookie|date|etag|expect|expires|from|host|if-match|"
    "if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|link|location|"
    "max-forwards|proxy-authenticate|proxy-authorization|range|referer|refresh|retry-after|"
    "server|set-cookie|strict-transport-security|transfer-encoding|user-agent|vary|via|"
    "www-authenticate"
)
STATIC: Headers = tuple(
    (name, value) for name, _, value in (row.partition(" ") for row in _STATIC.split("|"))
)

_STATIC_INDEXES = {pair: index + 1 for index, pair in enumerate(STATIC)}
#: The size overhead of a table entry (RFC 7541, 4.1).
_OVERHEAD = 32
#: Approximate memory for the blocks that one decoder caches.
_CACHE_BYTES = 1 << 16
#: Longer blocks and fields stay out of the process-wide caches, because a peer chooses their content.
_SHARED_CACHE_ITEM_BYTES = 512
#: ``Decoder.steps`` yields after about this much input.
STEP_BYTES = 4096

#: The Huffman code length of each byte and of EOS, as a letter (A is 5 bits). The code is canonical, so the
#: lengths define it.
_HUFFMAN_CODE_LENGTHS = (
    "ISXXXXXXXTZXXZXXXXXXXXZXXXXXXXXXBFFHIBDGFFDGDBBBAAABBBBBBBCDKBHFIBCCCCCCCCCCCCCCCCCCCCCCDCDIOIJBKABA"
    "BABBBACCBBBABCBAABCCCCCKGJIXPRPPRRRSRSSSSSTSTTRSTSSSSQRSRSSTRQPRRSSQSRRTQRSSQQRQSRSSPRRRSRRSVVPORSRU"
    "VVVWWVTUOQVWWVWTQQVVXWWWPTPQRQQSRRUUTTVSVWVVWWWWWXWWWWWVZ"
)
_EOS_SYMBOL = 256


class DecodeError(ValueError):
    """A header block is invalid, or uses a dynamic table that is not allowed."""


@lru_cache(1)
def _huffman_tables() -> tuple[tuple[tuple[int, int], ...], dict[tuple[int, int], int]]:
    """Builds the Huffman decoding tables.

    The first maps the next byte to (symbol, length) for codes of up to 8 bits, and has length 0 otherwise.
    The second maps (length, code) to the symbol for longer codes.
    """
    lengths = [ord(letter) - 60 for letter in _HUFFMAN_CODE_LENGTHS]
    short_codes = [(0, 0)] * 256
    long_codes: dict[tuple[int, int], int] = {}
    code = previous_length = 0
    for symbol in sorted(range(_EOS_SYMBOL + 1), key=lambda symbol: (lengths[symbol], symbol)):
        length = lengths[symbol]
        if previous_length:
            code = (code + 1) << (length - previous_length)
        previous_length = length
        if length <= 8:
            start = code << (8 - length)
            short_codes[start : start + (1 << (8 - length))] = [(symbol, length)] * (1 << (8 - length))
        else:
            long_codes[length, code] = symbol
    return tuple(short_codes), long_codes


def _decode_huffman_chunk(data: bytes, output: bytearray, bits: int, size: int) -> tuple[int, int]:
    """Decodes part of a string into ``output``. Takes and returns the bits left over, and their number."""
    short_codes, long_codes = _huffman_tables()
    for byte in data:
        bits, size = bits << 8 | byte, size + 8
        while size >= 8:
            symbol, length = short_codes[bits >> (size - 8) & 0xFF]
            if not length:
                for length in range(9, size + 1):
                    decoded_symbol = long_codes.get((length, bits >> (size - length)))
                    if decoded_symbol is not None:
                        symbol = decoded_symbol
                        break
                else:
                    break
                if symbol == _EOS_SYMBOL:
                    raise DecodeError("a string contains the EOS symbol")
            output.append(symbol)
            size -= length
            bits &= (1 << size) - 1
    return bits, size


def _finish_huffman(output: bytearray, bits: int, size: int) -> str:
    short_codes = _huffman_tables()[0]
    while 0 < size < 8:
        symbol, length = short_codes[(bits + 1 << (8 - size)) - 1]
        if not 0 < length <= size:
            break
        output.append(symbol)
        size -= length
        bits &= (1 << size) - 1
    if size > 7 or bits != (1 << size) - 1:
        raise DecodeError("a string is not padded with ones")
    return output.decode("latin-1")


def _decode_integer(data: bytes, offset: int, prefix: int) -> tuple[int, int]:
    """Decodes the integer in the low ``prefix`` bits of ``data[at]``. Also returns the next offset."""
    prefix_max = (1 << prefix) - 1
    value = data[offset] & prefix_max
    offset += 1
    if value < prefix_max:
        return value, offset
    for shift in range(0, 35, 7):
        byte = data[offset]
        offset += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, offset
    raise DecodeError("an integer is too long")


def _decode_string(data: bytes, offset: int) -> Generator[None, None, tuple[str, int]]:
    is_huffman = data[offset] & 0x80
    size, offset = _decode_integer(data, offset, 7)
    raw = data[offset : offset + size]
    if len(raw) < size:
        raise DecodeError("a string is truncated")
    if not is_huffman:
        return raw.decode("latin-1"), offset + size
    output = bytearray()
    bits, count = _decode_huffman_chunk(raw[:STEP_BYTES], output, 0, 0)
    if size > STEP_BYTES:
        for start in range(STEP_BYTES, size, STEP_BYTES):
            yield
            bits, count = _decode_huffman_chunk(raw[start : start + STEP_BYTES], output, bits, count)
    return _finish_huffman(output, bits, count), offset + size


class Decoder:
    """Decodes the header blocks of one connection, in order.

    ``table`` limits the dynamic table in bytes. ``limit`` caps a block's decoded size, because one byte can
    expand a thousandfold.
    """

    __slots__ = (
        "_allowed_table_size",
        "_block_cache",
        "_block_cache_bytes",
        "_dynamic_table",
        "_max_header_bytes",
        "_max_table_size",
        "_table_size",
        "decoded_size",
    )

    def __init__(self, table: int = 4096, limit: int = 1 << 20) -> None:
        self._allowed_table_size = self._max_table_size = table
        self._max_header_bytes = limit
        #: Newest first.
        self._dynamic_table: list[tuple[str, str]] = []
        self._table_size = 0
        #: Blocks that were read since the table changed last.
        self._block_cache: dict[bytes, tuple[Headers, int]] = {}
        self._block_cache_bytes = 0
        #: The size of the last block's headers, as SETTINGS_MAX_HEADER_LIST_SIZE counts it.
        self.decoded_size = 0

    def decode(self, block: bytes) -> Headers:
        """Names and values in order. Raises DecodeError."""
        cached_block = self._block_cache.get(block)
        if cached_block is not None:
            headers, self.decoded_size = cached_block
            return headers
        fields: list[tuple[str, str]] = []
        for _ in self.decode_incrementally(block, fields):
            pass
        return tuple(fields)

    def decode_incrementally(self, block: bytes, fields: list[tuple[str, str]]) -> Generator[None]:
        """Decodes into ``fields``, and yields now and then so that the caller can let other work run."""
        offset = total = resizes = 0
        pause_offset, end = STEP_BYTES, len(block)
        table_changed = False
        try:
            while offset < end:
                if offset > pause_offset:
                    yield
                    pause_offset = offset + STEP_BYTES
                first_byte = block[offset]
                if 0x80 <= first_byte < 0xFF:
                    offset += 1
                    field = self._table_entry(first_byte & 0x7F)
                elif first_byte == 0xFF:
                    index, offset = _decode_integer(block, offset, 7)
                    field = self._table_entry(index)
                elif first_byte & 0xE0 == 0x20:
                    resizes += 1
                    if fields or resizes > 2:
                        raise DecodeError("a dynamic table size update is not at the start of the block")
                    size, offset = _decode_integer(block, offset, 5)
                    self._resize_table(size)
                    table_changed = True
                    continue
                else:
                    index, offset = _decode_integer(block, offset, 6 if first_byte & 0x40 else 4)
                    if index:
                        name = self._table_entry(index)[0]
                    else:
                        name, offset = yield from _decode_string(block, offset)
                    value, offset = yield from _decode_string(block, offset)
                    field = name, value
                    if first_byte & 0x40:
                        self._add_table_entry(name, value)
                        table_changed = True
                fields.append(field)
                total += len(field[0]) + len(field[1]) + _OVERHEAD
                if total > self._max_header_bytes:
                    raise DecodeError("the headers are too large")
        except IndexError:
            raise DecodeError("the block is truncated") from None
        self.decoded_size = total
        # Indexed fields share their text with the table, so only literals take memory.
        memory = 3 * end + 64 * len(fields) + 256
        if table_changed or self._block_cache_bytes + memory > _CACHE_BYTES:
            self._block_cache.clear()
            self._block_cache_bytes = 0
        if not table_changed and memory <= _CACHE_BYTES:
            self._block_cache[block] = tuple(fields), total
            self._block_cache_bytes += memory

    def _table_entry(self, index: int) -> tuple[str, str]:
        if 0 < index <= len(STATIC):
            return STATIC[index - 1]
        if 0 < index <= len(STATIC) + len(self._dynamic_table):
            return self._dynamic_table[index - len(STATIC) - 1]
        raise DecodeError(f"invalid header index {index}")

    def _add_table_entry(self, name: str, value: str) -> None:
        self._dynamic_table.insert(0, (name, value))
        self._table_size += len(name) + len(value) + _OVERHEAD
        self._evict_table_entries()

    def _resize_table(self, size: int) -> None:
        if size > self._allowed_table_size:
            raise DecodeError("the dynamic table is larger than was allowed")
        self._max_table_size = size
        self._evict_table_entries()

    def _evict_table_entries(self) -> None:
        while self._table_size > self._max_table_size:
            name, value = self._dynamic_table.pop()
            self._table_size -= len(name) + len(value) + _OVERHEAD


def decode(block: bytes) -> Headers:
    """Names and values in order of a block that uses no dynamic table. Raises DecodeError."""
    return _cached_block(block) if len(block) <= _SHARED_CACHE_ITEM_BYTES else _decode_static_block(block)


def _decode_static_block(block: bytes) -> Headers:
    return Decoder(table=0).decode(block)


def encode(headers: Iterable[tuple[str, str]]) -> bytes:
    """Encodes headers as literals without indexing."""
    return b"".join([_cached_fields[name, value] for name, value in headers])


class _EncodedFieldCache(dict[tuple[str, str], bytes]):
    """Encoded fields. Only short ones are kept."""

    def cache_clear(self) -> None:
        self.clear()

    def __missing__(self, key: tuple[str, str]) -> bytes:
        field = _encode_field(*key)
        if len(field) <= _SHARED_CACHE_ITEM_BYTES:
            if len(self) >= 1024:
                self.clear()
            self[key] = field
        return field


_cached_block = memo.register_cache(lru_cache(256)(_decode_static_block))
_cached_fields = memo.register_cache(_EncodedFieldCache())


def _encode_field(name: str, value: str) -> bytes:
    index = _STATIC_INDEXES.get((name, value))
    if index is not None:
        return bytes((0x80 | index,))
    raw_name, raw_value = name.encode("latin-1"), value.encode("latin-1", "replace")
    return b"".join(
        (b"\0", _encode_length(len(raw_name)), raw_name, _encode_length(len(raw_value)), raw_value)
    )


def _encode_length(size: int) -> bytes:
    if size < 127:
        return bytes((size,))
    output, size = bytearray((127,)), size - 127
    while size >= 128:
        output.append(size & 127 | 128)
        size >>= 7
    output.append(size)
    return bytes(output)
