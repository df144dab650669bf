"""Finds the disks that an installed service keeps its data on, and that are not mounted. No I/O."""

import re
from collections.abc import Iterable, Iterator

import msgspec

from kubeforge.config import fixed_locations

SCRIPT = t"""
{{ findmnt --fstab -nlo TARGET; sed -n 's/^Where=//p' /etc/systemd/system/*.mount; }} 2>/dev/null |
while read -r point; do
  case $point in /?*) ;; *) continue ;; esac
  findmnt -nlo TARGET 2>/dev/null | grep -qxF "${{point%/}}" && continue
  mountpoint -q "$point" && continue
  point=$(readlink -m "$point")
  for entry in "node-storage:$(unit_flag node-storage path)" etcd:{fixed_locations.ETCD_DATA} \\
    kube-apiserver:/var/lib/kube-apiserver kubelet:{fixed_locations.KUBELET_ROOT} kubelet:/var/lib/containerd
  do
    [ -e "/etc/systemd/system/${{entry%%:*}}.service" ] || continue
    case $(readlink -m "${{entry#*:}}")/ in "$point"/*) echo "missing_mount=${{entry%%:*}} $point" ;; esac
  done
done
"""
"""Follows `moved_data.UNIT_FLAG`. The mount table comes first, as `mountpoint` hangs on a dead NFS share."""
_LINE = re.compile(r"missing_mount=(node-storage|etcd|kube-apiserver|kubelet) (/.{1,200})")


class MissingMount(msgspec.Struct, frozen=True):
    point: str
    units: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.point} is not mounted, and has the data of {' and '.join(self.units)}"


def parse(lines: Iterable[str]) -> tuple[MissingMount, ...]:
    units: dict[str, set[str]] = {}
    for match in filter(None, map(_LINE.fullmatch, lines)):
        units.setdefault(match[2], set()).add(match[1])
    return tuple(MissingMount(point, tuple(sorted(names))) for point, names in sorted(units.items())[:10])


def find_problems(mounts: Iterable[MissingMount]) -> Iterator[str]:
    for mount in mounts:
        yield f"{mount}; mount it, or remove it from /etc/fstab if that disk is gone"
