"""Loads the archives' images and the pushed ones on the nodes that lack them."""

import msgspec

from kubeforge import errors
from kubeforge.change.step import Change, Context, Item, Step, pluralize, with_items
from kubeforge.commands import limited_runs
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Machines, Original, Provided, inventory_of
from kubeforge.images import loading
from kubeforge.images.push import PushResult
from kubeforge.inventory.model import Inventory


class Preloaded(msgspec.Struct, frozen=True):
    """The nodes that have the archives' images, and how many images they were sent in all."""

    nodes: frozenset[str] = frozenset()
    count: int = 0


def _has_images(observed: Observed) -> bool:
    return observed.inventory.preloads_images or observed.has_pushed_images


def _count(*results: PushResult) -> int:
    return sum(len(result.images) for result in results)


class PreloadImages(Step[Observed, Change]):
    """Loads images on running nodes, before a rollout or a built-in object needs them.

    The run may be a repair, so a broken node does not stop it. A broken archive does if DNS may need it.
    """

    name = "preload_images"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        is_due = _has_images(observed) and any(found.identity for found in observed.facts.values())
        return Change() if is_due else None

    def run(self, change: Change, context: Context) -> str:
        machines, step = context.results[Machines], context.reporter.step
        inventory = limited_runs.machines_within_limit(machines.inventory, context.scope)
        names = {name for name, found in machines.facts.items() if found.identity}
        loaded: tuple[PushResult, ...] = ()
        try:
            if inventory.preloads_images:
                loaded = loading.run_on_working_nodes(inventory, context.state, step, names)
        except errors.MachineError as error:
            context.warn(*(f"{text}; missing images are sent after the rollout" for text in error.problems))
        except errors.BundleError as error:
            if inventory.settings.dns.provider != "kubeforge":
                raise  # The rollout may remove cluster-dns, and its replacement would have no image.
            context.warn(f"no images were sent before the rollout: {error}")
        # `LoadImages` tries again, and reports the failures.
        count = _count(
            *loaded, *loading.send_pushed_images(inventory, context.state, step, lambda _: None, names)
        )
        context.results.add(Preloaded(frozenset(result.machine for result in loaded), count))
        return f"{pluralize(count, 'image')} sent"


class LoadImages(Step[Observed, Change]):
    name = "images"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        return Change() if _has_images(observed) else None

    def preview(self, change: Change, context: Context) -> Change:
        """Before the first `up`, there is no runtime to query."""
        machines, state = context.results[Machines], context.results[Original].state
        if not machines.facts or not state.super_admin_kubeconfig.exists():
            return change
        inventory = limited_runs.machines_within_limit(machines.inventory, context.scope)
        present = tuple(
            item for item in inventory.machines if item.name not in context.results[Provided].absent
        )
        missing = loading.missing_images(msgspec.structs.replace(inventory, machines=present), state)
        return with_items(
            change, (Item("image", f"import {image}", name) for name in missing for image in missing[name])
        )

    def run(self, change: Change, context: Context) -> str:
        inventory = limited_runs.machines_within_limit(inventory_of(context), context.scope)
        preloaded, step = context.results[Preloaded], context.reporter.step
        count = preloaded.count
        # Decompressing the archives again would be slow.
        if inventory.preloads_images and (
            Changed.in_total(context.results).machines or len(preloaded.nodes) != len(inventory.cluster)
        ):
            count += _count(*loading.run(inventory, context.state, step))
        count += _count(*loading.send_pushed_images(inventory, context.state, step, context.warn))
        return f"{pluralize(count, 'image')} sent"
