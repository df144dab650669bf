"""Gives a Node other podCIDRs: in one write on our API server, and otherwise by recreating it.

For that, the new Node is first saved in a Secret, so that any admin host can create it after an interruption.
Whoever can write that record directs the administrator's client, and many add-ons may write ConfigMaps in
kube-system. The objects that the Node owns are detached meanwhile, or the garbage collector would delete
them.
"""

import base64
import json
from collections.abc import Collection, Sequence
from http import HTTPStatus

import msgspec

from control_plane.api import address_reassignment, meta, node_addresses, url_paths
from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import (
    API_SERVICES,
    CSI_NODES,
    LEASES,
    NODES,
    PODS,
    SECRETS,
    GroupVersionResource,
)
from control_plane.client import rest
from kubeforge import api_lists, errors
from kubeforge.migrations import pod_cidr_ranges as ranges

RECORD = "kubeforge-node-replacement"
NAMESPACE = "kube-system"
_ATTEMPTS = 8
_DOWN = (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.NOT_FOUND)
_KEPT_METADATA = ("name", "labels", "annotations", "ownerReferences", "managedFields")


class _Dependent(msgspec.Struct, frozen=True):
    """An object, and its reference to the Node."""

    resource: GroupVersionResource
    namespace: str
    name: str
    reference: Object


class _Record(msgspec.Struct, frozen=True):
    old_uid: str
    node: Object
    dependents: list[_Dependent]


def may_store_objects(api_service: Object) -> bool:
    """Return whether this is an aggregated API other than those for metrics, which are read-only."""
    spec = api_service["spec"]
    return bool(spec.get("service")) and not f".{spec.get('group')}".endswith(".metrics.k8s.io")


async def find_dependent_resources(api: rest.Client) -> set[GroupVersionResource]:
    """Return the resources that have objects which belong to Nodes. This reads all objects' metadata."""
    groups = json.loads(await api.raw("GET", "/apis"))["groups"]
    optional = {
        f"{item['spec'].get('group', '')}/{item['spec']['version']}"
        for item in (await api.list(API_SERVICES)).items
        if item["spec"].get("service") and not may_store_objects(item)
    }
    found = {LEASES, CSI_NODES, PODS}
    seen = {(resource.group, resource.resource) for resource in found}
    # A resource need not be in its group's preferred version, which comes first.
    for api_version in ("v1", *(entry["groupVersion"] for group in groups for entry in group["versions"])):
        try:
            for resource in await _discover(api, api_version):
                if (key := (resource.group, resource.resource)) not in seen:
                    seen.add(key)
                    if [
                        obj
                        async for obj in api_lists.each(api, resource, metadata_only=True)
                        if _node_references(obj)
                    ]:
                        found.add(resource)
        except api_errors.StatusError as error:
            # A metrics server that is down must not block the change. Any other gap could lose objects.
            if api_version not in optional or error.code not in _DOWN:
                raise
    return found


async def _discover(api: rest.Client, api_version: str) -> set[GroupVersionResource]:
    group, _, version = api_version.rpartition("/")
    entries = json.loads(await api.raw("GET", url_paths.api_version(api_version)))["resources"]
    return {
        GroupVersionResource(group, version, entry["name"], entry["kind"], entry["namespaced"])
        for entry in entries
        if {"list", "patch", "delete"} <= set(entry["verbs"]) and entry["name"] != "events"
    }


def _node_references(obj: Object, name: str = "") -> list[Object]:
    return [
        dict(owner)
        for owner in meta.owner_references(obj)
        if (owner["apiVersion"], owner["kind"]) == ("v1", "Node") and name in ("", owner["name"])
    ]


async def reassign_ranges(
    api: rest.Client, name: str, target: ranges.Target, *, keeps_previous: bool
) -> Object | None:
    """Update the Node if it is due, and return it. Return None if the API server does not allow that.

    With `keeps_previous`, labels list its old ranges.

    Raises: errors.VerifyError, rest.Unavailable, api_errors.StatusError.
    """
    for attempts_left in reversed(range(_ATTEMPTS)):
        nodes = (await api.list(NODES)).items
        if not target.is_due(node := await api.get(NODES, name)):
            break
        moved = _with_ranges(node, target.choose_ranges(node, nodes), keeps_previous=keeps_previous)
        try:
            node = await api.update(NODES, moved, params=address_reassignment.PARAMETERS)
            break
        except api_errors.StatusError as error:
            if "may not change podCIDR" in error.message:
                return None
            if not attempts_left or not api_errors.is_conflict(error):
                raise
    return node


async def recreate_with_ranges(
    api: rest.Client,
    name: str,
    target: ranges.Target,
    resources: Collection[GroupVersionResource],
    *,
    keeps_previous: bool,
) -> Object:
    """Recreate the Node if it is due, and return it. The arguments are those of `reassign_ranges`.

    Raises: errors.VerifyError, rest.Unavailable, api_errors.StatusError.
    """
    for _ in range(_ATTEMPTS):
        await finish_replacement(api)
        if not target.is_due(node := await api.get(NODES, name)):
            return node
        dependents = [
            _Dependent(resource, meta.namespace_of(obj), meta.name_of(obj), reference)
            for resource in resources
            async for obj in api_lists.each(api, resource, metadata_only=True)
            for reference in _node_references(obj, name)
            if reference["uid"] == meta.uid_of(node)
        ]
        nodes = (await api.list(NODES)).items
        node = await api.get(NODES, name)
        new_node = _with_ranges(node, target.choose_ranges(node, nodes), keeps_previous=keeps_previous)
        await _replace(api, node, _Record(meta.uid_of(node), _as_new_object(new_node), dependents))
    raise errors.VerifyError(
        f"the Node {name} could not be recreated, because it keeps changing",
        hint="stop the controller that updates it, and run kubeforge up again",
    )


def _as_new_object(node: Object) -> Object:
    if finalizers := node["metadata"].get("finalizers"):
        raise errors.VerifyError(
            f"the Node {meta.name_of(node)} has the finalizers {', '.join(finalizers)}",
            hint="remove them, so that it can be recreated, and run kubeforge up again",
        )
    metadata = {key: value for key, value in node["metadata"].items() if key in _KEPT_METADATA}
    return {"metadata": metadata, "spec": node["spec"], "status": node["status"]}


def _with_ranges(node: Object, cidrs: Sequence[str], *, keeps_previous: bool) -> Object:
    previous = [
        cidr for cidr in node_addresses.routed_pod_cidrs(node) if keeps_previous and cidr not in cidrs
    ]
    labels = {key: value for key, value in meta.labels_of(node).items() if key not in _previous_labels(node)}
    return {
        **node,
        "metadata": node["metadata"] | {"labels": labels | node_addresses.previous_pod_cidr_labels(previous)},
        "spec": {**node["spec"], "podCIDR": cidrs[0], "podCIDRs": list(cidrs)},
    }


def _previous_labels(node: Object) -> list[str]:
    return [key for key in meta.labels_of(node) if key.startswith(node_addresses.PREVIOUS_POD_CIDR)]


async def _replace(api: rest.Client, old_node: Object, record: _Record) -> None:
    data = {"record": base64.b64encode(msgspec.json.encode(record)).decode()}
    await api.create(SECRETS, {"metadata": {"name": RECORD}, "data": data}, NAMESPACE)
    for dependent in record.dependents:
        await _set_owner(api, dependent, "")
    name, version = meta.name_of(old_node), meta.resource_version_of(old_node)
    try:
        await api.delete(NODES, name, uid=record.old_uid, resource_version=version)
    except api_errors.StatusError as error:
        if api_errors.is_conflict(error):
            return  # The saved copy is outdated, and the caller starts again.
        raise
    await _create(api, record.node)


async def _create(api: rest.Client, node: Object) -> None:
    try:
        await api.create(NODES, node)
    except api_errors.StatusError as error:
        if not api_errors.is_already_exists(error):
            raise


async def finish_replacement(api: rest.Client) -> None:
    """Create the saved Node if it is missing, and give it its objects back. The old Node may still exist.

    Raises: errors.VerifyError, rest.Unavailable, api_errors.StatusError.
    """
    if not (secret := await _get(api, SECRETS, RECORD, NAMESPACE)):
        return
    record = msgspec.json.decode(base64.b64decode(secret["data"]["record"]), type=_Record)
    name = meta.name_of(record.node)
    await _create(api, record.node)
    node = await api.get(NODES, name)
    if meta.uid_of(node) != record.old_uid:
        await _apply_saved_node(api, node, record.node)
    for dependent in record.dependents:
        await _set_owner(api, dependent, meta.uid_of(node))
    await api.delete(SECRETS, RECORD, NAMESPACE)


async def _apply_saved_node(api: rest.Client, node: Object, saved: Object) -> None:
    """The kubelet may have been first to register the Node, with any range and without its taints."""
    name, metadata = meta.name_of(node), saved["metadata"]
    kept = {key: metadata.get(key) or {} for key in ("labels", "annotations")}
    immutable = {key: node["spec"][key] for key in ("podCIDR", "podCIDRs") if key in node["spec"]}
    patch = {"metadata": kept | {"ownerReferences": metadata.get("ownerReferences")}}
    node = await api.patch(NODES, name, patch | {"spec": saved["spec"] | immutable})
    if (cidrs := node_addresses.pod_cidrs(node)) != node_addresses.pod_cidrs(saved):
        raise errors.VerifyError(
            f"the Node {name} was registered with podCIDRs {','.join(cidrs)} instead of "
            f"{','.join(node_addresses.pod_cidrs(saved))}, and may attract the traffic of other nodes' pods",
            hint="find out who did that, delete the Node, and run kubeforge up again at once",
        )
    if managers := metadata.get("managedFields"):
        # Creating it made us the manager of every field, which would conflict with server-side apply.
        await api.patch(NODES, name, {"metadata": {"managedFields": managers}})


async def _get(api: rest.Client, resource: GroupVersionResource, name: str, namespace: str) -> Object | None:
    try:
        return await api.get(resource, name, namespace)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise


async def _set_owner(api: rest.Client, dependent: _Dependent, node_uid: str) -> None:
    """Point an object's reference at this Node, or remove the reference if `node_uid` is empty."""
    for attempts_left in reversed(range(_ATTEMPTS)):
        if not (obj := await _get(api, dependent.resource, dependent.name, dependent.namespace)):
            return
        to_node = _node_references(obj, dependent.reference["name"])
        owners: list[Object] = [dict(owner) for owner in meta.owner_references(obj) if owner not in to_node]
        owners += [dependent.reference | {"uid": node_uid}] if node_uid else []
        if owners == list(meta.owner_references(obj)):
            return
        metadata = {"ownerReferences": owners or None, "resourceVersion": meta.resource_version_of(obj)}
        try:
            await api.patch(dependent.resource, dependent.name, {"metadata": metadata}, dependent.namespace)
            return
        except api_errors.StatusError as error:
            if not attempts_left or not (api_errors.is_conflict(error) or api_errors.is_not_found(error)):
                raise


async def forget_previous_ranges(api: rest.Client, name: str) -> None:
    """Stop the routing of the ranges that a Node had before."""
    if keys := _previous_labels(await api.get(NODES, name)):
        await api.patch(NODES, name, {"metadata": {"labels": dict.fromkeys(keys)}})


async def assign_missing_ranges(api: rest.Client, target: ranges.Target) -> None:
    """Give ranges to Nodes that registered during the migration, while the controller manager gives none."""
    for node in (await api.list(NODES)).items:
        if not node_addresses.pod_cidrs(node):
            cidrs = target.choose_ranges(node, (await api.list(NODES)).items)
            await api.patch(NODES, meta.name_of(node), {"spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs}})
