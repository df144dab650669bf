"""Upgrades a running cluster to this release: a backup, then one wave of machines at a time."""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Mapping
from pathlib import Path

import msgspec

from kubeforge import errors, progress
from kubeforge.inventory import model
from kubeforge.operations.backup import stage as datastore
from kubeforge.operations.upgrade import draining, rollout
from kubeforge.operations.upgrade.waves import Wave, order
from kubeforge.stages.builtin_objects import stage as builtin_objects
from kubeforge.stages.bundle import release
from kubeforge.stages.bundle import stage as bundles
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import facts, immutable_settings, ownership
from kubeforge.state import identity
from kubeforge.state import local as states

FIRST = "0.1.0"
"""The release assumed for machines that do not record theirs."""


class Upgrade(msgspec.Struct, frozen=True, kw_only=True):
    """A planned upgrade. `releases` has each member's current release, and `to` is the target."""

    releases: Mapping[str, str]
    to: str
    waves: tuple[Wave, ...]

    @property
    def origins(self) -> str:
        """The releases being upgraded from."""
        return ", ".join(sorted({old for old in self.releases.values() if old != self.to}))

    def complete(self, inventory: model.Inventory) -> bool:
        """Return whether the upgrade covers every machine in the inventory."""
        waves = {name for wave in self.waves for name in wave.machines}
        return waves == {machine.name for machine in inventory.machines}


def find(
    inventory: model.Inventory, found: Mapping[str, facts.Facts], own: identity.Fingerprint
) -> Upgrade | None:
    """Plan the upgrade, or return None if all machines already run this release.

    It is also None if rolling would not help: no API server runs, or the only one is changing its datastore.
    """
    running, to = releases(found, own), release.name()
    changed = [name for name, old in running.items() if old != to]
    moves = any(immutable_settings.migrates_to_etcd(inventory, fact) for fact in found.values())
    if not changed or moves or not any(_serves(fact) for fact in found.values()):
        return None
    waves = order(inventory.machines, changed, inventory.settings.upgrade.batch)
    return Upgrade(releases=running, to=to, waves=waves)


def releases(found: Mapping[str, facts.Facts], own: identity.Fingerprint) -> dict[str, str]:
    """Return the release that each machine of this cluster runs."""
    return {name: old for name, fact in found.items() if (old := _release(fact, own))}


def _release(fact: facts.Facts, own: identity.Fingerprint) -> str:
    """Return a machine's release, or an empty string if no installation was ever completed."""
    if not ownership.is_ours(fact, own):
        return ""
    return fact.identity.release if fact.identity else FIRST


def _serves(fact: facts.Facts) -> bool:
    return any(listener.unit == "kube-apiserver.service" for listener in fact.listeners)


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    upgrade: Upgrade,
    reporter: progress.Reporter,
    now: datetime.datetime,
) -> dict[str, int]:
    """Upgrade the machines that run another release. New machines join later.

    Returns the number of changed steps for each machine.

    Raises: errors.ConvergeError, errors.VerifyError; the next run goes on with the machines that are left.
    """
    there = tuple(machine for machine in inventory.machines if machine.name in upgrade.releases)
    present = msgspec.structs.replace(inventory, machines=there)
    converge.prepare(present, state, bundle_of)
    reporter.note(f"Upgrade from {upgrade.origins} to {upgrade.to}")
    reporter.note(f"Backup from before the upgrade: {save(present, state, reporter.step, now, upgrade)}")
    has_new_rules = True
    try:
        # Upgraded machines authenticate with identities that need the new RBAC rules.
        builtin_objects.apply(present, state, reporter.step)
    except errors.VerifyError as error:
        has_new_rules = False
        reporter.note(f"Postponed until the end, because the older release rejects it: {error.message}")
    changed: dict[str, int] = {}

    def change(wave: Wave) -> None:
        drains = inventory.settings.upgrade.drain == "always"
        with (
            draining.drained(present, state, wave.machines, reporter.step)
            if drains
            else contextlib.nullcontext()
        ):
            done = converge.play(
                present,
                state,
                reporter.step,
                playbook=converge.SITE,
                log_name=f"upgrade-{wave.machines[0]}",
                arguments=limit(wave),
            )
        changed.update(done.changed)

    # Without the new RBAC rules, an upgraded service may be unable to work before the end.
    kubelets = {node.name: ("kubelet",) for node in present.cluster}
    checks = rollout.Checks(inventory=present, changed=kubelets, strict=has_new_rules)
    rollout.run(state, upgrade.waves, change, reporter.step, f"the upgrade to {upgrade.to}", checks=checks)
    return changed


def limit(wave: Wave) -> tuple[str, str]:
    """Return the Ansible arguments that limit a run to the wave's machines."""
    return "--limit", ",".join(wave.machines)


def save(
    inventory: model.Inventory,
    state: states.ClusterState,
    step: rollout.Progress,
    now: datetime.datetime,
    upgrade: Upgrade | None = None,
) -> Path:
    """Save a backup in the state directory, and return its path.

    Of the older backups, only the one from this upgrade's first attempt is kept, because a retry backs up
    a cluster that is already partly upgraded.
    """
    directory = states.make_dir(state.backups)
    suffix = f"-to-{upgrade.to}.db" if upgrade else ".db"
    first = newest = directory / f"before-upgrade-{now:%Y%m%d-%H%M%S}{suffix}"
    datastore.save(inventory, state, newest, step)
    backups = set(directory.glob("before-upgrade-*.db"))
    if upgrade:
        unfinished = len(set(upgrade.releases.values())) > 1
        first = min((file for file in backups if unfinished or file.name.endswith(suffix)), default=newest)
    for old in backups - {first, newest}:
        old.unlink()
    return newest
