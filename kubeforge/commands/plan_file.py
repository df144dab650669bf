"""Saves the plan of `up`, and checks a saved one against the inventory and a new preview."""

import hashlib
from pathlib import Path

import msgspec

from kubeforge import progress
from kubeforge.addons import sources
from kubeforge.change import saved_plan
from kubeforge.change.review import Review
from kubeforge.change.saved_plan import Inputs, Key, SavedPlan
from kubeforge.change.step import Context
from kubeforge.commands import plan as planning
from kubeforge.converge.selection import Scope
from kubeforge.effects.report import clip
from kubeforge.inventory import applied
from kubeforge.inventory.model import Inventory
from kubeforge.paths import expand_home
from kubeforge.rollout import machine_updates
from kubeforge.rollout.machine_updates import Selection
from kubeforge.software.bundle import release
from kubeforge.state.local import ClusterState


def inputs_of(
    inventory: Inventory, state: ClusterState, key: Key, scope: Scope, packages: Selection
) -> Inputs:
    """Raises: errors.KubeforgeError if the add-ons cannot be read."""
    settings, home = inventory.settings, inventory.path.parent
    contents = applied.contents(inventory)
    contents |= {f"the files or values of the add-on {it.name}": it.digest for it in sources.read(inventory)}
    for name in filter(None, (*settings.images.archives, settings.software.air_gap)):
        contents[f"the file {Path(name).name}"] = _file_digest(home / expand_home(name))
    options = [] if scope.limit is None else [clip(f"--limit {','.join(sorted(scope.limit))}")]
    options += ["--full"] if scope.full else []
    options += machine_updates.flag(packages).split()
    record = applied.read(state)
    return Inputs(
        release=release.release_name(),
        options=tuple(options),
        inventory={clip(name): key.digest(name, value) for name, value in contents.items()},
        applied=key.digest(record and msgspec.structs.replace(record, is_finished=True)),
    )


def _file_digest(path: Path) -> str:
    if not path.is_file():  # An air gap file stands in for an archive.
        return ""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def check(saved: SavedPlan, context: Context, inventory: Inventory, packages: Selection) -> Review:
    """Return what the run is bound to. The caller holds the cluster's lock.

    Raises: review.StalePlan with what differs, or errors.KubeforgeError as `kubeforge plan` does.
    """
    with progress.stage(context.reporter, "plan", "the saved plan still holds"):
        _check(saved, context, inventory, packages)
    return saved.review


def _check(saved: SavedPlan, context: Context, inventory: Inventory, packages: Selection) -> None:
    state, key = context.state, Key(context.state)
    saved_plan.require_genuine(saved, state, inventory.settings.name, key)
    inputs = inputs_of(inventory, state, key, context.scope, packages)
    saved_plan.require_same_inputs(saved.inputs, inputs, has_begun=applied.is_accepted(state, inventory))
    found = planning.run(
        inventory,
        state,
        context.now,
        context.reporter.step,
        scope=context.scope,
        allows_pod_restarts=context.consent.pod_restarts,
        packages=packages,
    )
    saved_plan.require_same_preview(saved.review, found.plan, key)
