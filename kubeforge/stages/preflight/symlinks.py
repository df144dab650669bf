"""Finds symlinks that lead into a directory which the services' units hide from them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from kubeforge.inventory import model

_PROGRAMS, _CONFIGURATION = "/opt/kubeforge", "/etc/kubernetes"
_ETCD, _API_SERVER = "/var/lib/etcd", "/var/lib/kube-apiserver"
_NEEDED = (_PROGRAMS, _CONFIGURATION, _ETCD, _API_SERVER)
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""What `ProtectHome` and `PrivateTmp` hide. These can be symlinks too."""
SCRIPT = f"""
for path in {" ".join(_NEEDED + _HIDDEN)}; do
  echo "real_path=$path $(realpath -m $path 2>/dev/null)"
done
"""


def hidden_directory_of(path: str, real_paths: Mapping[str, str] | None = None) -> str:
    """Return the hidden directory that contains a resolved path, or an empty string."""
    for directory in _HIDDEN:
        if f"{path}/".startswith(f"{(real_paths or {}).get(directory) or directory}/"):
            return directory
    return ""


def parse(lines: Iterable[str]) -> dict[str, str]:
    """Return the hidden directory into which each needed path leads, for those that do."""
    real_paths = {}
    for line in lines:
        if line.startswith("real_path="):
            path, _, real_path = line.removeprefix("real_path=").partition(" ")
            real_paths[path] = real_path
    found = {path: hidden_directory_of(real_paths.get(path, ""), real_paths) for path in _NEEDED}
    return {path: directory for path, directory in found.items() if directory}


def find_problems(
    inventory: model.Inventory, machine: model.Machine, hidden_paths: Mapping[str, str], is_bundled: bool
) -> Iterator[str]:
    is_node, is_member = machine in inventory.cluster, machine in inventory.etcd
    is_used = {
        _PROGRAMS: is_node or is_bundled or (is_member and inventory.settings.software.source == "upstream"),
        _CONFIGURATION: is_node or is_member,
        _ETCD: is_member,
        _API_SERVER: machine in inventory.control_plane,
    }
    for path, directory in hidden_paths.items():
        if is_used[path]:
            yield (
                f"{path} leads through a symlink into {directory}, which systemd hides from the services, so "
                "they could not start; replace the symlink with a bind mount of a directory that holds "
                "nothing else"
            )
