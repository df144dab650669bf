"""Finds symlinks that lead into a directory which the services' units hide from them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from kubeforge.inventory import model

_PROGRAMS, _ETCD, _API_SERVER = "/opt/kubeforge", "/var/lib/etcd", "/var/lib/kube-apiserver"
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""What `ProtectHome` and `PrivateTmp` hide."""
SCRIPT = f"""
for path in {_PROGRAMS} {_ETCD} {_API_SERVER}; do
  echo "real_path=$path $(realpath -m $path 2>/dev/null)"
done
"""


def parse(lines: Iterable[str]) -> dict[str, str]:
    """Return the hidden directory into which each path leads, for those that do."""
    return {
        path: directory
        for line in lines
        if line.startswith("real_path=")
        for path in (_PROGRAMS, _ETCD, _API_SERVER)
        for directory in _HIDDEN
        if f"{line}/".startswith(f"real_path={path} {directory}/")
    }


def find_problems(
    inventory: model.Inventory, machine: model.Machine, hidden_paths: Mapping[str, str]
) -> Iterator[str]:
    is_used = {_ETCD: machine in inventory.etcd, _API_SERVER: machine in inventory.control_plane}
    for path, directory in hidden_paths.items():
        if is_used.get(path, True):
            yield (
                f"{path} leads through a symlink into {directory}, which systemd hides from the services, "
                "so they could not start; replace the symlink with a bind mount"
            )
