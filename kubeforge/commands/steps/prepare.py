"""Loads the add-ons, locates the image archives and prepares the admin host, before anything is changed."""

from kubeforge.addons import sources
from kubeforge.air_gap import check as air_gap
from kubeforge.change.step import Change, Context, Step, pluralize
from kubeforge.commands import admin_host
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Sources, inventory_of
from kubeforge.images import loading
from kubeforge.inventory.model import Inventory


class Prepare(Step[Observed, Change]):
    name = "prepare"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        settings = wanted.settings
        has_files = settings.addons or settings.images.archives or settings.software.air_gap
        return Change() if has_files or settings.provider != "none" else None

    def preview(self, change: Change, context: Context) -> Change:
        _read_files(context)
        return change

    def run(self, change: Change, context: Context) -> str:
        inventory, addons = inventory_of(context), _read_files(context).addons
        if admin_host.has_new_machines(inventory, context.state):
            admin_host.prepare_admin_host(inventory, context.state, context.now, context.report)
        return pluralize(len(addons), "add-on") if addons else "the admin host is ready"


def _read_files(context: Context) -> Sources:
    inventory = inventory_of(context)
    air_gap.require_complete(inventory)
    loading.archive_paths(inventory)
    context.results.add(found := Sources(sources.read(inventory)))
    return found
