"""Edits the cluster's known_hosts file, in which OpenSSH pins a machine's key on first contact.

`trust` combines it with the user's own files.
"""

import base64
import contextlib
import hmac
import re
import threading
from collections.abc import Mapping, Sequence, Set
from pathlib import Path

import paramiko
from paramiko import hostkeys

from kubeforge.state import local as states

CA_MARKER = "@cert-authority"
_PLAIN_ENTRY = re.compile(rf"({CA_MARKER} )?[\w|\[:][\w|\[\]:.@%+/=-]* [\w@.-]+ [\w+/=]+(?!\S)", re.ASCII)
_save_lock = threading.Lock()
_SET_ASIDE = "#moved"
"""Starts a comment with a machine's name, a host that it has left, and any key that was pinned there."""


def configure_host_key_checking(
    client: paramiko.SSHClient, file: Path, host: str = "", port: int = 22, *, pinned_as: str = ""
) -> None:
    """Make `client` accept only the keys in `file`. OpenSSH may have them `pinned_as` another name.

    With `host`, only its keys are loaded. paramiko takes quadratic time to load a whole file.
    """
    name = host if port == 22 else f"[{host}]:{port}"
    if host:
        # The first key of each type counts, and `add` replaces.
        for key in reversed(keys_of(file, pinned_as or name)):
            with contextlib.suppress(paramiko.SSHException, hostkeys.InvalidHostKey):
                if entry := hostkeys.HostKeyEntry.from_line(f"{name} {key}"):
                    client.get_host_keys().add(name, entry.key.get_name(), entry.key)
    elif file.exists():
        client.load_host_keys(str(file))
    client.set_missing_host_key_policy(paramiko.RejectPolicy())


def _read_lines(file: Path) -> list[str]:
    try:
        return file.read_text(errors="replace").splitlines()
    except OSError:
        return []  # ssh ignores such a file too.


def keys_of(file: Path, name: str) -> list[str]:
    """Return the keys, as type and value, that are pinned for the host `name`."""
    return [" ".join(line.split()[1:3]) for line in _read_lines(file) if _line_matches_hosts(line, {name})]


def has_ca(file: Path, name: str) -> bool:
    return any(line.startswith(f"{CA_MARKER} {name} ") for line in _read_lines(file))


def pin(file: Path, name: str, keys: Sequence[str], cas: Sequence[str]) -> None:
    """Make these the only keys and CAs of the host `name`."""
    wanted = [*(f"{name} {key}" for key in keys), *(f"{CA_MARKER} {name} {key}" for key in cas)]
    with _save_lock:
        lines = _read_lines(file)
        stale = {line for line in lines if _is_about(line, {name}) and line not in wanted}
        missing = [line for line in wanted if line not in lines]
        if stale:
            states.write_atomic(file, "".join(f"{line}\n" for line in lines + missing if line not in stale))
        elif missing:
            with file.open("a") as stream:  # Other logins append at the same time.
                stream.write("".join(f"{line}\n" for line in missing))


def plain_entries(content: bytes) -> list[str]:
    """Return the entries that may be shared: those of a single host each, without comments."""
    matches = map(_PLAIN_ENTRY.match, content.decode(errors="replace").splitlines())
    return sorted({match[0] for match in matches if match})


def apply_changes(file: Path, old: Sequence[str], new: Sequence[str]) -> None:
    """Give each host whose `plain_entries` differ between `old` and `new` the new ones."""
    if not (changed := {line.split()[-3] for line in set(old) ^ set(new)}):
        return
    # An entry with a hashed name also replaces those that have the name itself.
    hashes = [name for name in changed if name.startswith("|")]
    with _save_lock:
        lines = [
            line
            for line in _read_lines(file)
            if not _is_about(line, changed)
            and not any(_line_matches_hosts(name, set(line.split()[:1])) for name in hashes)
        ]
        lines += [line for line in new if line.split()[-3] in changed]
        states.write_atomic(file, "".join(f"{line}\n" for line in lines))


def _is_about(line: str, hosts: Set[str]) -> bool:
    """Like `_line_matches_hosts`, but also for a CA, and for hosts that are given as hashes."""
    entry = line.removeprefix(f"{CA_MARKER} ")
    return entry.partition(" ")[0] in hosts or _line_matches_hosts(entry, hosts)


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
