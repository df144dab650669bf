"""Upgrades etcd after a backup, one minor version and one member at a time.

The steps follow from the versions that the members run, so the next run resumes an interrupted upgrade.

Source: https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/
"""

import datetime
import functools
import json
from collections.abc import Mapping

import msgspec

from kubeforge import progress
from kubeforge.backups import datastore
from kubeforge.config import software
from kubeforge.converge import playbooks
from kubeforge.inventory import model
from kubeforge.preflight import facts
from kubeforge.rollout import config_rollout, rollout, waves
from kubeforge.software import downloads, packages, selection
from kubeforge.software.bundle import bundles
from kubeforge.state import local as states

PLAYBOOK = "playbooks/etcd.yml"
_SNAPSHOT_COUNT = 50


class Step(msgspec.Struct, frozen=True):
    """A version, and its package for each member that gets it."""

    version: str
    members: Mapping[str, packages.Package]


def etcd_upgrade_path(running: Mapping[str, str], target: str) -> dict[str, list[str]]:
    """Return the versions on the way to `target` in order, each with the members that are not past it.

    It is empty if no minor version changes. Members on 3.5 also pass through the pinned 3.5 release, because
    releases before 3.5.26 can leave membership data that 3.6 misreads.
    """
    minors = {name: software.parse_version(version)[:2] for name, version in running.items()}
    target_minor = software.parse_version(target)[:2]
    oldest_minor = min(minors.values(), default=target_minor)
    if oldest_minor >= target_minor:
        return {}
    intermediate = {
        minor: version
        for minor, version in software.etcd_versions().items()
        if oldest_minor < minor < target_minor or minor == oldest_minor == (3, 5)
    }
    return {
        version: [name for name in minors if minors[name] <= minor]
        for minor, version in (intermediate | {target_minor: target}).items()
    }


def plan_etcd_upgrade_steps(
    inventory: model.Inventory, facts_by_machine: Mapping[str, facts.Facts], report: downloads.Progress
) -> tuple[Step, ...]:
    """Return the steps with their verified packages. Members without data join after the upgrade."""
    settings = inventory.settings.software
    if settings.source != "upstream":
        return ()
    running_versions = {
        machine.name: machine_facts.programs["etcd"].version
        for machine in inventory.etcd
        if (machine_facts := facts_by_machine[machine.name]).has_etcd_data
        and "etcd" in machine_facts.programs
    }
    get_package = functools.partial(selection.fetch_package, inventory, "etcd", progress=report)
    return tuple(
        Step(version, {name: get_package(version, facts_by_machine[name].arch) for name in names})
        for version, names in etcd_upgrade_path(
            running_versions, settings.versions.etcd.removeprefix("v")
        ).items()
    )


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    steps: tuple[Step, ...],
    reporter: progress.Reporter,
    now: datetime.datetime,
) -> None:
    """Take the members through `steps`.

    Raises: errors.ConvergeError, errors.VerifyError. A member that fails returns to its previous version.
    """
    playbooks.write_ansible_inventory(inventory, state, bundle_of)
    backup = states.make_dir(state.backups_dir) / f"before-etcd-{steps[-1].version}-{now:%Y%m%d-%H%M%S}.db"
    datastore.save(inventory, state, backup, reporter.step)
    reporter.note(f"Backup from before the etcd upgrade: {backup}")
    members = [
        {"name": member.name, "address": member.address}
        for member in inventory.etcd
        if member.name in steps[-1].members
    ]

    def run_playbook(playbook: str, step: Step, wave: waves.Wave) -> None:
        (name,) = wave.machines
        variables = {
            "kubeforge_rollout": {"step": "apply", "api_port": config_rollout.api_port(inventory)},
            "etcd_cluster_exists": True,
            "etcd_members": members,
            "etcd_release": msgspec.to_builtins(step.members[name]),
            "kubeforge_etcd_last": name == list(step.members)[-1],
        }
        if step is not steps[-1]:
            # 3.4 logs each /health request as a v2 entry, and 3.6 panics when it replays one. A snapshot
            # after the last such entry keeps it from being replayed.
            flags = inventory.settings.component_flags.get("etcd", {})
            variables["etcd_extra_flags"] = {**flags, "snapshot-count": _SNAPSHOT_COUNT}
            variables["kubeforge_etcd_entries"] = _SNAPSHOT_COUNT + 2
        arguments = ("--limit", name, "--extra-vars", json.dumps(variables))
        log = f"etcd-{step.version}-{name}" if playbook == PLAYBOOK else f"revert-{name}"
        playbooks.play(inventory, state, reporter.step, playbook=playbook, log_name=log, arguments=arguments)

    for step in steps:
        reporter.note(f"etcd {step.version}: {', '.join(step.members)}")
        rollout.run(
            state,
            [waves.Wave("etcd", (name,)) for name in step.members],
            functools.partial(run_playbook, PLAYBOOK, step),
            reporter.step,
            f"the upgrade to etcd {step.version}",
            revert=functools.partial(run_playbook, config_rollout.REVERT, step),
            checks=rollout.Checks(inventory=inventory),
        )
