"""Measures and hashes a volume's files, without following symlinks or opening special files."""

import contextlib
import hashlib
import os
import stat
from typing import Final, NamedTuple

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.volumes import safe_open

_COMPARED_ATTRIBUTES: Final = ("user.", "system.posix_acl_", "security.capability")
"""SELinux labels belong to the node."""
_READ_BYTES: Final = 64 << 10


def used_bytes(path: str) -> int:
    """Returns the space on the disk, which holes and further hard links do not add to.

    Raises: OSError.
    """
    total, linked_inodes = 0, set[int]()
    for entry in safe_remove.walk(path):
        with contextlib.suppress(FileNotFoundError):
            status = os.lstat(entry.name, dir_fd=entry.parent)
            if status.st_ino not in linked_inodes:
                total += status.st_blocks * 512
            if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
                linked_inodes.add(status.st_ino)
    return total


def used_bytes_if_known(path: str) -> int | None:
    """A running pod can move a directory while it is measured."""
    with contextlib.suppress(OSError):
        return used_bytes(path)
    return None


class Sizes(NamedTuple):
    """What there is to read of a volume, in bytes and with the holes of sparse files.

    ``distinct`` counts each file once, and ``repeated`` its further hard links. ``linked`` is the space on
    the disk of the files that have such links.
    """

    distinct: int
    repeated: int
    linked: int


def sizes(path: str) -> Sizes:
    """The sums are too low if a pod moves a directory."""
    distinct, repeated, linked, linked_inodes = 0, 0, 0, set[int]()
    with contextlib.suppress(OSError):
        for entry in safe_remove.walk(path):
            with contextlib.suppress(FileNotFoundError):
                status = os.lstat(entry.name, dir_fd=entry.parent)
                if status.st_ino in linked_inodes:
                    repeated += status.st_size
                    continue
                distinct += status.st_size
                if status.st_nlink > 1 and stat.S_ISREG(status.st_mode):
                    linked_inodes.add(status.st_ino)
                    linked += status.st_blocks * 512
    return Sizes(distinct, repeated, linked)


def digest(path: str) -> str:
    """Returns a hash of everything that a restore must preserve. It does not depend on the order of entries.

    Sockets are left out, because they are not backed up. So are times, because restic and each file system
    have their own range and precision for them.

    Raises: OSError.
    """
    hashes = [_entry_hash("", path, None)]
    for entry in safe_remove.walk(path):
        hashes.append(_entry_hash(os.path.join(*entry.ancestors[1:], entry.name), entry.name, entry.parent))
    return hashlib.sha256(b"".join(sorted(hashes))).hexdigest()


def _entry_hash(relative_path: str, name: str, parent: int | None) -> bytes:
    with safe_open.open_no_follow(name, parent) as handle:
        status, file = os.fstat(handle), safe_open.descriptor_path(handle)
        mode = status.st_mode
        if stat.S_ISSOCK(mode):
            return b""
        facts: list[object] = [relative_path, mode, status.st_uid, status.st_gid, status.st_rdev]
        if stat.S_ISLNK(mode):
            facts.append(os.readlink("", dir_fd=handle))
        if stat.S_ISREG(mode):
            facts.append(_content_hash(file))
        if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
            names = sorted(key for key in os.listxattr(file) if key.startswith(_COMPARED_ATTRIBUTES))
            facts += [(key, os.getxattr(file, key)) for key in names]
    return hashlib.sha256(ascii(facts).encode()).digest()


def _content_hash(file: str) -> bytes:
    """``hashlib.file_digest`` clears a large buffer each time, which is slow for small files."""
    hasher = hashlib.sha256()
    with open(file, "rb", buffering=0) as stream:
        while chunk := stream.read(_READ_BYTES):
            hasher.update(chunk)
    return hasher.digest()
