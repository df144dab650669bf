"""Removes the packages that the roles installed, and nothing else.

They are marked as automatically installed and then autoremoved, so apt keeps any that other software needs.
Packages that were already removable are left alone.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections.abc import Collection

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, managed_files

RECORD = "/var/lib/kubeforge/packages"
SERVICES = {
    "bird2": "bird",
    "containerd": "containerd",
    "containerd.io": "containerd",
    "moby-containerd": "containerd",
    "etcd-server": "etcd",
    "haproxy": "haproxy",
    "keepalived": "keepalived",
}
"""The systemd unit that each package provides."""
_UCF_DIGESTS = "/var/lib/ucf/hashfile"
"""The configuration files that ucf manages instead of dpkg, such as BIRD's."""
_STRICT = (
    "-o",
    "APT::AutoRemove::RecommendsImportant=false",
    "-o",
    "APT::AutoRemove::SuggestsImportant=false",
)
_AUTOREMOVE = ("apt-get", "-q", "-y", "-o", "DPkg::Lock::Timeout=300", *_STRICT, "autoremove", "--purge")


def recorded(path: str = RECORD) -> list[str]:
    """Return the packages the roles installed."""
    try:
        with open(path) as file:
            return sorted(set(file.read().split()))
    except FileNotFoundError:
        return []


def forget(names: Collection[str]) -> None:
    """Drop packages from the record."""
    atomic_write.write(
        RECORD, "".join(f"{name}\n" for name in recorded() if name not in names).encode(), mode=0o644
    )


def _run(*command: str) -> str:
    environment = dict(os.environ, DEBIAN_FRONTEND="noninteractive", LC_ALL="C.UTF-8")
    return subprocess.run(command, capture_output=True, text=True, check=False, env=environment).stdout


def is_customized(path: str, packages: Collection[str]) -> bool:
    """Return whether a configuration file exists, and is neither KubeForge's nor as the packages ship it."""
    if not os.path.isfile(path) or managed_files.find_managed_files([path]):
        return False
    if not shutil.which("dpkg-query"):
        return True
    with open(path, "rb") as file:
        digest = hashlib.md5(file.read(), usedforsecurity=False).hexdigest()
    shipped = _run("dpkg-query", "--show", "--showformat=${Conffiles}\n", *packages)
    if os.path.exists(_UCF_DIGESTS):
        with open(_UCF_DIGESTS) as file:
            shipped += file.read()
    return not any({path, digest} <= set(line.split()) for line in shipped.splitlines())


def autoremovable_packages() -> list[str]:
    """Return the packages that apt would autoremove."""
    lines = [line.split() for line in _run(*_AUTOREMOVE, "--simulate").splitlines()]
    return [fields[1] for fields in lines if fields[:1] in (["Remv"], ["Purg"])]


class Marked:
    """Marks packages as automatically installed. `needed` lists those that others depend on."""

    def __init__(self, packages: list[str]) -> None:
        self.packages = packages
        self.needed: list[str] = []
        self._previously_removable: list[str] = []

    def __enter__(self) -> Marked:
        if self.packages:
            self._previously_removable = autoremovable_packages()
            if self._previously_removable:
                _run("apt-mark", "manual", *self._previously_removable)
            _run("apt-mark", "auto", *self.packages)
            to_remove = set(autoremovable_packages())
            self.needed = [name for name in self.packages if name not in to_remove]
        return self

    def remove(self) -> None:
        if self.packages:
            _run(*_AUTOREMOVE)

    def __exit__(self, *_: object) -> None:
        if self._previously_removable:
            _run("apt-mark", "auto", *self._previously_removable)
