"""Finds out whether this machine runs older code than it has installed. It needs no package manager."""

from __future__ import annotations

import glob
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress

REQUESTS = ("/run/reboot-required", "/run/reboot-needed")
"""Debian, Ubuntu and Flatcar request a reboot with the first of these files, and SUSE with the second."""
BOOT, PROC = "/boot", "/proc"
SYSTEM_DIRECTORIES = ("/usr/", "/lib", "/bin/", "/sbin/")
DELETED = " (deleted)"
SESSION_SERVER = "sshd"
_KERNEL_VERSION = re.compile(r"[^-]*(-([0-9][^-+]*|rc[0-9]+|rpi[0-9]+))*-?")


def is_requested() -> bool:
    return any(os.path.exists(path) for path in REQUESTS)


def request_reboot() -> None:
    with open(REQUESTS[0], "a"):
        pass


def is_container() -> bool:
    """A container runs its host's kernel."""
    return subprocess.run(["systemd-detect-virt", "--quiet", "--container"], check=False).returncode == 0


def newer_kernel(running: str) -> str:
    """Return the newest installed kernel of the running flavor, unless it is the one that runs.

    Raspberry Pi OS installs the flavors rpi-v8 and rpi-2712, and each model boots only one of them.
    """

    def flavor(release: str) -> str:
        return _KERNEL_VERSION.sub("", release, count=1)

    def order(release: str) -> list[list[int]]:
        return [[int(number) for number in re.findall(r"\d+", part)] for part in release.split("-", 1)]

    images = (path for name in ("vmlinu[xz]", "Image") for path in glob.glob(f"{BOOT}/{name}-[1-9]*"))
    releases = (os.path.basename(path).partition("-")[2] for path in images)
    newest = max([running, *(item for item in releases if flavor(item) == flavor(running))], key=order)
    return "" if newest == running else newest


def code_in_use() -> dict[str, set[str]]:
    """Return the system's programs and libraries that services have loaded, each with their process names.

    The path of a file that has been replaced since ends with `DELETED`.
    """
    users: dict[str, set[str]] = {}
    for pid, name in _services():
        with suppress(OSError), open(f"{PROC}/{pid}/maps", errors="replace") as maps:
            for fields in (line.rstrip("\n").split(None, 5) for line in maps):
                if len(fields) == 6 and "x" in fields[1] and fields[5].startswith(SYSTEM_DIRECTORIES):
                    users.setdefault(fields[5], set()).add(name)
    return users


def _services() -> Iterator[tuple[int, str]]:
    """Yield the processes that are in no container and no SSH session, with their names."""
    names, parents = {}, {}
    for pid in map(int, filter(str.isdecimal, os.listdir(PROC))):
        with suppress(OSError), open(f"{PROC}/{pid}/stat", errors="replace") as file:
            name, _, fields = file.read().partition("(")[2].rpartition(")")
            names[pid], parents[pid] = re.sub(r"[^\w.+:@~-]", "", name, flags=re.ASCII), fields.split()[1]
    for pid, name in names.items():
        ancestors = [pid]
        while (parent := int(parents[ancestors[-1]])) in names and parent not in ancestors:
            ancestors.append(parent)
        if pid != os.getpid() and not any(names[other].startswith(SESSION_SERVER) for other in ancestors[1:]):
            with suppress(OSError):
                if os.path.samefile(f"{PROC}/{pid}/root", "/"):
                    yield pid, name
