"""SSH keys of a local cluster: one for the operator, and a host key for each machine.

Host keys are made here and put into the machines, so that the first connection is already verified; nobody
answers "yes" to an unknown key, and a machine that is made anew keeps its identity.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519


class KeyPair(msgspec.Struct, frozen=True, kw_only=True):
    """An ed25519 key pair in OpenSSH's forms; `public` has no line end and no comment."""

    private: bytes
    public: str


def generate() -> KeyPair:
    """Make a new ed25519 key pair."""
    key = ed25519.Ed25519PrivateKey.generate()
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return KeyPair(private=private, public=public.decode())


def load_or_generate(path: Path) -> KeyPair:
    """Return the key pair kept at `path` (private) and `path.pub`, made now if it is not there."""
    try:
        private = path.read_bytes()
    except FileNotFoundError:
        pair = generate()
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private(path, pair.private)
        path.with_suffix(".pub").write_text(pair.public + "\n")
        return pair
    public = serialization.load_ssh_private_key(private, password=None).public_key()
    text = public.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return KeyPair(private=private, public=text.decode())


def write_private(path: Path, content: bytes) -> None:
    """Write a file only its owner can read, whole or not at all."""
    partial = path.with_name(path.name + ".partial")
    with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    partial.replace(path)


def known_hosts(keys: dict[str, str]) -> str:
    """Return the text of a known_hosts file; `keys` maps addresses to public host keys."""
    return "".join(f"{address} {public}\n" for address, public in sorted(keys.items()))
