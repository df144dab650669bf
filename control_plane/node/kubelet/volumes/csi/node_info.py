"""Publishes the node's CSI drivers in its CSINode and in the Node's annotation and labels.

Source: kubernetes pkg/volume/csi/nodeinfomanager/nodeinfomanager.go.
"""

import asyncio
import json
from typing import Final

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed

_NODE_ID_ANNOTATION: Final = "csi.volume.kubernetes.io/nodeid"
_TRIES: Final = 4
_INT32_MAX: Final = 2**31 - 1


def build_node_driver_patch(node: v1.Node, driver: str, info: csi.NodeGetInfoResponse | None) -> meta.Object:
    """Builds the Node merge patch that adds a driver, or removes its ID if ``info`` is None. It may be empty.

    Raises: RegistrationFailed if a topology label has a different value, or the annotation is invalid.
    """
    annotation = meta.annotations_of(node).get(_NODE_ID_ANNOTATION) or "null"
    try:
        ids = msgspec.json.decode(annotation, type=dict[str, str] | None) or {}
    except msgspec.DecodeError as error:
        raise RegistrationFailed(
            f'failed to parse node\'s "{_NODE_ID_ANNOTATION}" annotation value ({annotation!r}) err={error}'
        ) from error
    desired_ids = {name: value for name, value in ids.items() if name != driver}
    labels: dict[str, str] = {}
    if info is not None:
        desired_ids[driver] = info.node_id
        current_labels = meta.labels_of(node)
        for key, value in info.accessible_topology.segments.items():
            if current_labels.get(key, value) != value:
                raise RegistrationFailed(
                    f'detected topology value collision: driver reported "{key}":"{value}" but existing '
                    f'label is "{key}":"{current_labels[key]}"'
                )
            if key not in current_labels:
                labels[key] = value
    patch: meta.Object = {}
    if desired_ids != ids:
        text = json.dumps(desired_ids, separators=(",", ":"), sort_keys=True) if desired_ids else None
        patch["annotations"] = {_NODE_ID_ANNOTATION: text}
    if labels:
        patch["labels"] = labels
    return {"metadata": patch} if patch else {}


def with_driver_entry(
    csi_node: meta.Object, driver: str, info: csi.NodeGetInfoResponse | None
) -> meta.Object:
    """Returns the CSINode with a driver's entry updated, or removed if ``info`` is None."""
    drivers = {entry["name"]: entry for entry in csi_node["spec"].get("drivers") or ()}
    if info is None:
        drivers.pop(driver, None)
    else:
        entry: meta.Object = {"name": driver, "nodeID": info.node_id}
        if info.accessible_topology.segments:
            entry["topologyKeys"] = sorted(info.accessible_topology.segments)
        if info.max_volumes_per_node > 0:
            entry["allocatable"] = {"count": min(info.max_volumes_per_node, _INT32_MAX)}
        drivers[driver] = entry
    return {**csi_node, "spec": {**csi_node["spec"], "drivers": list(drivers.values())}}


class NodeInfo:
    """Updates one node's Node and CSINode. Its methods raise StatusError and Unavailable."""

    def __init__(self, client: rest.Client, node_name: str) -> None:
        self._client = client
        self._node_name = node_name
        self._lock = asyncio.Lock()

    async def install(self, driver: str, info: csi.NodeGetInfoResponse) -> None:
        """Publishes a driver.

        Raises: RegistrationFailed if its node info is invalid.
        """
        if not info.node_id:
            raise RegistrationFailed("error adding CSI driver node info: driverNodeID must not be empty")
        await self._publish_driver(driver, info)

    async def uninstall(self, driver: str) -> None:
        await self._publish_driver(driver, None)

    async def _publish_driver(self, driver: str, info: csi.NodeGetInfoResponse | None) -> None:
        async with self._lock:
            node: v1.Node = await self._client.get(resources.NODES, self._node_name)
            patch = build_node_driver_patch(node, driver, info)
            if patch:
                await self._client.patch(resources.NODES, self._node_name, patch)
            for attempt in range(_TRIES):
                existing_csi_node = await self._get_or_create_csi_node(node)
                desired_csi_node = with_driver_entry(existing_csi_node, driver, info)
                if meta.is_equivalent(desired_csi_node, existing_csi_node):
                    return
                try:
                    await self._client.update(resources.CSI_NODES, desired_csi_node)
                    return
                except errors.StatusError as error:
                    if not errors.is_conflict(error) or attempt == _TRIES - 1:
                        raise

    async def ensure_csi_node(self, node: v1.Node) -> None:
        """Creates the CSINode, which exists even without drivers."""
        async with self._lock:
            await self._get_or_create_csi_node(node)

    async def _get_or_create_csi_node(self, node: v1.Node) -> meta.Object:
        """Returns the CSINode, recreating one that belonged to an earlier Node of the same name."""
        try:
            existing_csi_node = await self._client.get(resources.CSI_NODES, self._node_name)
            if any(
                owner.get("uid") == meta.uid_of(node) for owner in meta.owner_references(existing_csi_node)
            ):
                return existing_csi_node
            await self._client.delete(
                resources.CSI_NODES, self._node_name, uid=meta.uid_of(existing_csi_node)
            )
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise
        owner = {"apiVersion": "v1", "kind": "Node", "name": self._node_name, "uid": meta.uid_of(node)}
        new_csi_node: meta.Object = {
            "apiVersion": resources.CSI_NODES.api_version,
            "kind": resources.CSI_NODES.kind,
            "metadata": {"name": self._node_name, "ownerReferences": [owner]},
            "spec": {"drivers": []},
        }
        return await self._client.create(resources.CSI_NODES, new_csi_node)
