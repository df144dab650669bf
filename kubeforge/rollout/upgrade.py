"""Upgrades a running cluster to this release: a backup, then one wave of machines at a time."""

import contextlib
import datetime
from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from kubeforge import errors, progress
from kubeforge.backups import datastore
from kubeforge.config import software
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features
from kubeforge.objects import builtin_objects
from kubeforge.preflight import facts, immutable_settings, ownership, trust
from kubeforge.rollout import draining, gateway_ports, lasting_changes, rollout
from kubeforge.rollout.waves import Wave, plan_waves
from kubeforge.software.bundle import bundles, release
from kubeforge.state import identity, journal
from kubeforge.state import local as states

FIRST_RELEASE = "0.1.0"
"""The release assumed for machines that do not record theirs."""
OLDEST_ROLLBACK = "0.7.0"
"""The oldest release that machines can return to after an upgrade."""


class Upgrade(msgspec.Struct, frozen=True, kw_only=True):
    """A planned upgrade. `releases` has each member's current release, and `to` is the target.

    `unchecked` machines have some or all of the target, and first return to their entry in `releases`.
    """

    releases: Mapping[str, str]
    to: str
    waves: tuple[Wave, ...]
    unchecked: frozenset[str] = frozenset()

    @property
    def source_releases(self) -> str:
        """The releases being upgraded from."""
        return ", ".join(sorted({old for old in self.releases.values() if old != self.to}))

    def covers_all_machines(self, inventory: model.Inventory) -> bool:
        """Return whether the upgrade covers every machine in the inventory."""
        waves = {name for wave in self.waves for name in wave.machines}
        return waves == {machine.name for machine in inventory.machines}


def plan_upgrade(
    inventory: model.Inventory,
    facts_by_machine: Mapping[str, facts.Facts],
    fingerprint: identity.Fingerprint,
    interrupted: Collection[str] = (),
) -> Upgrade | None:
    """Plan the upgrade, or return None if all machines already run this release.

    It is also None if rolling would not help: no API server runs, or the only one is changing its datastore.
    The `interrupted` wave is repeated. Otherwise, a bad release would stay there, and break a second wave.
    """
    running_releases, target = machine_releases(facts_by_machine, fingerprint), release.release_name()
    changed_names = [name for name, old in running_releases.items() if old != target]
    migrates_to_etcd = any(
        immutable_settings.migrates_to_etcd(inventory, machine_facts)
        for machine_facts in facts_by_machine.values()
    )
    if (
        not changed_names
        or migrates_to_etcd
        or not any(map(_runs_api_server, trust.of_control_plane(inventory, facts_by_machine).values()))
    ):
        return None
    batch = inventory.settings.upgrade.batch
    upgraded = running_releases.keys() - changed_names
    # Another admin host knows only the first wave, which has passed if a later one has been upgraded.
    last_waves = plan_waves(inventory.machines, upgraded, batch)[-1:]
    unchecked = {
        name: former
        for name in upgraded.intersection(interrupted)
        if last_waves[0].machines[-1] in interrupted and (former := facts_by_machine[name].former)
    }
    # A machine saves its release before the first change, and reports the new one only after the last.
    unchecked |= {
        name: running_releases[name]
        for name in changed_names
        if facts_by_machine[name].former == running_releases[name]
    }
    waves = plan_waves(inventory.machines, {*changed_names, *unchecked}, batch)
    return Upgrade(
        releases=running_releases | unchecked, to=target, waves=waves, unchecked=frozenset(unchecked)
    )


def can_roll_back_to(previous: str) -> bool:
    return software.parse_version(previous) >= software.parse_version(OLDEST_ROLLBACK)


def interrupted_wave(state: states.ClusterState) -> tuple[str, ...]:
    """Return the machines of the wave in which an upgrade to this release was interrupted."""
    subject = _describe(release.release_name())
    entries = journal.entries(state, journal.ROLLOUT)
    return tuple(name for entry in entries if entry.subject == subject for name in entry.machines)


def _describe(target: str) -> str:
    return f"the upgrade to {target}"


def machine_releases(
    facts_by_machine: Mapping[str, facts.Facts], fingerprint: identity.Fingerprint
) -> dict[str, str]:
    """Return the release that each machine of this cluster runs."""
    return {
        name: old_release
        for name, machine_facts in facts_by_machine.items()
        if (old_release := _machine_release(machine_facts, fingerprint))
    }


def _machine_release(machine_facts: facts.Facts, fingerprint: identity.Fingerprint) -> str:
    """Return a machine's release, or an empty string if no installation was ever completed."""
    if not ownership.belongs_to_cluster(machine_facts, fingerprint):
        return ""
    return machine_facts.identity.release if machine_facts.identity else FIRST_RELEASE


def _runs_api_server(machine_facts: facts.Facts) -> bool:
    return any(listener.unit == "kube-apiserver.service" for listener in machine_facts.listeners)


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    upgrade: Upgrade,
    reporter: progress.Reporter,
    now: datetime.datetime,
    bootstrap_token: str = "",
    revert: rollout.Change | None = None,
    consent: Consent = NO_CONSENT,
) -> dict[str, int]:
    """Upgrade the machines that run another release. New machines join later.

    A kubelet whose certificate is revoked or has expired needs `bootstrap_token` to pass its wave's checks.
    `revert` returns a wave that fails them to its previous release.

    Returns the number of changed steps for each machine.

    Raises: errors.ConvergeError, errors.VerifyError; the next run goes on with the machines that are left.
    """
    installed_machines = tuple(machine for machine in inventory.machines if machine.name in upgrade.releases)
    installed_inventory = msgspec.structs.replace(inventory, machines=installed_machines)
    converge.write_ansible_inventory(installed_inventory, state, bundle_of)
    reporter.note(f"Upgrade from {upgrade.source_releases} to {upgrade.to}")
    if revert and upgrade.unchecked:
        _revert_unchecked(state, upgrade, revert, reporter)
    # Once only workers are left, a backup would not be from before the upgrade, but would replace one.
    if {wave.kind for wave in upgrade.waves} != {"workers"}:
        backup_path = save_backup(installed_inventory, state, reporter.step, now, upgrade)
        reporter.note(f"Backup from before the upgrade: {backup_path}")
        if installed_inventory.settings.gateway.enabled:
            gateway_ports.save_for_rollback(state)
    has_new_rules = True
    try:
        # Upgraded machines authenticate with identities that need the new RBAC rules.
        builtin_objects.apply(installed_inventory, state, reporter.step, bootstrap_token, removes=False)
    except errors.VerifyError as error:
        has_new_rules = False
        reporter.note(f"Postponed until the end, because the older release rejects it: {error.message}")
    changed_by_machine: dict[str, int] = {}

    def upgrade_wave(wave: Wave) -> None:
        should_drain = inventory.settings.upgrade.drain == "always"
        with (
            draining.drain_nodes_during_block(state, wave.machines, reporter.step, consent)
            if should_drain
            else contextlib.nullcontext()
        ):
            result = converge.play(
                installed_inventory,
                state,
                reporter.step,
                playbook=converge.SITE_PLAYBOOK,
                log_name=f"upgrade-{wave.machines[0]}",
                arguments=ansible_limit_arguments(wave),
            )
        changed_by_machine.update(result.changed)

    # Without the new RBAC rules, an upgraded service may be unable to work before the end.
    checks = rollout.Checks(
        inventory=installed_inventory,
        changed={item.name: features.units_on(installed_inventory, item) for item in installed_machines},
        runs_canary=has_new_rules,
        runs_probes=has_new_rules,
        strict=has_new_rules,
        changes_release=True,
    )
    description = _describe(upgrade.to)
    rollout.run(state, upgrade.waves, upgrade_wave, reporter.step, description, revert=revert, checks=checks)
    return changed_by_machine


def _revert_unchecked(
    state: states.ClusterState, upgrade: Upgrade, revert: rollout.Change, reporter: progress.Reporter
) -> None:
    """A wave's checks compare with the health before it, so they would accept harm that is already there."""
    for wave in upgrade.waves:
        if names := tuple(name for name in wave.machines if name in upgrade.unchecked):
            reporter.note(f"Repeating the upgrade of {', '.join(names)}, which was interrupted")
            try:
                for name in names:
                    lasting_changes.refuse_rollback(state, [upgrade.to], upgrade.releases[name])
                revert(Wave(wave.kind, names))
            except (errors.ConvergeError, errors.StateError, errors.VerifyError) as error:
                reporter.note(f"warning: the previous release did not come back first: {error.message}")


def ansible_limit_arguments(wave: Wave) -> tuple[str, str]:
    """Return the Ansible arguments that limit a run to the wave's machines."""
    return "--limit", ",".join(wave.machines)


def save_backup(
    inventory: model.Inventory,
    state: states.ClusterState,
    step: rollout.Progress,
    now: datetime.datetime,
    upgrade: Upgrade | None = None,
    keep: Collection[Path] = (),
) -> Path:
    """Save a backup in the state directory, and return its path.

    Of the older backups, only the one from this upgrade's first attempt is kept, because a retry backs up
    a cluster that is already partly upgraded. So are those in `keep`.
    """
    directory = states.make_dir(state.backups_dir)
    suffix = f"-to-{upgrade.to}.db" if upgrade else ".db"
    first_backup = newest_backup = directory / f"before-upgrade-{now:%Y%m%d-%H%M%S}{suffix}"
    datastore.save(inventory, state, newest_backup, step)
    backups = set(directory.glob("before-upgrade-*.db"))
    if upgrade:
        is_unfinished = len(set(upgrade.releases.values())) > 1
        first_backup = min(
            (file for file in backups if is_unfinished or file.name.endswith(suffix)), default=newest_backup
        )
    for old in backups - {first_backup, newest_backup, *keep}:
        old.unlink()
    return newest_backup
