"""Measures how much of a node's disk its volumes use, also those that no pod has mounted."""

import re
from collections.abc import Collection, Iterable

import msgspec

from kubeforge import fan_out
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_SECONDS = 20
_LINE = re.compile(r"([0-9]{1,15})\t((?:pvc|snapshot)-[-a-z0-9.]{1,200})")
_DISK = re.compile(r"volume_disk=([0-9]{1,15}) ([0-9]{1,15}) ([0-9]{1,9}) (shared|own)")

DISK_SCRIPT = t"""
path=$(unit_flag node-storage path)
if [ -n "$path" ] && [ -d "$path" ]; then
  kind=own
  for other in /var/lib/kubelet /var/lib/containerd; do
    [ "$(stat -Lc %d $other 2>/dev/null)" = "$(stat -Lc %d "$path")" ] && kind=shared
  done
  echo volume_disk=$(df -Pk "$path" | awk 'END {{print $3, $4}}') $(ls "$path" | grep -c ^pvc-) $kind
elif [ -n "$path" ]; then
  echo volume_disk=0 0 0 own
fi
"""
"""Follows `moved_data.UNIT_FLAG`."""


class Disk(msgspec.Struct, frozen=True, kw_only=True):
    """The file system of a node's volumes, in bytes. With `is_shared`, the kubelet evicts pods for it."""

    used: int
    free: int
    volume_count: int
    is_shared: bool

    @property
    def is_nearly_full(self) -> bool:
        return self.used > 9 * self.free


def parse_disk(lines: Iterable[str]) -> Disk | None:
    for match in filter(None, map(_DISK.fullmatch, lines)):
        used, free, count = map(int, match.groups()[:3])
        return Disk(used=used * 1024, free=free * 1024, volume_count=count, is_shared=match[4] == "shared")
    return None


def measure(
    inventory: model.Inventory, state: states.ClusterState, nodes: Collection[str]
) -> dict[str, dict[str, int]]:
    """Return the bytes in each directory of a volume or snapshot, by node. `inventory` has connections.

    What a node has not measured in time is left out, and so is a node that cannot be reached.
    """
    path = inventory.settings.node_storage.path
    script = t"cd {path} && timeout {_SECONDS} nice du -sxk -- pvc-* snapshot-* 2>/dev/null; true"

    def ask(machine: model.Machine) -> dict[str, int]:
        with ssh.connect(machine, state.known_hosts) as client:
            lines = ssh.run_as_root(client, machine, script).splitlines()
        return {match[2]: int(match[1]) * 1024 for match in filter(None, map(_LINE.fullmatch, lines))}

    machines = [machine for machine in inventory.cluster if machine.name in nodes]
    outcomes = fan_out.outcomes(ask, machines, expected=ssh.Unreachable, read_only=True)
    return {outcome.item.name: outcome.result() for outcome in outcomes if not outcome.error}
