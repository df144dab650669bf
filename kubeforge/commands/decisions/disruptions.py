"""Describes each kind of change as a part of a `Disruption`. `plan` and `up` both use these functions."""

from collections.abc import Callable, Iterable, Mapping, Sequence

from control_plane.api import meta, node_storage, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.addons import applied_records, server_side_apply, sources
from kubeforge.addons import reconciliation as addons
from kubeforge.config import node_storage as storage_settings
from kubeforge.effects import assessment
from kubeforge.effects.model import Disruption, Ref, Replacement
from kubeforge.effects.nodes import lowered_limits
from kubeforge.inventory import model as inventories
from kubeforge.inventory.features import network as network_features
from kubeforge.migrations import interface, pod_cidr, pod_cidr_checks, pod_cidr_ranges, schedule
from kubeforge.migrations import network_plugin as plugin_migration
from kubeforge.objects import builtin_objects, csi, manifests, node_labeling, runtime_classes
from kubeforge.preflight import facts
from kubeforge.rollout import kubernetes_version, upgrade
from kubeforge.software import switching
from kubeforge.state import local as states
from kubeforge.workloads.controllers import list_names

_DRAIN_REQUEST = "drain the node, because its pods have exclusive CPUs or pinned memory"
_NEW_RUNTIME = "drain the node, because it gets another container runtime"
_QUICK_LOOK_SECONDS = 10.0


def add_removals(disruption: Disruption, names: Iterable[str]) -> None:
    disruption.removed |= {name: f"{name} is removed" for name in names}


def add_drains(disruption: Disruption, names: Iterable[str], purpose: str) -> None:
    disruption.drained |= {name: f"{name} is drained, because {purpose}" for name in names}


def add_machines(disruption: Disruption, facts_by_name: Mapping[str, facts.Facts]) -> None:
    disruption.capacities |= {
        name: {"cpu": str(found.cpus), "memory": str(found.memory)}
        for name, found in facts_by_name.items()
        if found.cpus > 0 and found.memory > 0
    }


def add_upgrades(
    disruption: Disruption,
    inventory: inventories.Inventory,
    pending: upgrade.Upgrade | None,
    switch: switching.Switch,
) -> None:
    """Add a new release or Kubernetes version. Without a drain, containers keep running."""
    add_drains(disruption, kubernetes_version.nodes_to_drain(inventory, switch), "its kubelet is upgraded")
    if pending and inventory.settings.upgrade.drain == "always":
        add_drains(disruption, (name for wave in pending.waves for name in wave.machines), "it is upgraded")


def add_role_changes(disruption: Disruption, lines_by_machine: Mapping[str, Sequence[str]]) -> None:
    """Add what the roles report in check mode, with their diffs. Each machine speaks only for itself."""
    draining = [name for name, lines in lines_by_machine.items() if _DRAIN_REQUEST in lines]
    add_drains(disruption, draining, "its CPU or memory manager settings change")
    switched = [name for name, lines in lines_by_machine.items() if _NEW_RUNTIME in lines]
    add_drains(disruption, switched, "it gets another container runtime")
    disruption.rebooted |= {name: f"{name} gets another container runtime" for name in switched}
    for unit in ("containerd", "kubelet"):
        restart = {f"restart {unit}", f"restart {unit}.service"}
        names = [name for name, lines in lines_by_machine.items() if not restart.isdisjoint(lines)]
        if names := [
            name for name in names if name not in disruption.rebooted and name not in disruption.drained
        ]:
            disruption.changes_nodes |= unit == "kubelet"
            disruption.notes.append(
                f"{unit} restarts on {list_names(names)}, which by itself stops no container"
            )
    if names := [name for name, lines in lines_by_machine.items() if "stop gateway-haproxy" in lines]:
        disruption.notes.append(f"Ingresses and Gateways are no longer served on {list_names(names)}")


def add_os_updates(disruption: Disruption, inventory: inventories.Inventory) -> None:
    """Add OS updates, assuming that they need a reboot."""
    policy = inventory.settings.upgrade.drain
    machines = [m for m in inventory.cluster if disruption.limit is None or m.name in disruption.limit]
    rebooting = [machine.name for machine in machines if not machine.is_admin_host]
    disruption.rebooted |= {name: f"{name} may be rebooted after its OS updates" for name in rebooting}
    if policy == "always":
        add_drains(disruption, (machine.name for machine in machines), "it gets OS updates")
    elif policy == "reboot":
        disruption.drained |= {
            name: f"{name} is drained if its OS updates need a reboot" for name in rebooting
        }


def add_migration(
    disruption: Disruption, inventory: inventories.Inventory, steps: Iterable[schedule.ScheduledStep]
) -> None:
    changes = {item.change.kind: item.change for item in steps if item.step.restarts_pods}
    disruption.replacements += [
        Replacement(f"{kind} changes", _replaced_pods(change, inventory)) for kind, change in changes.items()
    ]


def _replaced_pods(
    change: interface.Change, inventory: inventories.Inventory
) -> Callable[[Object, Object], bool]:
    if change.kind == pod_cidr.PodCidr.name:
        old, new = (
            pod_cidr_ranges.Target.of(values, inventory.settings) for values in (change.old, change.new)
        )
        return lambda pod, node: (
            pod_cidr_checks.is_in_old_cidr_only(pod, old, new)
            or bool(new.resizes and pod_cidr_ranges.pod_addresses(pod) and new.is_due(node))
        )
    if change.kind == plugin_migration.NetworkPlugin.name:
        return lambda pod, node: not pod["spec"].get("hostNetwork")
    return lambda pod, node: True


def add_builtin_objects(disruption: Disruption, planned: Iterable[builtin_objects.Change]) -> None:
    for change in planned:
        kind, _, path = change.name.partition(" ")
        namespace, _, name = path.rpartition("/")
        ref = Ref(kind, namespace, name)
        if kind == "Node":
            disruption.changes_nodes |= _changes_scheduling(change.patch)
        elif change.action == "delete":
            disruption.deleted[ref] = f"the settings no longer include {change.addon or ref}"
        elif change.action == "update" and "template" in (change.patch.get("spec") or {}):
            disruption.reconfigured.add(ref)
            disruption.updated[ref] = "its built-in pod template changes"


def add_addons(disruption: Disruption, planned: Iterable[tuple[str, server_side_apply.Change]]) -> None:
    """An object that one add-on deletes and another applies, as after a rename, is not lost."""
    for addon, change in planned:
        ref = Ref(change.key.kind, change.key.namespace, change.key.name)
        if change.action == "delete":
            disruption.deleted[ref] = f"the add-on {addon} removes {ref}"
        elif change.action in ("create", "update"):
            disruption.reconfigured.add(ref)
        for name in change.deleted_claims:
            claim = Ref("PersistentVolumeClaim", ref.namespace, name)
            disruption.deleted[claim] = f"the add-on {addon} scales {ref} down"
        if change.replaces_pods:
            disruption.updated[ref] = f"the add-on {addon} changes its pod template"
    for ref in disruption.reconfigured & disruption.deleted.keys():
        if ref.kind != "PersistentVolumeClaim":
            del disruption.deleted[ref]


def _changes_scheduling(node_patch: Object) -> bool:
    return "spec" in node_patch or "labels" in node_patch.get("metadata", {})


def add_pending_objects(
    disruption: Disruption,
    inventory: inventories.Inventory,
    state: states.ClusterState,
    configured_addons: Sequence[sources.Addon],
) -> None:
    """Add the changes to Nodes, built-in objects and add-ons, for `up`.

    Four lists show whether the dry runs of `plan` are needed, so that an unchanged run does without them.
    """
    kept = network_features.plugin_addons_in_use(inventory)
    digests = {addon.name: addon.digest for addon in configured_addons}

    async def look(api: rest.Client) -> tuple[bool, bool]:
        nodes = {meta.name_of(node): node for node in (await api.list(resources.NODES)).items}
        disruption.changes_nodes |= any(
            _changes_scheduling(node_labeling.patch(inventory, machine, nodes[machine.name]))
            or lowered_limits(machine, nodes[machine.name])
            for machine in inventory.cluster
            if machine.name in nodes and (disruption.limit is None or machine.name in disruption.limit)
        )
        records = await applied_records.read(api)
        return await _has_unwanted_feature(api, inventory), any(
            record.digest != digests[name] if name in digests else name not in kept
            for name, record in records.items()
        )

    if not assessment.is_installed(state):
        return
    try:
        removes_feature, changes_addons = api_session.run(state, look, timeout=_QUICK_LOOK_SECONDS)
        if removes_feature:
            add_builtin_objects(disruption, builtin_objects.plan_changes(inventory, state))
        if changes_addons and not inventory.is_held_back:
            add_addons(disruption, addons.plan(configured_addons, state, kept))
    except errors.KubeforgeError as error:
        disruption.notes.append(
            f"the effect of new labels, taints and objects was not checked: {error.message}"
        )


async def _has_unwanted_feature(api: rest.Client, inventory: inventories.Inventory) -> bool:
    settings = inventory.settings
    cloud_driver = csi.cloud_driver(settings) if settings.cloud.csi else None
    drivers = {cloud_driver.name} if cloud_driver else set()
    if storage_settings.is_enabled(settings.node_storage, settings.provider):
        drivers.add(node_storage.DRIVER)
    selector = "=".join(manifests.MANAGED_BY_LABEL)
    if (
        set(map(meta.name_of, (await api.list(resources.CSI_DRIVERS, label_selector=selector)).items))
        - drivers
    ):
        return True
    classes = (await api.list(resources.RUNTIME_CLASSES, label_selector=selector)).items
    return bool(set(map(meta.name_of, classes)) - runtime_classes.wanted(inventory, classes).keys())
