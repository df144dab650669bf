"""Installs OS updates and reboots where necessary, one wave of machines at a time."""

import contextlib
from collections.abc import Callable, Collection, Sequence
from string.templatelib import Template

import paramiko

from kubeforge import errors
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import model
from kubeforge.rollout import draining, rollout
from kubeforge.rollout.waves import Wave, plan_waves
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

PLAYBOOK = "playbooks/updates.yml"
NEEDS_REBOOT_SCRIPT = Template(r"""
systemd-detect-virt --quiet --container && exit 1
[ -e /run/reboot-required ] && exit 0
command -v linux-version >/dev/null || exit 1
flavor() { echo "$1" | sed -E 's/^[^-]*(-([0-9][^-]*|rc[0-9]+|rpi[0-9]+))*-?//'; }
running=$(uname -r)
newest=$(for kernel in "$running" $(linux-version list); do
  [ "$(flavor "$kernel")" = "$(flavor "$running")" ] && echo "$kernel"
done | linux-version sort | tail -n 1)
[ "$newest" != "$running" ]
""")
"""Succeeds if the distribution requests a reboot, or a newer kernel of the running flavor is installed.

Raspberry Pi OS installs the flavors rpi-v8 and rpi-2712, and each model boots only one of them.
"""


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: rollout.Progress,
    limit: Collection[str] | None = None,
    check_drain: Callable[[Collection[str]], None] = lambda names: None,
    consent: Consent = NO_CONSENT,
) -> dict[str, int]:
    """Update all machines, or those in `limit`. Returns the number of changed steps for each.

    `check_drain` can refuse to reboot nodes.

    Raises: errors.ConvergeError, errors.VerifyError; the next run goes on with the machines that are left.
    """
    settings = inventory.settings.upgrade
    changed_by_machine: dict[str, int] = {}

    def run_playbook(names: Sequence[str], tag: str) -> None:
        result = converge.play(
            inventory,
            state,
            progress,
            playbook=PLAYBOOK,
            log_name=f"updates-{names[0]}",
            arguments=("--limit", ",".join(names), "--tags", tag),
        )
        for name, count in result.changed.items():
            changed_by_machine[name] = changed_by_machine.get(name, 0) + count

    def update_wave(wave: Wave) -> None:
        with drain_if_needed(wave.machines, settings.drain == "always"):
            run_playbook(wave.machines, "packages")
        rebooting_names = [name for name in wave.machines if _needs_reboot(inventory, state, name)]
        for machine in inventory.machines:
            if machine.is_admin_host and machine.name in rebooting_names:
                rebooting_names.remove(machine.name)
                progress(machine.name, "needs a reboot; KubeForge is running on it, so reboot it yourself")
        if rebooting_names:
            check_drain(rebooting_names)
            with drain_if_needed(rebooting_names, settings.drain != "never"):
                run_playbook(rebooting_names, "reboot")

    def drain_if_needed(names: Sequence[str], should_drain: bool) -> contextlib.AbstractContextManager[None]:
        return (
            draining.drain_nodes_during_block(state, names, progress, consent)
            if should_drain
            else contextlib.nullcontext()
        )

    names = [machine.name for machine in inventory.machines if limit is None or machine.name in limit]
    rollout.run(
        state,
        plan_waves(inventory.machines, names, settings.batch),
        update_wave,
        progress,
        "updating packages",
        checks=rollout.Checks(inventory=inventory, command="kubeforge up --packages"),
    )
    return changed_by_machine


def _needs_reboot(inventory: model.Inventory, state: states.ClusterState, name: str) -> bool:
    machine = inventory.find_machine(name)
    assert machine is not None
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            return ssh.run(client, NEEDS_REBOOT_SCRIPT).code == 0
    except (ssh.Unreachable, OSError, paramiko.SSHException) as error:
        raise errors.ConvergeError(
            f"{name}: cannot determine whether it needs a reboot: {error}", machine=name, hint="run again"
        ) from error
