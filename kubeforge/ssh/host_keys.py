"""Decides which SSH host keys are trusted.

A key is saved on first contact in the cluster's known_hosts file, and a changed key is rejected. OpenSSH
shares that file, and gets the same policy as `StrictHostKeyChecking=accept-new`.
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import threading
from collections.abc import Mapping, Set
from pathlib import Path

import paramiko
from paramiko import hostkeys

from kubeforge.state import local as states

_save_lock = threading.Lock()
_SET_ASIDE = "#moved"
"""Starts a comment with a machine's name, a host that it has left, and any key that was pinned there."""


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


def set_aside(file: Path, left: Mapping[str, Set[str]], present: Mapping[str, Set[str]]) -> None:
    """Unpin the hosts that each machine has `left`, once. `previous_keys` still finds their keys.

    A key is pinned again if its host is among the machine's `present` ones, and is otherwise dropped when the
    machine is no longer leaving.
    """
    with _save_lock:
        original = file.read_text().splitlines() if file.exists() else []
        entries = [words for line in original if (words := line.split())[:1] == [_SET_ASIDE] and words[2:]]
        lines = [line for line in original if not line.startswith(_SET_ASIDE)]
        kept = [words for words in entries if words[2] in left.get(words[1], ())]
        returned = [words for words in entries if words not in kept and words[2] in present.get(words[1], ())]
        done = {(words[1], words[2]) for words in kept}
        for name, host in sorted({(key, item) for key in left for item in left[key]} - done):
            keys = [line.split()[1:3] for line in lines if _line_matches_hosts(line, {host})]
            kept += [[_SET_ASIDE, name, host, *key] for key in keys or [[]]]
            lines = [line for line in lines if not _line_matches_hosts(line, {host})]
        lines = [line for line in lines if not _line_matches_hosts(line, {words[2] for words in returned})]
        lines += [" ".join(words[2:]) for words in returned if words[3:]]
        if kept != entries:
            states.write_atomic(file, "".join(f"{line}\n" for line in (*lines, *map(" ".join, kept))))


def previous_keys(file: Path, name: str, hosts: Set[str]) -> list[str]:
    """Return the keys, as type and value, that were pinned for the machine `name` at `hosts`."""
    lines = file.read_text().splitlines() if file.exists() else []
    entries = [words for line in lines if (words := line.split())[:2] == [_SET_ASIDE, name]]
    pinned_hosts = hosts - {host for words in entries for host in words[2:3]}
    keys = [words[3:5] for words in entries]
    keys += [line.split()[1:3] for line in lines if _line_matches_hosts(line, pinned_hosts)]
    return [" ".join(key) for key in keys if key]


def _line_matches_hosts(line: str, hosts: Set[str]) -> bool:
    names = next(iter(line.split()), "")
    if not names.startswith("|1|"):
        return not hosts.isdisjoint(names.split(","))
    try:
        salt, digest = map(base64.b64decode, names.split("|")[2:])
    except ValueError:
        return False  # OpenSSH ignores a damaged line too.
    return any(hmac.digest(salt, host.encode(), "sha1") == digest for host in hosts)
