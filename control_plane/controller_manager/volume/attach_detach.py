"""Attaches volumes to the nodes whose pods need them, and detaches them from all others.

It writes VolumeAttachments for each driver's attacher, and lists the mountable volumes in each Node's status.
A volume is always removed from that status before it is detached. It is detached only when the kubelet no
longer uses it, or is unable to.

Source: k8s.io/kubernetes/pkg/controller/volume/attachdetach.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable, Sequence

from prometheus_client import Counter

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    is_deleting,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import (
    CSI_DRIVERS,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    VOLUME_ATTACHMENTS,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import index_by_node
from control_plane.controller_manager.volume import attach_detach_rules
from control_plane.controller_manager.volume.protection import (
    CLAIM_INDEX,
    index_by_claim,
    pvc_names,
    pvc_reference_type,
)

log = logging.getLogger(__name__)

_BY_VOLUME = "volume"
_BY_NODE = "node"
_RECHECK_SECONDS = 15.0
FORCED_DETACHES = Counter(
    "attachdetach_controller_forced_detaches",
    "Number of times the A/D Controller performed a forced detach",
    ["reason"],
)


def _attachment_volume_name(attachment: v1.VolumeAttachment) -> str:
    return str((attachment["spec"].get("source") or {}).get("persistentVolumeName") or "")


def _attached_volume_names(node: v1.Node) -> list[str]:
    return [entry["name"] for entry in (node.get("status") or {}).get("volumesAttached") or ()]


class AttachDetachController:
    """Reconciles the VolumeAttachments of each PersistentVolume."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._force_detach_on_timeout = not context.options.disable_force_detach_on_timeout
        self._recorder = context.recorder("attachdetach-controller")
        self._controller: Controller[str] = Controller(
            "persistentvolume-attach-detach-controller", self.reconcile, workers=10, clock=context.clock
        )
        informers = context.informers
        self._pod_informer: Informer[v1.Pod] = informers.informer(PODS)
        self._node_informer: Informer[v1.Node] = informers.informer(NODES)
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = informers.informer(PERSISTENT_VOLUME_CLAIMS)
        self._pv_informer: Informer[v1.PersistentVolume] = informers.informer(PERSISTENT_VOLUMES)
        self._csi_driver_informer: Informer[v1.CSIDriver] = informers.informer(CSI_DRIVERS)
        self._attachment_informer: Informer[v1.VolumeAttachment] = informers.informer(VOLUME_ATTACHMENTS)
        self._pod_informer.add_index(CLAIM_INDEX, index_by_claim)
        self._attachment_informer.add_index(
            _BY_VOLUME, lambda attachment: (_attachment_volume_name(attachment),)
        )
        self._attachment_informer.add_index(_BY_NODE, lambda attachment: (attachment["spec"]["nodeName"],))
        self._pod_informer.add_index("nodeName", index_by_node)
        self._pod_informer.on_change(self._on_pod_event)
        self._csi_driver_informer.on_change(self._on_csi_driver_event)
        self._pvc_informer.on_change(lambda claim: self._enqueue(claim["spec"].get("volumeName")))
        self._pv_informer.on_change(lambda volume: self._enqueue(name_of(volume)))
        self._attachment_informer.on_change(
            lambda attachment: self._enqueue(_attachment_volume_name(attachment))
        )
        self._node_informer.add_index(_BY_VOLUME, _attached_volume_names)
        self._node_informer.add_handler(
            on_add=self._on_node_added, on_update=self._on_node_update, on_delete=self._on_node_deleted
        )
        self._node_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        #: The last state of deleted nodes, whose machines may still be running.
        self._deleted_nodes: dict[str, v1.Node] = {}
        #: The attachments that are about to be deleted, and when each became unneeded.
        self._detaching_attachments: set[str] = set()
        self._unneeded_since: dict[str, float] = {}
        #: Events already recorded: for successful attachments, and for pods that wait for a volume.
        self._announced_attachments: set[str] = set()
        self._notified_pods: defaultdict[str, set[str]] = defaultdict(set)

    # ---- event handlers
    def _enqueue(self, volume: object) -> None:
        if volume:
            self._controller.enqueue(str(volume))

    def _on_pod_event(self, pod: v1.Pod) -> None:
        if (pod.get("spec") or {}).get("nodeName"):
            for name in pvc_names(pod):
                claim = self._pvc_informer.lister.get(name, namespace_of(pod))
                self._enqueue(claim and claim["spec"].get("volumeName"))

    def _on_csi_driver_event(self, driver: v1.CSIDriver) -> None:
        for volume in self._pv_informer.lister.list():
            if (volume["spec"].get("csi") or {}).get("driver") == name_of(driver):
                self._enqueue(name_of(volume))

    def _on_node_managed(self, node: v1.Node) -> None:
        """Requeues the volumes of pods that were bound to the node before it could get attachments."""
        for pod in self._pod_informer.lister.by_index("nodeName", name_of(node)):
            self._on_pod_event(pod)

    def _on_node_deleted(self, node: v1.Node) -> None:
        if self._attachment_informer.lister.by_index(_BY_NODE, name_of(node)):
            self._deleted_nodes[name_of(node)] = node
        self._on_node_event(node)

    def _on_node_added(self, node: v1.Node) -> None:
        self._deleted_nodes.pop(name_of(node), None)
        self._on_node_managed(node)
        self._on_node_event(node)

    def _on_node_event(self, node: v1.Node) -> None:
        for attachment in self._attachment_informer.lister.by_index(_BY_NODE, name_of(node)):
            self._enqueue(_attachment_volume_name(attachment))

    def _on_node_update(self, old: v1.Node, new: v1.Node) -> None:
        def attach_relevant_fields(node: v1.Node) -> object:
            status = node.get("status") or {}
            return (
                status.get("volumesInUse"),
                status.get("volumesAttached"),
                (node.get("spec") or {}).get("taints"),
                attach_detach_rules.is_node_attach_managed(node),
            )

        if attach_relevant_fields(old) != attach_relevant_fields(new):
            self._on_node_event(new)
        if attach_detach_rules.is_node_attach_managed(new) and not attach_detach_rules.is_node_attach_managed(
            old
        ):
            self._on_node_managed(new)

    async def run(self) -> None:
        for informer in (
            self._pod_informer,
            self._node_informer,
            self._pvc_informer,
            self._pv_informer,
            self._csi_driver_informer,
            self._attachment_informer,
        ):
            await informer.wait_for_sync()
        self._announced_attachments.update(
            uid_of(attachment)
            for attachment in self._attachment_informer.lister.list()
            if attach_detach_rules.is_attached(attachment)
        )
        for volume in self._pv_informer.lister.list():
            self._enqueue(name_of(volume))
        await self._controller.run()

    # ---- one volume
    async def reconcile(self, name: str) -> float | None:
        volume = self._pv_informer.lister.get(name)
        existing_attachments = [
            attachment
            for attachment in self._attachment_informer.lister.by_index(_BY_VOLUME, name)
            if attach_detach_rules.is_controller_created(attachment)
        ]
        desired_nodes: dict[str, list[v1.Pod]] = {}
        if volume is not None and self._needs_attaching(volume):
            pods = self._pods_using_volume(volume)
            desired_nodes = attach_detach_rules.pods_by_node(pods)
        requeue = False
        for attachment in existing_attachments:
            if attachment["spec"]["nodeName"] not in desired_nodes:
                requeue |= not await self._detach_volume(attachment)
        by_node = {attachment["spec"]["nodeName"]: attachment for attachment in existing_attachments}
        for node, pods in desired_nodes.items():
            assert volume is not None
            if node in by_node:
                await self._publish_attach_result(volume, by_node[node], pods)
            elif attach_detach_rules.is_node_attach_managed(self._node_informer.lister.get(node)):
                await self._attach_volume(volume, node, pods, existing_attachments)
        if volume is not None and volume["spec"].get("csi"):
            for stale_node in self._node_informer.lister.by_index(
                _BY_VOLUME, attach_detach_rules.unique_volume_name(volume)
            ):
                if name_of(stale_node) not in by_node:
                    await self._update_volumes_attached(name_of(stale_node))
        return _RECHECK_SECONDS if requeue else None

    def _needs_attaching(self, volume: v1.PersistentVolume) -> bool:
        driver = (volume["spec"].get("csi") or {}).get("driver") or ""
        return attach_detach_rules.needs_attaching(volume, self._csi_driver_informer.lister.get(driver))

    def _pods_using_volume(self, volume: v1.PersistentVolume) -> list[v1.Pod]:
        reference = volume["spec"].get("claimRef") or {}
        key = ObjectKey(str(reference.get("namespace") or ""), str(reference.get("name") or ""))
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None or claim["spec"].get("volumeName") != name_of(volume):
            return []
        if reference.get("uid") not in (None, uid_of(claim)):
            return []
        return [
            pod
            for pod in self._pod_informer.lister.by_index(CLAIM_INDEX, str(key))
            if pvc_reference_type(pod, claim)
        ]

    # ---- attaching
    async def _attach_volume(
        self,
        volume: v1.PersistentVolume,
        node: str,
        pods: Sequence[v1.Pod],
        existing_attachments: list[v1.VolumeAttachment],
    ) -> None:
        """Creates a VolumeAttachment and appends it to ``existing_attachments``, for the next node's
        multi-attach check.
        """
        if existing_attachments and not attach_detach_rules.allows_multi_attach(volume):
            other_nodes = {attachment["spec"]["nodeName"] for attachment in existing_attachments}
            holders = [
                pod for pod in self._pods_using_volume(volume) if pod["spec"].get("nodeName") in other_nodes
            ]
            for pod in self._unnotified_pods(volume, pods):
                message = attach_detach_rules.multi_attach_message(name_of(volume), pod, holders)
                self._record_events((pod,), "Warning", "FailedAttachVolume", message)
            return
        body = attach_detach_rules.new_attachment(volume, node)
        existing_attachments.append(body)
        try:
            created_attachment: v1.VolumeAttachment = await self._client.create(VOLUME_ATTACHMENTS, body)
        except StatusError as error:
            if not is_already_exists(error):
                raise
        else:
            self._attachment_informer.cache_own_write(created_attachment)
            log.info("attaching volume %s to node %s", name_of(volume), node)

    def _unnotified_pods(self, volume: v1.PersistentVolume, pods: Iterable[v1.Pod]) -> list[v1.Pod]:
        """Returns the waiting pods that have had no Event for this volume, and remembers them."""
        notified_pods = self._notified_pods[name_of(volume)]
        new_pods = [pod for pod in pods if uid_of(pod) not in notified_pods]
        notified_pods.update(uid_of(pod) for pod in new_pods)
        return new_pods

    async def _publish_attach_result(
        self, volume: v1.PersistentVolume, attachment: v1.VolumeAttachment, pods: Sequence[v1.Pod]
    ) -> None:
        """Publishes a completed attachment to the kubelet, or reports an attach error."""
        self._unneeded_since.pop(name_of(attachment), None)
        if is_deleting(attachment):
            # Its deletion triggers another sync, which attaches the volume again.
            return
        self._detaching_attachments.discard(name_of(attachment))
        status = attachment.get("status") or {}
        if attach_detach_rules.is_attached(attachment):
            self._notified_pods.pop(name_of(volume), None)
            await self._update_volumes_attached(attachment["spec"]["nodeName"])
            if uid_of(attachment) not in self._announced_attachments:
                self._announced_attachments.add(uid_of(attachment))
                message = f'AttachVolume.Attach succeeded for volume "{name_of(volume)}" '
                self._record_events(pods, "Normal", "SuccessfulAttachVolume", message)
        elif status.get("attachError"):
            problem = status["attachError"].get("message") or ""
            message = f'AttachVolume.Attach failed for volume "{name_of(volume)}" : {problem}'
            self._record_events(pods, "Warning", "FailedAttachVolume", message)

    def _record_events(self, pods: Iterable[v1.Pod], event_type: str, reason: str, message: str) -> None:
        for pod in pods:
            self._recorder.event({"apiVersion": "v1", "kind": "Pod", **pod}, event_type, reason, message)

    # ---- detaching
    async def _detach_volume(self, attachment: v1.VolumeAttachment) -> bool:
        """Detaches the volume. Returns False if the node is still using it."""
        name, node_name = name_of(attachment), attachment["spec"]["nodeName"]
        if is_deleting(attachment):
            return True
        now = self._clock.monotonic()
        waited_seconds = now - self._unneeded_since.setdefault(name, now)
        volume = self._pv_informer.lister.get(_attachment_volume_name(attachment))
        unique_name = (
            attach_detach_rules.unique_volume_name(volume)
            if volume is not None and volume["spec"].get("csi")
            else ""
        )
        cached_node = self._node_informer.lister.get(node_name)
        in_use = attach_detach_rules.is_volume_in_use(
            cached_node or self._deleted_nodes.get(node_name), unique_name
        )
        reason = attach_detach_rules.force_detach_reason(
            cached_node, waited_seconds, after_timeout=self._force_detach_on_timeout
        )
        if in_use and not reason:
            return False
        self._detaching_attachments.add(name)
        await self._update_volumes_attached(node_name)
        if not reason and attach_detach_rules.is_volume_in_use(
            await self._get_uncached_node(node_name), unique_name
        ):
            # The kubelet started to use the volume again before it saw the status update.
            self._detaching_attachments.discard(name)
            await self._update_volumes_attached(node_name)
            return False
        try:
            await self._client.delete(VOLUME_ATTACHMENTS, name, uid=uid_of(attachment))
        except StatusError as error:
            if not is_not_found(error):
                raise
        log.info("detaching volume %s from node %s", _attachment_volume_name(attachment), node_name)
        if in_use:
            FORCED_DETACHES.labels(reason).inc()
        self._unneeded_since.pop(name, None)
        self._announced_attachments.discard(uid_of(attachment))
        return True

    async def _get_uncached_node(self, name: str) -> v1.Node | None:
        """Reads the Node from the API server, or returns its last known state if it was deleted."""
        try:
            node: v1.Node = await self._client.get(NODES, name)
        except StatusError as error:
            if is_not_found(error):
                return self._deleted_nodes.get(name)
            raise
        return node

    # ---- the nodes' status
    async def _update_volumes_attached(self, node_name: str) -> bool:
        """Updates the Node's ``volumesAttached`` and returns whether it changed."""
        async with self._node_locks[node_name]:
            node = self._node_informer.lister.get(node_name)
            if node is None:
                return False
            desired_volumes = [
                {"name": name, "devicePath": ""} for name in self._attached_volume_unique_names(node_name)
            ]
            if sorted(_attached_volume_names(node)) == [entry["name"] for entry in desired_volumes]:
                return False
            patch = {"status": {"volumesAttached": desired_volumes or None}}
            try:
                self._node_informer.cache_own_write(
                    await self._client.patch(NODES, node_name, patch, subresource="status")
                )
            except StatusError as error:
                if not is_not_found(error):
                    raise
                return False
            return True

    def _attached_volume_unique_names(self, node: str) -> list[str]:
        names = set()
        for attachment in self._attachment_informer.lister.by_index(_BY_NODE, node):
            volume = self._pv_informer.lister.get(_attachment_volume_name(attachment))
            if (
                volume is not None
                and volume["spec"].get("csi")
                and attach_detach_rules.is_controller_created(attachment)
                and attach_detach_rules.is_attached(attachment)
                and not is_deleting(attachment)
                and name_of(attachment) not in self._detaching_attachments
            ):
                names.add(attach_detach_rules.unique_volume_name(volume))
        return sorted(names)
