"""Finds symlinks that lead into a directory which the services' units hide from them."""

from collections.abc import Iterable, Iterator, Mapping
from string.templatelib import Template

from kubeforge.inventory import model

_PROGRAMS, _CONFIGURATION = "/opt/kubeforge", "/etc/kubernetes"
_ETCD, _API_SERVER = "/var/lib/etcd", "/var/lib/kube-apiserver"
_NEEDED = (_PROGRAMS, _CONFIGURATION, _ETCD, _API_SERVER)
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""What `ProtectHome` and `PrivateTmp` hide. These can be symlinks too."""
_FOLLOW = Template(r"""
follow() (
  at= rest=$1 links=0
  while [ -n "$rest" ] && [ $links -le 40 ]; do
    rest=${rest#/}; name=${rest%%/*}; rest=${rest#"$name"}
    [ $links = 0 ] || echo "path_step=$1 $at"
    case $name in ""|.) continue;; ..) at=${at%/*}; continue;; esac
    if target=$(readlink "$at/$name" 2>/dev/null); then
      links=$((links + 1)) rest=$target$rest
      case $target in /*) at=;; esac
    else
      at=$at/$name
    fi
  done
  [ $links -le 40 ] || at=$1
  echo "real_path=$1 $at"
)
""")
"""Prints each directory in which a name is looked up after the first symlink, and then the resolved path."""


def script() -> Template:
    return t'{_FOLLOW}for path in {_NEEDED + _HIDDEN}; do follow "$path"; done\n'


def hidden_directory_of(path: str, real_paths: Mapping[str, str] | None = None) -> str:
    """Return the hidden directory that contains a resolved path, or an empty string."""
    for directory in _HIDDEN:
        if f"{path}/".startswith(f"{(real_paths or {}).get(directory) or directory}/"):
            return directory
    return ""


def parse(lines: Iterable[str]) -> dict[str, str]:
    """Return the hidden directory into or through which each needed path leads, for those that do."""
    real_paths, steps = {}, []
    for line in lines:
        key, _, value = line.partition("=")
        path, _, step = value.partition(" ")
        if key == "real_path":
            real_paths[path] = step
        if key in ("real_path", "path_step") and path in _NEEDED:
            steps.append((path, step))
    return {path: directory for path, step in steps if (directory := hidden_directory_of(step, real_paths))}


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
