"""Lets a changed scheduler or controller manager lead, because a standby's mistakes do not show."""

import contextlib

from control_plane.api.meta import Object
from control_plane.api.resources import LEASES
from kubeforge import api_session, fan_out, waiting
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

UNITS = frozenset({"kube-controller-manager", "kube-scheduler"})
ATTEMPTS = 3
ELECTION_SECONDS = 20.0
"""Upstream's binaries keep their Lease when they stop, and it expires after 15 seconds."""
POLL = 0.25


def hand_over(inventory: model.Inventory, state: states.ClusterState, unit: str, name: str) -> bool:
    """Restart the unit on the other machines until the machine `name` leads, and return whether it does.

    Unlike stopping them, that leaves nothing to repair if this run is killed.
    """
    others = [machine for machine in inventory.control_plane if machine.name != name]
    if not others:
        return True
    changed_machine = next(machine for machine in inventory.control_plane if machine.name == name)
    flags = inventory.settings.component_flags.get(unit, {})
    lease_name = flags.get("leader-elect-resource-name", unit)
    namespace = flags.get("leader-elect-resource-namespace", "kube-system")

    def read_holder() -> str:
        lease: Object = api_session.run(state, lambda api: api.get(LEASES, lease_name, namespace))
        return str(lease["spec"].get("holderIdentity") or "")

    def restart(machine: model.Machine) -> None:
        with contextlib.suppress(ssh.Unreachable), ssh.connect(machine, state.known_hosts) as client:
            ssh.run_as_root(client, machine, t"systemctl try-restart --no-block {unit}")

    try:
        with ssh.connect(changed_machine, state.known_hosts) as client:
            # A leader's identity starts with its host name, which may differ from the name in the inventory.
            hostname = ssh.run_as_root(client, changed_machine, t"uname -n")
        prefix, holder = f"{hostname.strip().lower()}_", read_holder()
        for _ in range(ATTEMPTS):
            if holder.lower().startswith(prefix):
                break
            fan_out.run(restart, others)
            previous_holder, wait = holder, waiting.ProgressTimeout(ELECTION_SECONDS, POLL)
            with contextlib.suppress(waiting.TimedOut):
                while (holder := read_holder()) in ("", previous_holder):
                    wait.sleep_sync("waiting for a new leader")
    except api_session.ApiError, ssh.Unreachable:
        return False
    return holder.lower().startswith(prefix)
