"""Reads snapshots of etcd: the newest value of every key, out of bbolt's pages.

Source: go.etcd.io/bbolt (page.go, node.go), etcd server/storage/mvcc (revision.go), api/mvccpb/kv.proto.
"""

import contextlib
import mmap
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_MAGIC: Final = 0xED0CDAED
_HEADER: Final = 16
_BRANCH, _LEAF, _META = 0x01, 0x02, 0x04
_BUCKET: Final = b"key"
_TOMBSTONE: Final = b"t"
#: The length of the revision at the start of a key: main, ``_`` and sub.
_REVISION_SIZE: Final = 17
_DAMAGED: Final = "it is truncated or damaged"


class NotSnapshot(ValueError):
    """The file is not an etcd snapshot, or is truncated."""


class Snapshot:
    """Iterates over keys and values in revision order, holding only keys and offsets in memory.

    Raises: NotSnapshot.
    """

    def __init__(self, data: mmap.mmap) -> None:
        self._data = data
        self._live_key_offsets: dict[bytes, int] = {}
        """The offset of each key's newest entry."""
        try:
            size, root = _newest_meta(data)
            for element in _walk_leaf_elements(data, size, root * size):
                name, content = _key_value_bounds(data, element)
                if data[slice(*name)] == _BUCKET:
                    self._index_bucket(size, content[0])
                    return
        except (struct.error, IndexError, RecursionError) as error:
            raise NotSnapshot(_DAMAGED) from error
        raise NotSnapshot("it has no key bucket")

    def _index_bucket(self, size: int, bucket: int) -> None:
        """Indexes the live keys of a bucket. A small bucket's page is inline, after its header."""
        data = self._data
        (root,) = struct.unpack_from("<Q", data, bucket)
        for element in _walk_leaf_elements(data, size, root * size if root else bucket + _HEADER):
            revision, entry = _key_value_bounds(data, element)
            key, _ = _parse_key_value(data[slice(*entry)])
            self._live_key_offsets.pop(key, None)
            # A restore that raises the revision leaves an entry without a key.
            if key and data[revision[0] + _REVISION_SIZE : revision[1]] != _TOMBSTONE:
                self._live_key_offsets[key] = element

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        for key, element in self._live_key_offsets.items():
            _, entry = _key_value_bounds(self._data, element)
            # The names of RBAC objects are not checked for valid UTF-8 by upstream's API server.
            yield key.decode(errors="backslashreplace"), _parse_key_value(self._data[slice(*entry)])[1]


@contextlib.contextmanager
def open_snapshot(file: Path) -> Iterator[Snapshot]:
    """Memory-maps a snapshot file.

    Raises: NotSnapshot; OSError.
    """
    with file.open("rb") as source:
        if not os.fstat(source.fileno()).st_size:
            raise NotSnapshot("it is empty")
        with mmap.mmap(source.fileno(), 0, access=mmap.ACCESS_READ) as data:
            yield Snapshot(data)


def _newest_meta(data: mmap.mmap) -> tuple[int, int]:
    """Page size, and the page of the root bucket."""
    meta_pages: list[tuple[int, int, int]] = []
    size = struct.unpack_from("<I", data, _HEADER + 8)[0]
    if struct.unpack_from("<I", data, _HEADER)[0] != _MAGIC or not 512 <= size <= 1 << 16:
        raise NotSnapshot("it is neither an etcd snapshot nor a SQLite datastore")
    for page in (0, 1):
        magic, _, _, _, root, _, _, _, transaction = struct.unpack_from(
            "<IIIIQQQQQ", data, page * size + _HEADER
        )
        if magic == _MAGIC:
            meta_pages.append((transaction, size, root))
    return max(meta_pages)[1:]


def _walk_leaf_elements(data: mmap.mmap, size: int, start: int) -> Iterator[int]:
    """Yields the offsets of all leaf elements under the page at ``start``, in key order."""
    flags, count = struct.unpack_from("<HH", data, start + 8)
    for index in range(count):
        element = start + _HEADER + index * _HEADER
        if flags & _BRANCH:
            yield from _walk_leaf_elements(data, size, struct.unpack_from("<Q", data, element + 8)[0] * size)
        elif flags & _LEAF:
            yield element
        else:
            raise NotSnapshot("it has a page of an unknown kind")


def _key_value_bounds(data: mmap.mmap, element: int) -> tuple[tuple[int, int], tuple[int, int]]:
    """Where an element's key and value begin and end."""
    _, position, key_size, value_size = struct.unpack_from("<IIII", data, element)
    start = element + position
    key_end, end = start + key_size, start + key_size + value_size
    if end > len(data):
        raise NotSnapshot(_DAMAGED)
    return (start, key_end), (key_end, end)


def _parse_key_value(entry: bytes) -> tuple[bytes, bytes]:
    """Fields 1 and 5 of mvccpb.KeyValue; the others are numbers."""
    key = value = b""
    position = 0
    while position < len(entry):
        tag = entry[position]
        number, position = _read_varint(entry, position + 1)
        if tag & 7 == 2:
            if tag >> 3 == 1:
                key = entry[position : position + number]
            elif tag >> 3 == 5:
                value = entry[position : position + number]
            position += number
    return key, value


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        byte = data[position]
        number |= (byte & 0x7F) << shift
        position, shift = position + 1, shift + 7
        if byte < 0x80:
            return number, position
