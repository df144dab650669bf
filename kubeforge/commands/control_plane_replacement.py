"""Repeats `up` to replace a cloud's outdated control-plane machines, one for each run of its steps.

The only saved progress is which machines have joined, so the next `up` resumes an interrupted replacement.
"""

from collections import Counter
from collections.abc import Callable

from kubeforge.change.step import Context, Results
from kubeforge.commands import up
from kubeforge.health import verify
from kubeforge.inventory import clouds, model
from kubeforge.rollout.machine_updates import Selection


def run(
    context: Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    steps: up.Steps = up.STEPS,
    *,
    packages: Selection = "",
    may_migrate: bool = False,
) -> Results:
    """Run `steps` until no machine needs replacing. `load` rereads the inventory between runs.

    Raises: errors.KubeforgeError, as `up.run` does.
    """
    state, times = context.state, Counter[str]()
    # One run for each old or new machine, one more to remove the last old one, and one for an unfinished run.
    machine_count = max(
        len(clouds.machines_to_replace(inventory, state)), inventory.settings.cloud.control_plane.count
    )
    for attempts_left in reversed(range(machine_count + 3)):
        results = up.run(context, inventory, steps, packages=packages, may_migrate=may_migrate)
        times.update(dict(results.times))
        if not results.find(verify.Result) or not clouds.is_cloud_provider(inventory.settings):
            break
        if clouds.mark_control_plane_joined(state):
            context.publish(inventory)
        names = clouds.machines_to_replace(inventory, state)
        if not names or not attempts_left:
            break
        context.reporter.note(f"control plane: still to be replaced: {', '.join(names)}")
        inventory, packages = load(), ""
    results.times = list(times.items())
    return results
