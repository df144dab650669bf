"""SSH keys for a local cluster: one for the administrator, and a host key for each machine.

Host keys are generated here and copied in, so that even the first connection is verified and a recreated
machine keeps its identity.
"""

import os
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519


class KeyPair(msgspec.Struct, frozen=True, kw_only=True):
    """An ed25519 key pair in OpenSSH's forms; `public` has no line end and no comment."""

    private: bytes
    public: str


def generate_key_pair() -> KeyPair:
    """Generate an ed25519 key pair."""
    key = ed25519.Ed25519PrivateKey.generate()
    private_key = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    public_key = key.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )
    return KeyPair(private=private_key, public=public_key.decode())


def load_or_generate(path: Path) -> KeyPair:
    """Return the key pair at `path` and `path.pub`, generating it if it is missing."""
    try:
        private_key = path.read_bytes()
    except FileNotFoundError:
        pair = generate_key_pair()
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private_file(path, pair.private)
        path.with_suffix(".pub").write_text(pair.public + "\n")
        return pair
    public_key = serialization.load_ssh_private_key(private_key, password=None).public_key()
    text = public_key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return KeyPair(private=private_key, public=text.decode())


def public_host_key(path: Path, *, is_new: bool) -> str:
    """Return the public key of a machine's sshd. One that `is_new` gets the pair at `path`.

    Another admin host may have created the machine, and shares the private key only if it can encrypt it.
    """
    public_file = path.with_name(f"{path.name}.public")
    if is_new or not public_file.exists():
        write_private_file(public_file, f"{load_or_generate(path).public}\n".encode())
    return public_file.read_text().strip()


def write_private_file(path: Path, content: bytes) -> None:
    """Atomically write a file that only its owner can read."""
    partial_path = path.with_name(path.name + ".partial")
    with os.fdopen(os.open(partial_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    partial_path.replace(path)


def render_known_hosts(keys: dict[str, str]) -> str:
    """Return the text of a known_hosts file; `keys` maps addresses to public host keys."""
    return "".join(f"{address} {public_key}\n" for address, public_key in sorted(keys.items()))
