"""Rolls back to the previous release, from the copy that each machine keeps."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.upgrade import draining, rollout, upgrade
from kubeforge.operations.upgrade.waves import Wave, order
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import facts
from kubeforge.state import identity
from kubeforge.state import local as states

PLAYBOOK = "playbooks/rollback.yml"


class Rollback(msgspec.Struct, frozen=True, kw_only=True):
    """A planned rollback from the release `now` to the release `to`."""

    now: str
    to: str
    waves: tuple[Wave, ...]


def find(inventory: model.Inventory, found: Mapping[str, facts.Facts], own: identity.Fingerprint) -> Rollback:
    """Plan a rollback, skipping machines that have already been rolled back.

    Raises: errors.StateError if no rollback is possible.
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
    """Roll back one wave at a time. After a failure, the next run continues with the rest.

    Raises: errors.ConvergeError, errors.VerifyError.
    """

    def play(name: str, *arguments: str) -> None:
        converge.play(
            inventory, state, progress, playbook=PLAYBOOK, log_name=f"rollback-{name}", arguments=arguments
        )

    def change(wave: Wave) -> None:
        play(wave.machines[0], *upgrade.limit(wave))

    # Report blockers before anything is changed.
    play("check", "--check", "--limit", "control_plane")
    # A rollback is the way out of a broken release, so a single service must not block it.
    checks = rollout.Checks(inventory=inventory, strict=False, command="kubeforge rollback")
    rollout.run(state, back.waves, change, progress, f"the rollback to {back.to}", checks=checks)
    draining.uncordon_drained(state)  # a failed upgrade may have left nodes drained
