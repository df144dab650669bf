"""Applies the built-in objects, waits for the nodes and labels them.

`apply_when_api_ready` applies the objects while machines are still converging, because kubelets cannot join
before their bootstrap token exists.
"""

import asyncio
import contextlib
import datetime
from collections.abc import Callable, Collection, Iterable
from threading import Event

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources as api_resources
from control_plane.api.meta import Object, labels_of
from control_plane.api.node_storage import DRIVER
from control_plane.client import rest
from kubeforge import api_session, errors, resources, waiting
from kubeforge.api_session import FIELD_MANAGER, wait_for_api_ready
from kubeforge.config import node_storage
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model
from kubeforge.inventory.features import network as network_features
from kubeforge.inventory.features import table as features
from kubeforge.objects import (
    applying,
    creation_block,
    dns_handover,
    manifests,
    metal_services,
    node_labeling,
    node_updates,
    pruning,
    restore_leftovers,
    revocation_record,
    runtime_classes,
    snapshot_crds,
)
from kubeforge.objects.gateway_api import crds as gateway_api
from kubeforge.objects.labeled import LabeledObjects
from kubeforge.state import identity, journal
from kubeforge.state import local as states
from kubeforge.workloads import eviction, stale_nodes

type Progress = Callable[[str, str], None]
TOKEN_TTL = datetime.timedelta(hours=2)
"""The bootstrap token's lifetime. It matters only after an aborted run; a complete run deletes the token."""
API_DEADLINE = 90.0
NODES_DEADLINE = 120.0
POLL_SECONDS = 0.25
_STORAGE_CLASS_IMMUTABLE_FIELDS = ("parameters", "provisioner", "reclaimPolicy", "volumeBindingMode")
"""The immutable fields of a StorageClass."""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """An actual or planned change to an object. `addon` names its built-in add-on, if any.

    `patch` is a merge patch for the object as it was `before`, or else the whole new one.
    """

    name: str
    action: str
    addon: str = ""
    patch: Object = {}
    before: Object | None = None


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bootstrap_token: str,
    progress: Progress,
    limit: Collection[str] | None = None,
    consent: Consent = NO_CONSENT,
) -> tuple[Change, ...]:
    """Apply the built-in objects, and label all nodes or those in `limit`.

    Raises: errors.VerifyError if the API is unavailable or rejects a request, or nodes do not join in time.
    """
    return api_session.run(
        state, lambda api: _run_stage(api, inventory, state, bootstrap_token, progress, limit, consent)
    )


def apply_when_api_ready(
    inventory: model.Inventory, state: states.ClusterState, bootstrap_token: str, stop: Event
) -> tuple[Change, ...]:
    """Apply the objects once an API server responds, unless `stop` is set first. `run` reports errors."""
    return api_session.run(
        state,
        lambda api: _apply_when_api_ready(api, inventory, state, bootstrap_token, stop),
        patience=api_session.Patience.BRIEF,
    )


def apply(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    bootstrap_token: str = "",
    *,
    removes: bool = True,
    labels_nodes: bool = True,
) -> tuple[Change, ...]:
    """Apply the objects and, if it `labels_nodes`, label and taint all nodes.

    What machines on an older release need is kept. Without `removes`, the objects of disabled features
    stay too, because the machines do not have their replacements yet. Labels and taints that would stop pods
    are left for `run`.

    Raises: errors.VerifyError.
    """
    return api_session.run(
        state,
        lambda api: _apply_and_label_nodes(
            api, inventory, state, progress, bootstrap_token, removes=removes, labels_nodes=labels_nodes
        ),
    )


def open_nodes(inventory: model.Inventory, state: states.ClusterState, leaving: Collection[str]) -> None:
    """Update the labels and taints of the nodes that stay, so that they can take the pods of `leaving`.

    A node that gets a new taint is left for `run`, because its pods may need machines that have yet to join.
    """

    async def patch_nodes(api: rest.Client) -> None:
        for node in (await api.list(api_resources.NODES)).items:
            machine = inventory.find_machine(node["metadata"]["name"])
            if machine and machine.is_node and machine.name not in leaving:
                taints = node_labeling.patch(inventory, machine, node).get("spec", {}).get("taints", ())
                if all(taint in (node["spec"].get("taints") or ()) for taint in taints):
                    await node_updates.update_without_evictions(api, inventory, machine, node)

    if state.super_admin_kubeconfig.exists():
        with contextlib.suppress(
            api_session.ApiError
        ):  # The removal explains an outage, such as lost quorum.
            api_session.run(state, patch_nodes, repeatable=True)


def plan_changes(inventory: model.Inventory, state: states.ClusterState) -> tuple[Change, ...]:
    """Return what `run` would change.

    Raises: errors.VerifyError when the API does not answer.
    """
    return api_session.run(state, lambda api: _plan_changes(api, inventory, state))


async def _run_stage(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    token: str,
    progress: Progress,
    limit: Collection[str] | None = None,
    consent: Consent = NO_CONSENT,
) -> tuple[Change, ...]:
    progress("", "waiting for the API")
    await wait_for_api_ready(api, API_DEADLINE)
    progress("", "applying manifests")
    await creation_block.remove_leftover_block(api)
    changes = await _apply_objects(api, inventory, state, token, dry_run=False, prunes=True)
    changes += await _label_nodes(api, inventory, progress, limit, consent)
    await eviction.forget_recovered(api)
    await delete_bootstrap_tokens(api)
    is_restoring = journal.entries(state, journal.RESTORE)
    remove_leftovers = restore_leftovers.remove if is_restoring else restore_leftovers.retry
    for problem in await remove_leftovers(api, lambda text: progress("", text)):
        progress("", f"a pod that the restored backup lacks is still running: {problem}")
    return tuple(changes)


async def _apply_and_label_nodes(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    token: str,
    *,
    removes: bool,
    labels_nodes: bool = True,
) -> tuple[Change, ...]:
    await wait_for_api_ready(api, API_DEADLINE)
    changes = await _apply_objects(api, inventory, state, token, dry_run=False, removes=removes)
    if not labels_nodes:
        return tuple(changes)
    return (*changes, *await _label_nodes(api, inventory, progress, evicts=False))


async def _apply_when_api_ready(
    api: rest.Client, inventory: model.Inventory, state: states.ClusterState, token: str, stop: Event
) -> tuple[Change, ...]:
    while not stop.is_set():
        start_time = waiting.now()
        try:
            await api.raw("GET", "/readyz")
            # Disabled add-ons keep their permissions until their services have stopped.
            return tuple(await _apply_objects(api, inventory, state, token, dry_run=False, removes=False))
        except rest.Unavailable, api_errors.StatusError:
            # A server that responds slowly needs its CPU time to start.
            await asyncio.to_thread(stop.wait, max(POLL_SECONDS, min(10.0, 4 * (waiting.now() - start_time))))
    return ()


async def _plan_changes(
    api: rest.Client, inventory: model.Inventory, state: states.ClusterState
) -> tuple[Change, ...]:
    await api.raw("GET", "/readyz")
    changes = await _apply_objects(api, inventory, state, "", dry_run=True, prunes=True)
    nodes = {node["metadata"]["name"]: node for node in (await api.list(api_resources.NODES)).items}
    for machine in inventory.cluster:
        node = nodes.get(machine.name)
        if node is None:
            changes.append(Change(name=f"Node {machine.name}", action="join"))
        elif patch := node_labeling.patch(inventory, machine, node):
            changes.append(_node_change(machine.name, patch, node | {"kind": "Node"}))
    return tuple(changes)


async def _apply_objects(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    token: str,
    *,
    dry_run: bool,
    removes: bool = True,
    prunes: bool = False,
) -> list[Change]:
    """Apply the objects. `removes` deletes those of disabled features, and `prunes` all other unwanted ones.

    Machines on an older release may still need objects that this release does not have, and so do the
    services of disabled features until they have stopped.
    """
    leaving = (feature for machine in inventory.machines for feature in features.leaving_features(machine))
    if any(feature.stops == "after_objects" for feature in leaving):
        removes = prunes = False
    joining_nodes = {path.parent.name for path in state.machines_dir.glob(f"*/{states.BOOTSTRAP_KUBECONFIG}")}
    expiration = datetime.datetime.now(datetime.UTC) + TOKEN_TTL
    ca = (state.pki_dir / "ca.crt").read_bytes()
    values = manifests.template_values(
        msgspec.structs.replace(inventory, predates_dns_port=identity.predates_dns_port(state)),
        ca,
        token,
        expiration.strftime("%Y-%m-%dT%H:%M:%SZ"),
        joining_nodes,
        has_default_class=manifests.has_default_storage_class(
            (await api.list(api_resources.STORAGE_CLASSES)).items
        ),
        has_default_snapshots=await snapshot_crds.has_other_default_class(api, DRIVER, node_storage.CLASS),
        has_dns_without_pods=inventory.prefers_dns_pods
        and not _adds_calico(inventory)
        and await _has_dns_without_pods(api),
    )
    classes = (await api.list(api_resources.RUNTIME_CLASSES)).items
    values["runtimes"] = runtime_classes.wanted(inventory, classes)
    changes: list[Change] = []
    if await revocation_record.synchronize(api, state, dry_run=dry_run):
        changes.append(Change(name=revocation_record.DISPLAY_NAME, action="update"))
    for name in await stale_nodes.delete_recorded(api, state, dry_run=dry_run):
        changes.append(Change(name=f"Node {name}", action="delete"))
    if token and not dry_run:
        # An aborted run's token would be valid for any node once the record no longer lists it.
        await delete_bootstrap_tokens(api, keep=values["nodes_by_token"])
    directory = resources.path("templates/addons")
    objects = manifests.render(directory, values)
    if inventory.settings.gateway.enabled:
        objects += await gateway_api.crds_to_apply(api)
    labeled = LabeledObjects(api)
    for obj in objects:
        await _keep_joining_nodes(api, obj)
        drops_dns_pods = dns_handover.is_without_pods(obj) and not dry_run
        # After a write, controllers may change the other objects.
        if (dry_run or not changes) and not drops_dns_pods and await _is_current(labeled, obj):
            continue
        if await snapshot_crds.is_third_party_crd(
            api, obj, manifests.MANAGED_BY_LABEL
        ) or await _is_adopted_kubeadm_config(api, obj):
            continue
        if drops_dns_pods and not removes and await dns_handover.has_ready_pods(api):
            continue
        if drops_dns_pods:
            await dns_handover.wait_for_standby(api)
        change = await apply_object(api, obj, dry_run=dry_run, manager=applying.BUILTIN_MANAGER)
        if drops_dns_pods and removes:
            await dns_handover.release_pods(api)
        if change is not None:
            changes.append(change)
    if not dry_run:
        state.uninitialized_marker.unlink(missing_ok=True)
    if prunes and not inventory.cloud_provider and await metal_services.had_controller(api):
        released_names = await metal_services.release(api, dry_run=dry_run)
        changes += [Change(name=name, action="release the address of") for name in released_names]
        values["optional"]["cloud_provider"] = "metal"
    leftovers = manifests.disabled_addon_objects(directory, values) if removes else []
    if removes:
        leftovers += [
            {"apiVersion": api_resources.RUNTIME_CLASSES.api_version, "kind": "RuntimeClass", **storage_class}
            for storage_class in classes
            if manifests.is_managed_by_kubeforge(storage_class)
            and storage_class["metadata"]["name"] not in values["runtimes"]
        ]
    if removes and inventory.settings.dns.provider != "kubeforge":
        changes += await _remove_slices(api, "cluster-dns", dry_run=dry_run)
    if removes and not inventory.settings.metrics_server:
        changes += await _remove_slices(api, "metrics-server", dry_run=dry_run)
    if changes and not dry_run:
        labeled = LabeledObjects(api)
    if prunes:
        leftovers += [*manifests.RETIRED_OBJECTS, *await pruning.unwanted_objects(labeled, objects)]
    existing_leftovers = {manifests.display_name(obj): obj for obj in leftovers if await labeled.find(obj)}
    leftovers = sorted(existing_leftovers.values(), key=pruning.deletion_rank)
    return changes + await _remove_managed_objects(api, leftovers, dry_run=dry_run)


async def _is_current(labeled: LabeledObjects, obj: Object) -> bool:
    actual = await labeled.find(obj)
    return bool(
        actual
        and not _immutable_changes(obj, actual)
        and applying.is_current(obj, actual, applying.BUILTIN_MANAGER)
    )


def _adds_calico(inventory: model.Inventory) -> bool:
    """Return whether the cluster is about to change to Calico, with which it gets DNS pods like a new one."""
    is_adding = inventory.derived.migration is not None and inventory.derived.migration.phase == "add"
    return is_adding and network_features.coexisting_plugin(inventory) == "calico"


async def _has_dns_without_pods(api: rest.Client) -> bool:
    """Return whether the Service kube-dns exists without a selector.

    Such a cluster's NetworkPolicies may allow DNS by the machines' addresses, so DNS must not move to pods.
    """
    services = await api.list(api_resources.SERVICES, "kube-system", field_selector="metadata.name=kube-dns")
    return any(not service["spec"].get("selector") for service in services.items)


async def _keep_joining_nodes(api: rest.Client, obj: Object) -> None:
    """In a run without a bootstrap token, keep the list of nodes that restricts an earlier run's token."""
    name = "kubeforge-machines"
    if (obj["kind"], obj["metadata"]["name"]) != ("ConfigMap", name) or "joining" in obj["data"]:
        return
    existing = await api.list(
        api_resources.CONFIG_MAPS, "kube-system", field_selector=f"metadata.name={name}"
    )
    for config_map in existing.items:
        if joining := (config_map.get("data") or {}).get("joining"):
            obj["data"]["joining"] = joining


async def _is_adopted_kubeadm_config(api: rest.Client, obj: Object) -> bool:
    """Return whether this is an adopted cluster's `kubeadm-config`, which records how it was installed."""
    if (obj["kind"], obj["metadata"]["name"]) != ("ConfigMap", "kubeadm-config"):
        return False
    existing_config_maps = await api.list(
        api_resources.CONFIG_MAPS, "kube-system", field_selector="metadata.name=kubeadm-config"
    )
    return any(not manifests.is_managed_by_kubeforge(config_map) for config_map in existing_config_maps.items)


async def _remove_slices(api: rest.Client, service: str, *, dry_run: bool) -> list[Change]:
    """Delete the EndpointSlices that a service has published for itself, once it is removed."""
    selector = f"endpointslice.kubernetes.io/managed-by={service}.kubeforge.io"
    slices = await api.list(api_resources.ENDPOINT_SLICES, "kube-system", label_selector=selector)
    names = [endpoint_slice["metadata"]["name"] for endpoint_slice in slices.items]
    for name in () if dry_run else names:
        await api.delete(api_resources.ENDPOINT_SLICES, name, "kube-system")
    return [
        Change(name=f"EndpointSlice kube-system/{name}", action="delete", addon=service) for name in names
    ]


async def _remove_managed_objects(
    api: rest.Client, objects: Iterable[Object], *, dry_run: bool
) -> list[Change]:
    return [
        Change(name=manifests.display_name(obj), action="delete", addon=_addon_name(obj))
        for obj in objects
        if await _remove_if_managed(api, obj, dry_run=dry_run)
    ]


async def _remove_if_managed(api: rest.Client, obj: Object, *, dry_run: bool) -> bool:
    """Delete an object if KubeForge manages it, and return whether there was one."""
    resource = manifests.RESOURCES[obj["apiVersion"], obj["kind"]]
    name, namespace = obj["metadata"]["name"], obj["metadata"].get("namespace", "")
    try:
        if not manifests.is_managed_by_kubeforge(await api.get(resource, name, namespace)):
            return False
        if not dry_run:
            await api.delete(resource, name, namespace)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return False
        raise
    return True


async def delete_bootstrap_tokens(api: rest.Client, keep: Collection[str] = ()) -> None:
    """Delete KubeForge's bootstrap tokens, except those with the IDs in `keep`."""
    secrets = await api.list(
        api_resources.SECRETS, "kube-system", field_selector="type=bootstrap.kubernetes.io/token"
    )
    for secret in filter(manifests.is_managed_by_kubeforge, secrets.items):
        if secret["metadata"]["name"].removeprefix("bootstrap-token-") not in keep:
            await _remove_if_managed(api, secret, dry_run=False)


async def apply_object(
    api: rest.Client, obj: Object, *, dry_run: bool = False, manager: str = FIELD_MANAGER
) -> Change | None:
    """Create or update an object. Return the change, or None if it is up to date.

    Only objects of `applying.BUILTIN_MANAGER` are pruned.
    """
    resource = manifests.RESOURCES[obj["apiVersion"], obj["kind"]]
    meta = obj["metadata"]
    namespace = meta.get("namespace", "")
    try:
        actual_obj = await api.get(resource, meta["name"], namespace)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        if not dry_run:
            await applying.create(api, obj, manager)
        return Change(name=manifests.display_name(obj), action="create", addon=_addon_name(obj), patch=obj)
    if (immutable_fields := _immutable_changes(obj, actual_obj)) and not dry_run:
        # Existing volumes do not need their StorageClass.
        await api.delete(resource, meta["name"], namespace)
        await applying.create(api, obj, manager)
    patch = immutable_fields or await applying.update(api, obj, actual_obj, manager, dry_run=dry_run)
    if not patch:
        return None
    name = manifests.display_name(obj)
    return Change(name=name, action="update", addon=_addon_name(obj), patch=patch, before=actual_obj)


def _immutable_changes(obj: Object, actual_obj: Object) -> Object:
    """Return the differences that require the object to be recreated."""
    if obj["kind"] != "StorageClass":
        return {}
    return {
        key: obj.get(key)
        for key in _STORAGE_CLASS_IMMUTABLE_FIELDS
        if (obj.get(key) or None) != (actual_obj.get(key) or None)
    }


def _addon_name(obj: Object) -> str:
    return str(labels_of(obj).get(manifests.ADDON_LABEL, ""))


async def _label_nodes(
    api: rest.Client,
    inventory: model.Inventory,
    progress: Progress,
    only_names: Collection[str] | None = None,
    consent: Consent = NO_CONSENT,
    *,
    evicts: bool = True,
) -> list[Change]:
    """Changes that stop pods come last, because those pods may need the nodes that join."""
    postponed: list[model.Machine] = []
    changes: list[Change] = []
    pending_machines = {
        machine.name: machine
        for machine in inventory.cluster
        if only_names is None or machine.name in only_names
    }
    wait = waiting.ProgressTimeout(NODES_DEADLINE)
    while pending_machines:
        nodes = {node["metadata"]["name"]: node for node in (await api.list(api_resources.NODES)).items}
        for name in [name for name in pending_machines if name in nodes]:
            machine = pending_machines.pop(name)
            progress(name, "joined")
            patch, needs_evictions = await node_updates.update_without_evictions(
                api, inventory, machine, nodes[name]
            )
            if needs_evictions and evicts:
                postponed.append(machine)
            elif patch:
                changes.append(_node_change(name, patch))
        if not pending_machines:
            break
        for name in pending_machines:
            progress(name, "joining")
        error = errors.VerifyError(
            f"{_join_sorted(pending_machines)} did not join the cluster within {NODES_DEADLINE:.0f} s",
            hint=f"see: kubeforge logs -u kubelet -m {next(iter(pending_machines))}",
        )
        await wait.sleep("waiting for nodes to join", state=len(pending_machines), error=error)
    patches = await node_updates.update_with_evictions(api, inventory, postponed, progress, consent)
    return changes + [_node_change(name, patch) for name, patch in patches.items() if patch]


def _node_change(name: str, patch: Object, before: Object | None = None) -> Change:
    action = "label" if "spec" not in patch else "taint" if patch["spec"]["taints"] else "untaint"
    return Change(name=f"Node {name}", action=action, patch=patch, before=before)


def _join_sorted(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
