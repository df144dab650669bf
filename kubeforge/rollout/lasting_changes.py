"""Records that the cluster's addresses or networks have changed since the last upgrade.

A rollback restores the units and configuration files from before the upgrade. They would bring back the old
values, which no longer fit the Services, pods, certificates and machines.
"""

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.preflight import facts, immutable_settings, trust
from kubeforge.software.bundle import release
from kubeforge.state import journal
from kubeforge.state import local as states


class _Record(msgspec.Struct, frozen=True):
    """The last such change, and the `release` that made it."""

    release: str
    subject: str


def _path(state: states.ClusterState) -> Path:
    return state.journal_dir / "lasting-change.json"


def forget(state: states.ClusterState) -> None:
    journal.write_record(_path(state), None)


def record(
    inventory: model.Inventory,
    state: states.ClusterState,
    facts_by_machine: Mapping[str, facts.Facts],
    moving: Collection[str],
) -> None:
    """Note such a change before it reaches a machine. The caller publishes the state.

    `moving` has the machines that get new addresses.
    """
    current = release.release_name()
    keeps_a_release = any(
        fact.former or (fact.identity and fact.identity.release not in ("", current))
        for fact in facts_by_machine.values()
    )
    if keeps_a_release and (subject := _subject(inventory, facts_by_machine, moving)):
        journal.write_record(_path(state), _Record(current, subject))


def _subject(
    inventory: model.Inventory, facts_by_machine: Mapping[str, facts.Facts], moving: Collection[str]
) -> str:
    if inventory.derived.migration:
        return f"the cluster's {inventory.derived.migration.kind}"
    if moving:
        return f"the address of {min(moving)}"
    control_plane = trust.of_control_plane(inventory, facts_by_machine).values()
    if any(immutable_settings.adds_ip_family(inventory, fact) for fact in control_plane):
        return "the number of IP families"
    return ""


def refuse_rollback(state: states.ClusterState, running: Collection[str], to: str) -> None:
    """Raise errors.StateError if the release that the rollback would leave has made such a change."""
    change = journal.read_record(_path(state), _Record)
    if change and change.release != to and change.release in (*running, release.release_name()):
        raise errors.StateError(
            f"{change.subject} has changed since the upgrade, and a rollback would restore the old value",
            hint=f"nothing was changed; to go back and keep that change, run kubeforge up with release {to}",
        )
