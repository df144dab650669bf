"""Rolls back to the previous release, from the copy that each machine keeps."""

import json
from collections.abc import Mapping

import msgspec

from kubeforge import errors
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import model
from kubeforge.preflight import facts, trust
from kubeforge.rollout import api_usage, draining, gateway_ports, lasting_changes, rollout, upgrade
from kubeforge.rollout.waves import Wave, plan_waves
from kubeforge.software import version_skew
from kubeforge.software.bundle import release
from kubeforge.state import identity
from kubeforge.state import local as states

PLAYBOOK = "playbooks/rollback.yml"


class Rollback(msgspec.Struct, frozen=True, kw_only=True):
    """A planned rollback from the release `now` to the release `to`."""

    now: str
    to: str
    waves: tuple[Wave, ...]

    @property
    def machines(self) -> list[str]:
        return [name for wave in self.waves for name in wave.machines]


def plan_rollback(
    inventory: model.Inventory, facts_by_machine: Mapping[str, facts.Facts], fingerprint: identity.Fingerprint
) -> Rollback:
    """Plan a rollback, skipping machines that have already been rolled back.

    Raises: errors.StateError if no rollback is possible.
    """
    releases = upgrade.machine_releases(facts_by_machine, fingerprint)
    previous_releases = {
        name: machine_facts.former for name, machine_facts in facts_by_machine.items() if machine_facts.former
    }
    # Workers are rolled back first, so they do not decide whether there is anything left to do.
    if trust.only_workers(inventory, previous_releases):
        raise errors.StateError(
            "no machine has a previous release to roll back to",
            hint="the previous release is kept from an upgrade until the next change of release",
        )
    targets = sorted(set(previous_releases.values()))
    machines_without_copy = [
        name
        for name, release_name in releases.items()
        if name not in previous_releases and release_name not in targets
    ]
    if len(targets) > 1 or machines_without_copy:
        names = ", ".join(machines_without_copy) or ", ".join(
            f"{name}: {release_name}" for name, release_name in sorted(previous_releases.items())
        )
        raise errors.StateError(
            f"the machines have no common previous release to roll back to ({names})",
            hint="they joined or were replaced after the upgrade; fix the problem and run: kubeforge up",
        )
    waves = plan_waves(inventory.machines, previous_releases, inventory.settings.upgrade.batch, back=True)
    current_release = ", ".join(
        sorted({releases[name] for name in previous_releases if name in releases} - set(targets))
    )
    return Rollback(now=current_release or "an unfinished upgrade", to=targets[0], waves=waves)


def refuse_unsupported(state: states.ClusterState, rollback: Rollback) -> None:
    """Raises: errors.StateError if the previous release is too old, or its files have outdated addresses."""
    if not upgrade.can_roll_back_to(rollback.to):
        raise errors.StateError(
            _describe_too_old(rollback.to),
            hint="nothing was changed; fix the problem and run kubeforge up, or install that release on new "
            "machines and restore a backup from before the upgrade there",
        )
    lasting_changes.refuse_rollback(state, rollback.now.split(", "), rollback.to)


def _describe_too_old(previous: str) -> str:
    return f"cannot roll back to {previous}, because it is older than {upgrade.OLDEST_ROLLBACK}"


def describe_dropped_data(
    inventory: model.Inventory, state: states.ClusterState, rollback: Rollback
) -> list[str]:
    """Return what the previous release's API servers would drop, if it has an older Kubernetes version."""
    now, target = map(version_skew.minor_version_of_release, (release.release_name(), rollback.to))
    return api_usage.compatibility_findings(inventory, state, now, target) if target < now else []


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    rollback: Rollback,
    progress: rollout.Progress,
) -> None:
    """Roll back one wave at a time. After a failure, the next run continues with the rest.

    Raises: errors.ConvergeError, errors.VerifyError, errors.StateError.
    """

    def roll_back_wave(wave: Wave) -> None:
        _roll_back_wave(inventory, state, wave, rollback.to, progress)

    # Report blockers before anything is changed.
    arguments = ("--check", "--limit", ",".join(("control_plane", *rollback.machines)))
    converge.play(
        inventory, state, progress, playbook=PLAYBOOK, log_name="rollback-check", arguments=arguments
    )
    # A rollback is the way out of a broken release, so a single service must not block it.
    checks = rollout.Checks(
        inventory=inventory, strict=False, changes_release=True, command="kubeforge rollback"
    )
    rollout.run(
        state, rollback.waves, roll_back_wave, progress, f"the rollback to {rollback.to}", checks=checks
    )
    gateway_ports.roll_back(state)
    draining.uncordon_drained_nodes(state, inventory)  # a failed upgrade may have left nodes drained


def revert_wave(
    inventory: model.Inventory,
    state: states.ClusterState,
    releases: Mapping[str, str],
    progress: rollout.Progress,
    wave: Wave,
) -> None:
    """Return a wave that has failed during an upgrade to the `releases` that its machines had.

    Raises: errors.ConvergeError, errors.VerifyError.
    """
    for previous in sorted({releases[name] for name in wave.machines}):
        names = tuple(name for name in wave.machines if releases[name] == previous)
        if not upgrade.can_roll_back_to(previous):
            raise errors.ConvergeError(_describe_too_old(previous))
        _roll_back_wave(inventory, state, Wave(wave.kind, names), previous, progress)


def _roll_back_wave(
    inventory: model.Inventory, state: states.ClusterState, wave: Wave, to: str, progress: rollout.Progress
) -> None:
    arguments = (
        *upgrade.ansible_limit_arguments(wave),
        "--extra-vars",
        json.dumps({"kubeforge_rollback_to": to}),
    )
    converge.play(
        inventory,
        state,
        progress,
        playbook=PLAYBOOK,
        log_name=f"rollback-{wave.machines[0]}",
        arguments=arguments,
    )
