"""Raises the revision in the database file of an etcd that lacks `snapshot restore --bump-revision`.

etcd starts at the revision of its last compaction if that is above those of all keys, and it refuses watches
that start earlier. So it is enough to record such a compaction.

Source: go.etcd.io/bbolt (page.go, bucket.go, db.go), etcd mvcc/kvstore.go (restore).
"""

from __future__ import annotations

import os
import struct
from typing import BinaryIO

from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

PAGE = struct.Struct("<QHHI")
"""The page's number, kind, element count and the number of further pages that it spans."""
LEAF_ELEMENT = struct.Struct("<IIII")
"""Flags, the distance to the key, and the lengths of the key and of the value that follows it."""
BUCKET = struct.Struct("<QQ")
"""The root page and a counter. With page 0, the page follows inline."""
META = struct.Struct("<IIIIQQQQQ")
"""Magic, version, page size, flags, root page, counter, free list, page count and transaction."""
MAGIC, VERSION, BRANCH, LEAF = 0xED0CDAED, 2, 1, 2


def checksum(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value


def read_page(file: BinaryIO, size: int, number: int) -> bytes:
    further_pages = PAGE.unpack(os.pread(file.fileno(), PAGE.size, number * size))[3]
    return os.pread(file.fileno(), (1 + further_pages) * size, number * size)


def read_elements(file: BinaryIO, size: int, page: bytes) -> dict[bytes, tuple[int, bytes]]:
    """Return the flags and value of each key below a page."""
    _, kind, count, _ = PAGE.unpack_from(page)
    elements: dict[bytes, tuple[int, bytes]] = {}
    for offset in range(PAGE.size, PAGE.size + count * LEAF_ELEMENT.size, LEAF_ELEMENT.size):
        if kind == BRANCH:
            (child,) = struct.unpack_from("<Q", page, offset + 8)
            elements.update(read_elements(file, size, read_page(file, size, child)))
        else:
            flags, distance, key_length, value_length = LEAF_ELEMENT.unpack_from(page, offset)
            middle = offset + distance + key_length
            elements[page[middle - key_length : middle]] = (flags, page[middle : middle + value_length])
    return elements


def encode_elements(elements: dict[bytes, tuple[int, bytes]]) -> bytes:
    """Return what follows the header of a leaf page."""
    table = data = b""
    for key, (flags, value) in sorted(elements.items()):
        distance = len(elements) * LEAF_ELEMENT.size - len(table) + len(data)
        table += LEAF_ELEMENT.pack(flags, distance, len(key), len(value))
        data += key + value
    return table + data


def record_compaction(path: str, revision: int) -> None:
    """Commit a new root page with the changed bucket `meta`. etcd must not have the file open."""
    with open(path, "r+b") as file:
        magic, version, size = META.unpack_from(file.read(PAGE.size + META.size), PAGE.size)[:3]
        if (magic, version) != (MAGIC, VERSION):
            raise Failure(f"{path} is not an etcd database of a known format")
        metas = [META.unpack_from(read_page(file, size, number), PAGE.size) for number in (0, 1)]
        *constants, root, counter, free_list, end, transaction = max(metas, key=lambda meta: meta[-1])

        buckets = read_elements(file, size, read_page(file, size, root))
        flags, bucket = buckets[b"meta"]
        bucket_root, bucket_counter = BUCKET.unpack_from(bucket)
        page = read_page(file, size, bucket_root) if bucket_root else bucket[BUCKET.size :]
        values = read_elements(file, size, page)
        for key in (b"scheduledCompactRev", b"finishedCompactRev"):
            values[key] = (0, struct.pack(">QcQ", revision, b"_", 0))
        inline_page = PAGE.pack(0, LEAF, len(values), 0) + encode_elements(values)
        buckets[b"meta"] = (flags, BUCKET.pack(0, bucket_counter) + inline_page)

        body = encode_elements(buckets)
        count = (PAGE.size + len(body) + size - 1) // size
        file.seek(end * size)
        file.write((PAGE.pack(end, LEAF, len(buckets), count - 1) + body).ljust(count * size, b"\0"))
        meta = META.pack(*constants, end, counter, free_list, end + count, transaction + 1)
        file.seek((transaction + 1) % 2 * size + PAGE.size)
        file.write(meta + struct.pack("<Q", checksum(meta)))
        file.flush()
        os.fsync(file.fileno())
