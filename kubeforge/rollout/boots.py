"""Tells one boot of a machine from the next, and ends one."""

import functools
from pathlib import Path

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_BOOT_ID, _FIRST_PROCESS = "/proc/sys/kernel/random/boot_id", "/proc/1/stat"
_READ = t"""boot="$(cat {_BOOT_ID})/$(cut -d' ' -f22 {_FIRST_PROCESS})"; echo "$boot" """
"""A machine that is a container has its host's boot ID, so this adds the start time of its first process."""
_REQUESTED = "/run/kubeforge-reboot"
_ADDRESS_UNITS = ("keepalived", "kube-network-keepalived")
_SCRIPT_SECONDS = 30.0
_MAX_LENGTH = 200


def read(machine: model.Machine, state: states.ClusterState) -> str:
    """Return the identity of the machine's current boot. Raises: ssh.Unreachable."""
    with ssh.connect(machine, state.known_hosts) as client:
        return ssh.run_as_root(client, machine, _READ, timeout=_SCRIPT_SECONDS).strip()[:_MAX_LENGTH]


def end(machine: model.Machine, state: states.ClusterState, boot: str) -> str:
    """Reboot a machine if it is still in `boot`, and return its current boot. Repeating this does no harm.

    Virtual IPs move first, while the services behind them still work. The script outlives its connection.

    Raises: ssh.Unreachable, also while the machine shuts down; errors.VerifyError if systemd refuses.
    """
    script = t"""{_READ}
[ "$boot" = {boot} ] && [ -z "$(find {_REQUESTED} -mmin -10 2>/dev/null)" ] || exit 0
touch {_REQUESTED}
stopped=
for unit in {_ADDRESS_UNITS}; do
  systemctl is-active --quiet "$unit" && systemctl stop "$unit" 2>/dev/null && stopped="$stopped $unit"
done
[ -z "$stopped" ] || sleep 1
if ! refusal=$(systemctl reboot 2>&1) && [ "$(systemctl is-system-running)" != stopping ]; then
  rm {_REQUESTED}
  [ -z "$stopped" ] || systemctl start $stopped
  echo "$refusal"
fi"""
    with ssh.connect(machine, state.known_hosts) as client:
        output = ssh.run_as_root(client, machine, script, timeout=_SCRIPT_SECONDS)
    current, _, refusal = output.partition("\n")
    if refusal.strip():
        raise errors.VerifyError(
            f"{machine.name} refuses to reboot: {' '.join(refusal.split())[:_MAX_LENGTH]}",
            hint=f"see: kubeforge ssh {machine.name} systemd-inhibit --list",
        )
    return current[:_MAX_LENGTH]


def is_this_computer(machine: model.Machine, boot: str) -> bool:
    """Return whether KubeForge runs on the machine, which it may also reach over SSH."""
    return machine.is_admin_host or boot == _own_boot()


@functools.cache
def _own_boot() -> str | None:
    try:
        return f"{Path(_BOOT_ID).read_text().strip()}/{Path(_FIRST_PROCESS).read_text().split(' ')[21]}"
    except OSError:  # This is not Linux, or other users' processes are hidden.
        return None
