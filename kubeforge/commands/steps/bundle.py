"""Builds the bundles that let nodes install offline."""

from collections.abc import Iterator

from kubeforge import fan_out
from kubeforge.change.step import Change, Context, Item, Step
from kubeforge.commands import system_packages
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Bundles, Machines
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import software
from kubeforge.software.bundle import air_gap, bundles, cpython, scheduler_plugins


class BuildBundles(Step[Observed, Change]):
    name = "bundle"

    def plan(self, wanted: Inventory, observed: Observed) -> Change:
        pythons = (Item("package", text) for text in observed.software.python_changes)
        return Change(items=(*pythons, *_base_tree_items(observed)))

    def preview(self, change: Change, context: Context) -> Change:
        if context.results[Machines].facts:
            context.results.add(build(context, context.results[Machines]))
        return change

    def run(self, change: Change, context: Context) -> str:
        # Meanwhile, machines get the Python that installs them.
        with fan_out.background(lambda: system_packages.install(context)) as installing:
            built = build(context, context.results[Machines])
        installing.result()
        context.results.add(built)
        return ", ".join(sorted({bundle.architecture for bundle in built.by_machine.values()}))


def build(context: Context, machines: Machines) -> Bundles:
    inventory, state = machines.inventory, context.state
    settings, store = inventory.settings, air_gap.store_for(inventory)
    architectures = {machine.name: machines.facts[machine.name].arch for machine in inventory.cluster}
    pythons = cpython.choose_locks(settings.software, state, set(architectures.values()))
    built = bundles.run(
        (pythons | context.results[software.Changes].pythons).values(),
        settings.images,
        state,
        context.report,
        extras=inventory.node_extras,
        store=store,
        conda_mirror=settings.software.conda_mirror,
    )
    scheduler_plugins.run(settings.scheduler, inventory.path.parent, state, context.report, store)
    return Bundles({name: built[architecture] for name, architecture in architectures.items()})


def _base_tree_items(observed: Observed) -> Iterator[Item]:
    for name, found in observed.facts.items():
        lock = observed.software.base_trees.get(found.arch) if found.uses_base_tree else None
        if lock and lock.location != found.provides.base_tree:
            yield Item("package", f"install the bundled system packages in {lock.location}", name)
        elif found.provides.base_tree and not found.uses_base_tree:
            yield Item("package", "remove the bundled system packages", name)
