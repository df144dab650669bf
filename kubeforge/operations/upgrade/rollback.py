"""The release before comes back, from what each machine has kept of it."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.upgrade import nodes, rollout, upgrade
from kubeforge.operations.upgrade.waves import Wave, order
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import facts
from kubeforge.state import identity
from kubeforge.state import local as states

PLAYBOOK = "playbooks/rollback.yml"


class Rollback(msgspec.Struct, frozen=True, kw_only=True):
    """`now` is what machines run, `to` what they have kept."""

    now: str
    to: str
    waves: tuple[Wave, ...]


def find(inventory: model.Inventory, found: Mapping[str, facts.Facts], own: identity.Own) -> Rollback:
    """Return what a rollback does; machines that are back already are left out.

    Raises: errors.StateError when there is no way back.
    """
    releases = upgrade.releases(found, own)
    former = {name: fact.former for name, fact in found.items() if fact.former}
    if not former:
        raise errors.StateError(
            "no machine has a previous release to roll back to",
            hint="the previous release is kept from an upgrade until the next change of release",
        )
    to = sorted(set(former.values()))
    lost = [name for name, one in releases.items() if name not in former and one not in to]
    if len(to) > 1 or lost:
        names = ", ".join(lost) or ", ".join(f"{name}: {one}" for name, one in sorted(former.items()))
        raise errors.StateError(
            f"the machines have no common previous release to roll back to ({names})",
            hint="they joined or were replaced after the upgrade; fix the problem and run: kubeforge up",
        )
    waves = order(inventory.machines, former, inventory.settings.upgrade.batch, back=True)
    now = ", ".join(sorted({releases[name] for name in former if name in releases} - set(to)))
    return Rollback(now=now or "an unfinished upgrade", to=to[0], waves=waves)


def run(
    inventory: model.Inventory, state: states.ClusterState, back: Rollback, progress: rollout.Progress
) -> None:
    """Go back, one wave after another; the next run goes on with the machines that are left.

    Raises: errors.ConvergeError, errors.VerifyError.
    """

    def play(name: str, *arguments: str) -> None:
        converge.play(
            inventory, state, progress, playbook=PLAYBOOK, log_name=f"rollback-{name}", arguments=arguments
        )

    def change(wave: Wave) -> None:
        play(wave.machines[0], *upgrade.limit(wave))

    # Whatever forbids it is told before anything is changed.
    play("check", "--check", "--limit", "control_plane")
    rollout.run(state, back.waves, change, progress, f"the rollback to {back.to}")
    nodes.reopen(state)  # which the upgrade may have emptied before it failed
