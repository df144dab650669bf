"""Combines the user's known_hosts files with the cluster's pins, into options for every ssh that we start.

OpenSSH resolves the settings, finds the entries and checks the key. It accepts a key that any file has, so
the pins are left out for a host that the user's files know. Those files are only ever read.

Source: ssh_config(5), and "SSH_KNOWN_HOSTS FILE FORMAT" in sshd(8).
"""

import itertools
import json
import os
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from kubeforge.inventory import connection, model, ssh_config, ssh_options
from kubeforge.ssh import host_keys

_LOOKUP_SECONDS = 30.0
type _Stamps = tuple[tuple[int, int] | None, ...]


class UserTrust(msgspec.Struct, frozen=True):
    """What the user's SSH configuration says about one machine, whose entries are listed under `name`.

    `checking` is StrictHostKeyChecking, as `ssh -G` prints it. `keys` and `cas` have a type and a value each.
    """

    name: str
    files: tuple[Path, ...]
    checking: str
    keys: tuple[str, ...]
    cas: tuple[str, ...]


_cache: dict[tuple[str, ...], tuple[list[Path], _Stamps, UserTrust]] = {}


def options(machine: model.Machine, pins: Path) -> list[str]:
    """Return the arguments for ssh, which must precede the user's own.

    Raises: ValueError if the machine's SSH arguments are malformed.
    """
    user = user_trust(machine)
    if _decides(user, machine):
        pins, is_strict = Path(os.devnull), True
    else:
        # Without this, an impostor would only have to offer a key that has no certificate.
        expects_certificate = bool(user.cas) or host_keys.has_ca(pins, user.name)
        is_strict = user.checking == "true" or (user.checking == "ask" and expects_certificate)
    # ssh writes only to a user file, and expands no tokens in the names of global ones.
    files = " ".join(json.dumps(str(file), ensure_ascii=False) for file in user.files)
    settings = [f"GlobalKnownHostsFile={files or os.devnull}", "NoHostAuthenticationForLocalhost=no"]
    settings += [f"StrictHostKeyChecking={'yes' if is_strict else 'accept-new'}", "HashKnownHosts=no"]
    return [*ssh_options.known_hosts_args(pins), *(word for item in settings for word in ("-o", item))]


def pin_after_login(machine: model.Machine, pins: Path) -> None:
    """Pin what the user's files have vouched for, so that other admin hosts know it too."""
    user = user_trust(machine)
    if _decides(user, machine):
        host_keys.pin(pins, user.name, user.keys, user.cas)
    elif user.cas and not host_keys.keys_of(pins, user.name):
        host_keys.pin(pins, user.name, (), user.cas)


def _decides(user: UserTrust, machine: model.Machine) -> bool:
    """Return whether the user's entries replace the pins.

    They do not for a machine that KubeForge has created, and has given its own SSH key. An entry for that
    address may be about an earlier machine.
    """
    is_created = machine.ssh_key is not None and machine.ssh_key.match("machines/id_ed25519")
    return bool(user.keys) and not is_created


def user_trust(machine: model.Machine) -> UserTrust:
    """Ask OpenSSH, unless none of the files that it read has changed since the last time."""
    command = tuple(connection.ssh_command(machine, "-l", machine.ssh_user))
    key = (*command, machine.ssh_host)
    if (cached := _cache.get(key)) and _stamps(cached[0]) == cached[1]:
        return cached[2]
    settings, config_files = ssh_config.query_with_files(command, machine.ssh_host)
    if not settings:  # The login reports the cause. It must not trust a new key if it gets any further.
        return UserTrust(machine.ssh_host, (), "true", (), ())
    candidates = [
        *_file_names(settings.get("userknownhostsfile", "")),
        *_file_names(settings.get("globalknownhostsfile", "")),
    ]
    watched = [*config_files, ssh_config.user_file(), *candidates]
    stamps = _stamps(watched)
    host, port = settings.get("hostname", machine.ssh_host), settings.get("port", "22")
    name = settings.get("hostkeyalias") or (host if port == "22" else f"[{host}]:{port}")
    files = tuple(dict.fromkeys(filter(os.path.isfile, candidates)))
    entries = _find_entries(name, files)
    revoked = {key for marker, key in entries if marker == "@revoked"}
    keys, cas = (
        tuple(dict.fromkeys(key for marker, key in entries if marker == wanted and key not in revoked))
        for wanted in ("", host_keys.CA_MARKER)
    )
    result = UserTrust(name, files, settings.get("stricthostkeychecking", "ask"), keys, cas)
    _cache[key] = (watched, stamps, result)
    return result


def _file_names(text: str) -> Iterator[Path]:
    """Yield the names that a list may hold. `ssh -G` does not quote those with spaces."""
    words = text.split(" ")
    for start, end in itertools.combinations(range(len(words) + 1), 2):
        if (name := " ".join(words[start:end])) not in ("", "none"):
            yield Path(os.path.expanduser(name)).absolute()


def _stamps(files: Iterable[Path]) -> _Stamps:
    def stamp(file: Path) -> tuple[int, int] | None:
        try:
            status = file.stat()
        except OSError:
            return None
        return status.st_ctime_ns, status.st_size

    return tuple(map(stamp, files))


def _find_entries(name: str, files: Iterable[Path]) -> list[tuple[str, str]]:
    """Return the marker and the key of each entry that matches `name`."""
    entries = []
    for file in files:
        try:
            output = subprocess.run(
                ["ssh-keygen", "-F", name, "-f", str(file)],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=_LOOKUP_SECONDS,
                check=False,  # It fails if there is no entry.
            ).stdout
        except OSError, subprocess.SubprocessError:
            continue  # ssh reads the file all the same, and rejects a key that differs from its entry.
        for words in map(str.split, output.splitlines()):
            marker = words.pop(0) if words and words[0].startswith("@") else ""
            if len(words) >= 3 and not words[0].startswith("#"):
                entries.append((marker, " ".join(words[1:3])))
    return entries
