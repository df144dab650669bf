"""Installs and uninstalls the plugins' add-ons, and decides on which nodes their DaemonSets run."""

import json
from collections.abc import Iterator

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import DAEMON_SETS, NODES, PODS, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.addons import (
    applied_records,
    health,
    kinds,
    objects,
    reconciliation,
    server_side_apply,
    sources,
)
from kubeforge.config import network_plugins
from kubeforge.inventory import model
from kubeforge.migrations import interface, node_by_node
from kubeforge.workloads import drain

LABEL = network_plugins.NODE_LABEL
CRDS = GroupVersionResource(objects.CRD_GROUP, "v1", "customresourcedefinitions", objects.CRD_KIND, False)
AGENT_SECONDS = 300.0
_DELETION_SECONDS = 300.0
_SAVED_STRATEGY = "kubeforge.io/update-strategy"
_NODE_TRACES = {
    "flannel": ("flannel.alpha.coreos.com/", "Flannel"),
    "calico": ("projectcalico.org/", "Calico"),
}
"""How a plugin's annotations of Nodes start, and the reasons of its condition NetworkUnavailable."""


def read_source(inventory: model.Inventory) -> sources.Addon | None:
    """Load the add-on of the inventory's plugin, if it has one. Raises: errors.ConfigError."""
    settings = inventory.settings
    if settings.network.plugin not in _NODE_TRACES:
        return None
    own = tuple(addon for addon in settings.addons if addon.name == settings.network.plugin)
    only_own = msgspec.structs.replace(inventory, settings=msgspec.structs.replace(settings, addons=own))
    return next(iter(sources.read(only_own)), None)


def images_of(addon: sources.Addon) -> list[str]:
    """Return the add-on's images, except those that only the kubelet has the credentials for."""
    return sorted(
        {
            container["image"]
            for _, pod in _pod_specs(addon)
            if not pod.get("imagePullSecrets")
            for container in (*(pod.get("initContainers") or ()), *(pod.get("containers") or ()))
            if container.get("image")
        }
    )


def _pod_specs(addon: sources.Addon) -> Iterator[tuple[str, Object]]:
    for manifest in addon.manifests:
        if manifest.kind in ("DaemonSet", "Deployment"):
            yield manifest.kind, ((manifest.object.get("spec") or {}).get("template") or {}).get("spec") or {}


def install(run: interface.Run, addon: sources.Addon) -> None:
    """Apply the add-on so that its DaemonSets run only on the nodes that have changed to it."""
    for kind, pod in _pod_specs(addon):
        if kind == "DaemonSet":
            pod["nodeSelector"] = (pod.get("nodeSelector") or {}) | {LABEL: addon.name}
    settings = msgspec.structs.replace(addon.settings, wait=False)
    restricted = msgspec.structs.replace(
        addon, settings=settings, digest=objects.digest([addon.digest, LABEL])
    )
    records = node_by_node.call(run.state, applied_records.read)
    reconciliation.run([restricted], run.state, run.reporter.step, kept=records)


def uninstall(run: interface.Run, name: str) -> None:
    """Remove the add-on, with its custom resources and with what it has written into the Nodes."""

    async def forget_everywhere(api: rest.Client) -> None:
        for node in (await api.list(NODES)).items:
            await forget_node(api, name, meta.name_of(node))

    if name not in _NODE_TRACES:
        return
    node_by_node.call(run.state, lambda api: _delete_crds(api, name, run.reporter.step))
    others = node_by_node.call(run.state, applied_records.read).keys() - {name}
    for note in reconciliation.run([], run.state, run.reporter.step, kept=others).notes:
        run.reporter.note(f"warning: {note}")
    node_by_node.call(run.state, forget_everywhere)


async def live_objects(api: rest.Client, name: str, *wanted_kinds: str) -> list[Object]:
    """Return the objects of these kinds that the plugin's add-on has applied and still owns."""
    record = (await applied_records.read(api)).get(name) if name in _NODE_TRACES else None
    discovery, found = kinds.DiscoveryCache(api), []
    for key in record.objects if record else ():
        if key.kind in wanted_kinds:
            resource = await discovery.resource_for_group_kind(key.group, key.kind)
            obj = await server_side_apply.get_live_object(api, resource, key) if resource else None
            if obj and meta.labels_of(obj).get(objects.LABEL) == name:
                found.append({**obj, "kind": key.kind})
    return found


async def _delete_crds(api: rest.Client, name: str, progress: drain.Progress) -> None:
    """Delete the CRDs, which pruning would keep because they have objects."""
    hint = "remove the finalizers of its objects, and run kubeforge up again"
    wait = api_session.wait_for(api, _DELETION_SECONDS, hint=hint)
    while crds := await live_objects(api, name, CRDS.kind):
        progress(name, f"deleting {len(crds)} CRDs")
        for crd in crds:
            if not meta.is_deleting(crd):
                await api.delete(CRDS, meta.name_of(crd))
        await wait.sleep(f"the CRD {meta.name_of(crds[0])} of {name} is still terminating", state=len(crds))


async def restrict(api: rest.Client, name: str) -> None:
    """Make the plugin's DaemonSets follow the nodes' label, without restarting their pods."""
    for daemon_set in await live_objects(api, name, DAEMON_SETS.kind):
        strategy = json.dumps(daemon_set["spec"]["updateStrategy"])
        saved = meta.annotations_of(daemon_set).get(_SAVED_STRATEGY, strategy)
        await _patch(api, daemon_set, saved, {"type": "OnDelete", "rollingUpdate": None}, {LABEL: name})


async def unrestrict(api: rest.Client, name: str) -> None:
    """Let the plugin's DaemonSets run on all nodes, and update their pods as usual."""
    for daemon_set in await live_objects(api, name, DAEMON_SETS.kind):
        saved = meta.annotations_of(daemon_set).get(_SAVED_STRATEGY)
        strategy = json.loads(saved) if saved else daemon_set["spec"]["updateStrategy"]
        selector = daemon_set["spec"]["template"]["spec"].get("nodeSelector") or {}
        await _patch(api, daemon_set, None, strategy, {LABEL: None} if selector.keys() - {LABEL} else None)


async def _patch(
    api: rest.Client, daemon_set: Object, saved: str | None, strategy: Object, selector: Object | None
) -> None:
    patch = {
        "metadata": {"annotations": {_SAVED_STRATEGY: saved}},
        "spec": {"updateStrategy": strategy, "template": {"spec": {"nodeSelector": selector}}},
    }
    await api.patch(DAEMON_SETS, meta.name_of(daemon_set), patch, meta.namespace_of(daemon_set))


async def agent_pods(api: rest.Client, name: str, node: str) -> list[Object]:
    """Return the pods of the plugin's DaemonSets on a node."""
    uids = set(map(meta.uid_of, await live_objects(api, name, DAEMON_SETS.kind)))
    pods = (await api.list(PODS, field_selector=f"spec.nodeName={node}")).items
    return [pod for pod in pods if (meta.controller_of(pod) or {}).get("uid") in uids]


async def wait_for_agents(
    api: rest.Client, name: str, node: str, progress: drain.Progress, *, are_wanted: bool
) -> None:
    """Wait until the plugin's DaemonSets have ready pods on the node, or else none.

    Raises: errors.VerifyError.
    """
    hint = "repair its pod and run kubeforge up again, or put the old network.plugin back"
    wait = api_session.wait_for(api, AGENT_SECONDS, hint=hint)
    while name in _NODE_TRACES:
        pods = await agent_pods(api, name, node)
        are_ready = all(meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod) for pod in pods)
        if (pods and are_ready) if are_wanted else not pods:
            return
        goal = "be ready" if are_wanted else "stop"
        progress(node, f"waiting for {name} to {goal}")
        reason = health.first_pod_problem(pods)[1]
        await wait.sleep(f"{name} failed to {goal} on {node}" + (f": {reason}" if reason else ""))


async def forget_node(api: rest.Client, name: str, node_name: str) -> None:
    """Remove a plugin's annotations and its condition from a Node.

    Calico reports the network as unavailable when it stops, which would keep pods away for good.
    """
    if name not in _NODE_TRACES:
        return
    prefix, reason = _NODE_TRACES[name]
    node = await api.get(NODES, node_name)
    if keys := [key for key in meta.annotations_of(node) if key.startswith(prefix)]:
        await api.patch(NODES, node_name, {"metadata": {"annotations": dict.fromkeys(keys)}})
    if str((meta.get_condition(node, "NetworkUnavailable") or {}).get("reason")).startswith(reason):
        patch = {"status": {"conditions": [{"type": "NetworkUnavailable", "$patch": "delete"}]}}
        await api.patch(NODES, node_name, patch, patch_type=rest.STRATEGIC, subresource="status")
