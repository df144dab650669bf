"""Checks private key files for `ssh`, which is stricter than paramiko and does not explain errors."""

import codecs
import os
import re
import shlex
from pathlib import Path


def is_public_key(data: bytes) -> bool:
    """Return whether this is a public key, which selects a key in the SSH agent."""
    return data.startswith((b"ssh-", b"ecdsa-", b"sk-"))


def find_key_file_problem(path: Path) -> tuple[str, str] | None:
    """Return what is wrong with the file and what to do, or None."""
    quoted_path = shlex.quote(str(path))
    try:
        data = path.read_bytes()
        status = path.stat()
    except FileNotFoundError:
        return f"the private key {path} does not exist", "correct ansible_ssh_private_key_file"
    except OSError as error:
        return (
            f"the private key {path} cannot be read: {error.strerror}",
            "correct ansible_ssh_private_key_file",
        )
    if is_public_key(data):
        return None
    if data.startswith(b"PuTTY-User-Key-File"):
        return (
            f"{path} is a PuTTY key",
            f"convert it: puttygen {quoted_path} -O private-openssh -o {quoted_path}.openssh",
        )
    if data.startswith(codecs.BOM_UTF8) or b"\0-\0-" in data:  # UTF-16 has a zero beside each letter.
        return (
            f"the private key {path} was saved as Unicode text",
            "save it as plain text without a byte-order mark",
        )
    if b"-----BEGIN" not in data:
        return f"{path} is not a private key", "correct ansible_ssh_private_key_file"
    if b"\r" in data:
        return (
            f"the private key {path} has Windows line endings",
            f"correct it: sed -i 's/\\r$//' {quoted_path}",
        )
    if re.search(rb"[ \t]$", data, re.MULTILINE):
        return (
            f"the private key {path} has trailing spaces",
            f"correct it: sed -i 's/[ \\t]*$//' {quoted_path}",
        )
    if not data.endswith(b"\n"):
        return f"the private key {path} lacks its final newline", f"correct it: echo >> {quoted_path}"
    if status.st_uid == os.getuid() and status.st_mode & 0o077:
        return (
            f"the private key {path} is readable by other users, so ssh rejects it",
            f"run: chmod 600 {quoted_path}",
        )
    return None
