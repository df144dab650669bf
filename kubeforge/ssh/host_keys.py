"""Decides which SSH host keys are trusted.

A key is saved on first contact in the cluster's known_hosts file, and a changed key is rejected. OpenSSH
shares that file, and gets the same policy as `StrictHostKeyChecking=accept-new`.
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import threading
from collections.abc import Set
from pathlib import Path

import paramiko
from paramiko import hostkeys

from kubeforge.state import local as states

_save_lock = threading.Lock()


class _TrustOnFirstUse(paramiko.MissingHostKeyPolicy):
    """Trust on first use, kept in one file that several threads write."""

    def __init__(self, file: Path) -> None:
        self.known_hosts_file = file

    def missing_host_key(self, client: paramiko.SSHClient, hostname: str, key: paramiko.PKey) -> None:
        with _save_lock:
            self.known_hosts_file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with self.known_hosts_file.open("a") as file:
                file.write(f"{hostname} {key.get_name()} {key.get_base64()}\n")
            self.known_hosts_file.chmod(0o600)


def configure_host_key_checking(
    client: paramiko.SSHClient, file: Path, host: str = "", port: int = 22
) -> None:
    """Make `client` verify host keys against `file`, and save new ones there.

    With `host`, only its keys are loaded. paramiko takes quadratic time to load a whole file.
    """
    with _save_lock:
        if file.exists() and host:
            _load_keys_of_host(client.get_host_keys(), file, host if port == 22 else f"[{host}]:{port}")
        elif file.exists():
            client.load_host_keys(str(file))
    client.set_missing_host_key_policy(_TrustOnFirstUse(file))


def _load_keys_of_host(keys: paramiko.HostKeys, file: Path, name: str) -> None:
    # The first key of each type counts, and `add` replaces.
    for line in reversed(file.read_text().splitlines()):
        if _line_matches_hosts(line, {name}):
            with contextlib.suppress(paramiko.SSHException):
                if entry := hostkeys.HostKeyEntry.from_line(line.strip()):
                    keys.add(name, entry.key.get_name(), entry.key)


def remove_hosts(file: Path, hosts: Set[str]) -> None:
    """Remove the keys of `hosts`, including those whose names OpenSSH has hashed."""
    with _save_lock:
        if hosts and file.exists():
            remaining_lines = [
                line for line in file.read_text().splitlines() if not _line_matches_hosts(line, hosts)
            ]
            states.write_atomic(file, "".join(f"{line}\n" for line in remaining_lines))


def _line_matches_hosts(line: str, hosts: Set[str]) -> bool:
    names = next(iter(line.split()), "")
    if not names.startswith("|1|"):
        return not hosts.isdisjoint(names.split(","))
    try:
        salt, digest = map(base64.b64decode, names.split("|")[2:])
    except ValueError:
        return False  # OpenSSH ignores a damaged line too.
    return any(hmac.digest(salt, host.encode(), "sha1") == digest for host in hosts)
