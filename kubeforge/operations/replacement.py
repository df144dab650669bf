"""An `up` that goes on until a cloud's control plane is as the settings say: its machines are replaced one
after the other, each in a run of the whole pipeline.

Nothing is kept in between but which machines have worked: whatever ends a run, the next one goes on.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import msgspec

from kubeforge.inventory import clouds, model
from kubeforge.stages import pipeline


def run(
    context: pipeline.Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    stages: tuple[pipeline.Stage, ...] = pipeline.STAGES,
    *,
    packages: bool = False,
) -> pipeline.Outcome:
    """Run `stages` as often as it takes; `load` reads the inventory again, whose machines are others then.

    Raises: errors.KubeforgeError, as `pipeline.run` does.
    """
    state, times = context.state, Counter[str]()
    # Each machine takes a run; the first new one and what was begun before take two more.
    for left in reversed(range(len(clouds.replaced(inventory, state)) + 3)):
        outcome = pipeline.run(context, inventory, stages, packages=packages)
        times.update(dict(outcome.times))
        if outcome.verify is None or not clouds.is_cloud(inventory.settings):
            break
        if clouds.note_joined(state) and context.held:
            context.held.publish(inventory.settings.name, new=False)
        names = clouds.replaced(inventory, state)
        if not names or not left:
            break
        context.reporter.note(f"control plane: still to be replaced: {', '.join(names)}")
        inventory, packages = load(), False
    return msgspec.structs.replace(outcome, times=tuple(times.items()))
