"""The values that the steps of `up` pass on to later ones."""

import collections

import msgspec

from kubeforge.addons.sources import Addon
from kubeforge.change.step import Context, Results
from kubeforge.commands.observation import Request
from kubeforge.inventory.model import Inventory
from kubeforge.preflight.facts import Facts
from kubeforge.software.bundle.bundles import Bundle
from kubeforge.state.local import ClusterState


class Machines(msgspec.Struct, frozen=True):
    """The inventory that the next step applies, and what was last seen on its machines."""

    inventory: Inventory
    facts: dict[str, Facts] = {}


class Sources(msgspec.Struct, frozen=True):
    addons: tuple[Addon, ...] = ()


class Provided(msgspec.Struct, frozen=True, kw_only=True):
    """The provider's machines. The inventory no longer has the `leaving` ones.

    In a preview, the `absent` ones do not run yet, and `existing` names all that it has.
    """

    leaving: tuple[str, ...] = ()
    recreated: tuple[str, ...] = ()
    absent: frozenset[str] = frozenset()
    existing: tuple[str, ...] = ()


class Bootstrap(msgspec.Struct, frozen=True):
    """The secret of the nodes' bootstrap tokens, which is empty if none joins."""

    token: str = ""


class Bundles(msgspec.Struct, frozen=True):
    by_machine: dict[str, Bundle] = {}


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """How much a step has changed on each machine, in the API, and `otherwise`."""

    machines: dict[str, int] = {}
    objects: int = 0
    otherwise: int = 0

    @classmethod
    def in_total(cls, results: Results) -> Changed:
        parts, machines = results.all(cls), collections.Counter[str]()
        for part in parts:
            machines.update(part.machines)
        return cls(
            machines=dict(+machines),
            objects=sum(part.objects for part in parts),
            otherwise=sum(part.otherwise for part in parts),
        )


class LeftOut(msgspec.Struct, frozen=True):
    """The machines outside `--limit` that have changes too."""

    names: tuple[str, ...] = ()


class Original(msgspec.Struct, frozen=True):
    """The real state, in a preview."""

    state: ClusterState


def inventory_of(context: Context) -> Inventory:
    return context.results[Machines].inventory


def set_inventory(context: Context, inventory: Inventory) -> None:
    context.results.add(Machines(inventory, context.results[Machines].facts))


def request_of(context: Context) -> Request:
    """Return the command's request, with what the first steps have found."""
    results = context.results
    return msgspec.structs.replace(
        results[Request], addons=results[Sources].addons, leaving=results[Provided].leaving
    )
