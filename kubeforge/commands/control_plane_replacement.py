"""Repeats `up` to replace a cloud's outdated control-plane machines, one for each pipeline run.

The only saved progress is which machines have joined, so the next `up` resumes an interrupted replacement.
"""

from collections import Counter
from collections.abc import Callable

import msgspec

from kubeforge.commands import pipeline
from kubeforge.inventory import clouds, model


def run(
    context: pipeline.Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    stages: tuple[pipeline.Stage, ...] = pipeline.STAGES,
    *,
    packages: bool = False,
) -> pipeline.Outcome:
    """Run `stages` until no machine needs replacing. `load` rereads the inventory between runs.

    Raises: errors.KubeforgeError, as `pipeline.run` does.
    """
    state, stage_times = context.state, Counter[str]()
    # One run for each old or new machine, one more to remove the last old one, and one for an unfinished run.
    machine_count = max(
        len(clouds.machines_to_replace(inventory, state)), inventory.settings.cloud.control_plane.count
    )
    for attempts_left in reversed(range(machine_count + 3)):
        outcome = pipeline.run(context, inventory, stages, packages=packages)
        stage_times.update(dict(outcome.times))
        if outcome.verify is None or not clouds.is_cloud_provider(inventory.settings):
            break
        if clouds.mark_control_plane_joined(state) and context.held:
            context.held.publish(inventory.settings.name, new=False)
        names = clouds.machines_to_replace(inventory, state)
        if not names or not attempts_left:
            break
        context.reporter.note(f"control plane: still to be replaced: {', '.join(names)}")
        inventory, packages = load(), False
    return msgspec.structs.replace(outcome, times=tuple(stage_times.items()))
