"""Finds what applying the inventory would change in the API: on Nodes, in built-in objects and in add-ons."""

from collections.abc import Collection, Sequence

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.addons import applied_records, reconciliation, server_side_apply, sources
from kubeforge.effects.nodes import lowered_limits
from kubeforge.inventory.features import network as network_features
from kubeforge.inventory.model import Inventory
from kubeforge.objects import builtin_objects, node_labeling
from kubeforge.state.local import ClusterState

_QUICK_LOOK_SECONDS = 10.0


class PendingObjects(msgspec.Struct, kw_only=True):
    """The results of the dry runs, or why they have failed. `addons` are changes with their add-ons."""

    is_installed: bool = False
    changes_nodes: bool = False
    builtin: Sequence[builtin_objects.Change] = ()
    addons: Sequence[tuple[str, server_side_apply.Change]] = ()
    may_have_addons: bool = False
    edits_addons: bool = False
    api_failure: str = ""
    builtin_failure: str = ""
    addon_failure: str = ""

    @property
    def notes(self) -> list[str]:
        failure = self.builtin_failure or self.addon_failure
        return [f"the effect of new labels, taints and objects was not checked: {failure}"] if failure else []


def changes_scheduling(node_patch: Object) -> bool:
    return "spec" in node_patch or "labels" in node_patch.get("metadata", {})


def read(
    inventory: Inventory,
    state: ClusterState,
    addons: Sequence[sources.Addon] = (),
    limit: Collection[str] | None = None,
    *,
    compares_builtin: bool = True,
    finds_drift: bool = False,
) -> PendingObjects:
    """Compare an installed cluster. Add-ons with unchanged sources are left out, unless it `finds_drift`.

    A failure is no error, because this run may be the API's repair.
    """
    found, kept = PendingObjects(is_installed=True), network_features.plugin_addons_in_use(inventory)

    async def look(api: rest.Client) -> dict[str, str]:
        nodes = {meta.name_of(node): node for node in (await api.list(resources.NODES)).items}
        found.changes_nodes = any(
            changes_scheduling(node_labeling.patch(inventory, machine, nodes[machine.name]))
            or lowered_limits(machine, nodes[machine.name])
            for machine in inventory.cluster
            if machine.name in nodes and (limit is None or machine.name in limit)
        )
        return {name: record.digest for name, record in (await applied_records.read(api)).items()}

    try:
        applied = api_session.run(state, look, timeout=None if finds_drift else _QUICK_LOOK_SECONDS)
    except errors.KubeforgeError as error:
        found.api_failure = found.builtin_failure = found.addon_failure = error.message
        found.may_have_addons = True
        return found
    found.may_have_addons = bool(applied)
    try:
        found.builtin = builtin_objects.plan_changes(inventory, state) if compares_builtin else ()
    except errors.VerifyError as error:
        found.builtin_failure = error.message
    digests = {addon.name: addon.digest for addon in addons}
    is_edited = any(
        digest != digests[name] if name in digests else name not in kept for name, digest in applied.items()
    )
    found.edits_addons = is_edited or not digests.keys() <= applied.keys()
    try:
        if (is_edited or finds_drift) and not inventory.derived.is_held_back:
            found.addons = reconciliation.plan(addons, state, kept)
    except errors.KubeforgeError as error:
        if finds_drift and not isinstance(error, errors.VerifyError):
            raise
        found.addon_failure = error.message
    return found
