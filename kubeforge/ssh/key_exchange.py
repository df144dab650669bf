"""Prefers curve25519 where ssh would use sntrup761 without the user having chosen it.

OpenSSH 9.0 to 9.8 prefer sntrup761, and need 90 ms of CPU time for it, which is most of a login.
"""

import functools
import os
import re
import threading
from pathlib import Path

from kubeforge.inventory import model, ssh_config

_FAST = "curve25519-sha256"
# A list that starts with - or + only removes or appends algorithms.
_CHOICE = re.compile(r'^[ \t]*kexalgorithms[ \t=]+"?[\w^]', re.IGNORECASE | re.MULTILINE)
_lock = threading.Lock()


def options(machine: model.Machine, command: tuple[str, ...], host: str) -> list[str]:
    """Return the options of ssh that move curve25519 to the front, if the user allows it."""
    if any("kexalgorithms" in argument.lower() for argument in command):
        return []
    with _lock:  # Parallel logins would all miss the cache, and each would start ssh.
        names = _built_in(command[0])
    if not names.startswith("sntrup761"):
        return []
    if ssh_config.may_set(machine, "kexalgorithms"):
        settings, files = ssh_config.query_with_files(command, host)
        built_in, names = names, settings.get("kexalgorithms", "")
        if names != built_in and any(map(_chooses_algorithms, files)):
            return []
    if not names.startswith("sntrup761") or _FAST not in names.split(","):
        return []
    return ["-o", "KexAlgorithms=" + ",".join(dict.fromkeys([_FAST, *names.split(",")]))]


@functools.cache
def _built_in(program: str) -> str:
    return ssh_config.query([program, "-F", os.devnull], "machine").get("kexalgorithms", "")


def _chooses_algorithms(file: Path) -> bool:
    try:
        return bool(_CHOICE.search(file.read_text(errors="replace")))
    except OSError:
        return True
