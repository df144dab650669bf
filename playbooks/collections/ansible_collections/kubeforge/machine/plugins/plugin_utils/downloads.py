"""Checks a file that Ansible downloaded, and removes what the login shell printed around it.

A shell that prints anything breaks SFTP and SCP. Ansible then falls back to `dd` over SSH, and takes the
shell's output for a part of the file.
"""

import hashlib
from pathlib import Path

_CHUNK = 1 << 20


def trim_to_checksummed_content(path: Path, head: bytes, size: int, sha256: str) -> bool:
    """Cut `path` down to the `size` bytes that start with `head`. Return whether they have the checksum."""
    digest = hashlib.sha256()
    with path.open("r+b") as file:
        offset = file.read(_CHUNK).find(head)
        if offset < 0:
            return False
        for position in range(0, size, _CHUNK):
            file.seek(offset + position)
            chunk = file.read(min(_CHUNK, size - position))
            digest.update(chunk)
            if offset:
                file.seek(position)
                file.write(chunk)
        file.truncate(size)
    return digest.hexdigest() == sha256
