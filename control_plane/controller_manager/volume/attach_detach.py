"""Attaches volumes to the nodes whose pods need them, and detaches them from all others.

It lists the mountable volumes in each Node's status. A CSI volume is listed once its driver's attacher has
completed a VolumeAttachment. An iSCSI disk needs no such step, so the list alone keeps it off a second node.
A volume is always removed from that list before it is detached. It is detached only when the kubelet no
longer uses it, or is unable to.

Source: k8s.io/kubernetes/pkg/controller/volume/attachdetach.
"""

import asyncio
import logging
import weakref
from collections.abc import Iterable, Iterator

from prometheus_client import Counter

from control_plane.api import v1, volume_names
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    is_condition_true,
    is_deleting,
    key_of,
    metadata,
    name_of,
    namespace_of,
    resource_version_of,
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
from control_plane.client import paused_namespaces
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import index_by_node
from control_plane.controller_manager.volume import attach_detach_rules, attach_detach_state
from control_plane.controller_manager.volume.attach_detach_state import Attachment, VolumeSpec
from control_plane.controller_manager.volume.protection import (
    CLAIM_INDEX,
    index_by_claim,
    pvc_names,
    pvc_reference_type,
)

log = logging.getLogger(__name__)

_BY_VOLUME = "volume"
_RECHECK_SECONDS = 15.0
_ATTACH_TIMEOUT_SECONDS = 120.0
FORCED_DETACHES = Counter(
    "attachdetach_controller_forced_detaches",
    "Number of times the A/D Controller performed a forced detach",
    ["reason"],
)

#: The pods that need a volume on one node, each with the spec through which it refers to the volume.
type _Consumers = list[tuple[v1.Pod, VolumeSpec]]


def _attachment_volume_name(attachment: v1.VolumeAttachment) -> str:
    return str((attachment["spec"].get("source") or {}).get("persistentVolumeName") or "")


def _attached_volume_names(node: v1.Node) -> list[str]:
    return [entry["name"] for entry in (node.get("status") or {}).get("volumesAttached") or ()]


def _pv_volume_names(volume: v1.PersistentVolume) -> list[str]:
    spec = attach_detach_state.pv_spec(volume)
    return [spec.unique_name] if spec else []


def _attachment_name(volume: str, node: str) -> str:
    """Returns the name of the volume's VolumeAttachment, or an empty string if it is not a CSI volume."""
    csi = volume_names.csi_driver_and_handle(volume)
    return volume_names.attachment_name(*csi, node) if csi else ""


def _attach_priority(consumers: _Consumers) -> tuple[bool, str]:
    """Puts a running pod first, since it may have mounted the disk already, and then the oldest."""
    return min(
        ((pod.get("status") or {}).get("phase") != "Running", metadata(pod).get("creationTimestamp", ""))
        for pod, _ in consumers
    )


class AttachDetachController:
    """Reconciles the attachments of each volume. The keys of its work queue are unique volume names."""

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
        self._pod_informer.add_index("nodeName", index_by_node)
        self._pv_informer.add_index(_BY_VOLUME, _pv_volume_names)
        self._node_informer.add_index(_BY_VOLUME, _attached_volume_names)
        self._attachment_informer.add_index(
            _BY_VOLUME, lambda attachment: (_attachment_volume_name(attachment),)
        )
        self._desired = attach_detach_state.DesiredState()
        self._actual = attach_detach_state.ActualState()
        self._node_locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        #: The last state of deleted nodes, whose machines may still be running.
        self._deleted_nodes: dict[str, v1.Node] = {}
        #: The UIDs of the waiting pods that have had a multi-attach Event, by volume.
        self._notified_pods: dict[str, set[str]] = {}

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
        for node in self._node_informer.lister.list():
            for volume in _attached_volume_names(node):
                attachment = self._actual.add(volume, name_of(node))
                attachment.is_reported = attachment.is_announced = True
        # Each handler is called for the existing objects at once, which completes both states.
        self._node_informer.add_handler(
            on_add=self._on_node_added, on_update=self._on_node_update, on_delete=self._on_node_deleted
        )
        self._attachment_informer.on_change(self._on_attachment_event)
        self._pod_informer.add_handler(
            on_add=self._on_pod_event,
            on_update=lambda _, new: self._on_pod_event(new),
            on_delete=self._on_pod_gone,
        )
        self._pvc_informer.on_change(lambda claim: self._on_claim_event(str(key_of(claim))))
        self._pv_informer.on_change(self._on_pv_event)
        self._csi_driver_informer.on_change(lambda _: self._enqueue(self._desired.volumes()))
        await self._controller.run()

    # ---- event handlers
    def _enqueue(self, volumes: Iterable[str]) -> None:
        for volume in volumes:
            self._controller.enqueue(volume)

    def _on_pod_event(self, pod: v1.Pod) -> None:
        if not (pod.get("spec") or {}).get("nodeName"):
            return
        if attach_detach_rules.is_pod_terminated(pod):
            self._on_pod_gone(pod)
            return
        for spec in (*attach_detach_state.inline_specs(pod), *self._bound_volume_specs(pod)):
            if self._desired.add(key_of(pod), spec):
                self._controller.enqueue(spec.unique_name)

    def _on_pod_gone(self, pod: v1.Pod) -> None:
        self._enqueue(self._desired.remove_pod(key_of(pod)))

    def _bound_volume_specs(self, pod: v1.Pod) -> Iterator[VolumeSpec]:
        for name in pvc_names(pod):
            claim = self._pvc_informer.lister.get(name, namespace_of(pod))
            if claim is None or (claim.get("status") or {}).get("phase") != "Bound":
                continue
            volume = self._pv_informer.lister.get(claim["spec"].get("volumeName") or "")
            if (
                volume is not None
                and (volume["spec"].get("claimRef") or {}).get("uid") == uid_of(claim)
                and pvc_reference_type(pod, claim)
                and (spec := attach_detach_state.pv_spec(volume))
            ):
                yield spec

    def _on_claim_event(self, key: str) -> None:
        for pod in self._pod_informer.lister.by_index(CLAIM_INDEX, key):
            self._on_pod_event(pod)

    def _on_pv_event(self, volume: v1.PersistentVolume) -> None:
        if reference := volume["spec"].get("claimRef"):
            self._on_claim_event(f"{reference.get('namespace')}/{reference.get('name')}")
        for attachment in self._attachment_informer.lister.by_index(_BY_VOLUME, name_of(volume)):
            self._on_attachment_event(attachment)

    def _on_attachment_event(self, attachment: v1.VolumeAttachment) -> None:
        """Finds the attachment's volume. Its name is a hash, so the candidates are tested against it."""
        node = attachment["spec"]["nodeName"]
        candidates = list(self._actual.volumes_on(node))
        pv = self._pv_informer.lister.get(_attachment_volume_name(attachment))
        if pv is not None and (spec := attach_detach_state.pv_spec(pv)):
            candidates.insert(0, spec.unique_name)
        for volume in candidates:
            if _attachment_name(volume, node) == name_of(attachment):
                if self._attachment_informer.lister.get(name_of(attachment)) is not None:
                    self._actual.add(volume, node)
                self._controller.enqueue(volume)
                return

    def _on_node_deleted(self, node: v1.Node) -> None:
        if volumes := self._actual.volumes_on(name_of(node)):
            self._deleted_nodes[name_of(node)] = node
            self._enqueue(volumes)

    def _on_node_added(self, node: v1.Node) -> None:
        self._deleted_nodes.pop(name_of(node), None)
        self._enqueue((*self._actual.volumes_on(name_of(node)), *_attached_volume_names(node)))
        for pod in self._pod_informer.lister.by_index("nodeName", name_of(node)):
            self._enqueue(self._desired.volumes_of(key_of(pod)))

    def _on_node_update(self, old: v1.Node, new: v1.Node) -> None:
        def attach_relevant_fields(node: v1.Node) -> object:
            status = node.get("status") or {}
            return (
                status.get("volumesInUse"),
                status.get("volumesAttached"),
                (node.get("spec") or {}).get("taints"),
                is_condition_true(node, "Ready"),
                attach_detach_rules.is_node_attach_managed(node),
            )

        if attach_relevant_fields(old) != attach_relevant_fields(new):
            self._on_node_added(new)

    # ---- one volume
    async def reconcile(self, name: str) -> float | None:
        """Detaches the volume where it is not needed, and then attaches it.

        A failure on one node does not hold up the others.
        """
        desired = self._consumers_by_node(name)
        listing_nodes = map(name_of, self._node_informer.lister.by_index(_BY_VOLUME, name))
        unneeded_nodes = sorted({*self._actual.nodes_of(name), *listing_nodes} - desired.keys())
        delays: list[float | None] = []
        failure: Exception | None = None
        for node in (*unneeded_nodes, *sorted(desired, key=lambda node: _attach_priority(desired[node]))):
            try:
                step = self._attach(name, node, desired) if node in desired else self._detach(name, node)
                delays.append(await step)
            except (StatusError, Unavailable, TimeoutError) as error:
                failure = error
        waiting_pods = {uid_of(pod) for consumers in desired.values() for pod, _ in consumers}
        if notified_pods := self._notified_pods.pop(name, set()) & waiting_pods:
            self._notified_pods[name] = notified_pods
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # Its traceback refers to this frame.
        return min((delay for delay in delays if delay is not None), default=None)

    def _consumers_by_node(self, volume: str) -> dict[str, _Consumers]:
        if csi := volume_names.csi_driver_and_handle(volume):
            driver = self._csi_driver_informer.lister.get(csi[0])
            if driver is not None and driver["spec"].get("attachRequired") is False:
                return {}
        by_node: dict[str, _Consumers] = {}
        for key, spec in self._desired.specs_by_pod(volume).items():
            if (pod := self._pod_informer.lister.get_by_key(key)) is not None:
                by_node.setdefault(pod["spec"]["nodeName"], []).append((pod, spec))
        return by_node

    # ---- attaching
    async def _attach(self, volume: str, node: str, desired: dict[str, _Consumers]) -> float | None:
        """Takes the next step of attaching the volume, and returns when to check again."""
        consumers = desired[node]
        other_nodes = self._actual.nodes_of(volume)
        if other_nodes.pop(node, None) is None:
            if not attach_detach_rules.is_node_attach_managed(self._node_informer.lister.get(node)):
                return None
            specs = (spec for node_consumers in desired.values() for _, spec in node_consumers)
            if other_nodes and not all(spec.allows_multi_attach for spec in specs):
                holders = [pod for other in other_nodes for pod, _ in desired.get(other, ())]
                self._report_multi_attach(consumers, holders)
                await self._update_volumes_attached(node)
                return None
        state = self._actual.add(volume, node)
        state.unneeded_since = None
        delay = None
        if _attachment_name(volume, node):
            delay = await self._attach_csi_volume(volume, node, state, consumers)
        else:
            state.is_reported = True
        await self._update_volumes_attached(node)
        if state.is_reported and not state.is_announced:
            for pod, spec in consumers:
                message = f'AttachVolume.Attach succeeded for volume "{spec.name}" '
                self._record_event(pod, "Normal", "SuccessfulAttachVolume", message)
        state.is_announced = state.is_reported
        return delay

    async def _attach_csi_volume(
        self, volume: str, node: str, state: Attachment, consumers: _Consumers
    ) -> float | None:
        """Creates the VolumeAttachment if it is missing, and copies its result into ``state``."""
        attachment = self._attachment_informer.lister.get(_attachment_name(volume, node))
        if attachment is not None and uid_of(attachment) == state.deleted_uid and not is_deleting(attachment):
            live_attachment = await self._read_attachment(name_of(attachment))
            if resource_version_of(live_attachment or {}) != resource_version_of(attachment):
                return None  # Its event causes the next sync.
        state.is_reported = (
            attachment is not None
            and attach_detach_rules.is_attached(attachment)
            and not is_deleting(attachment)
        )
        if state.is_reported or (attachment is not None and is_deleting(attachment)):
            # The end of a deletion triggers another sync, which attaches the volume again.
            if not state.is_reported:
                self._report_attach_error(consumers, "volume attachment is being deleted")
            state.waiting_since = None
            return None
        csi = volume_names.csi_driver_and_handle(volume)
        assert csi is not None
        if attachment is None:
            body = attach_detach_rules.attachment_for_handle(*csi, consumers[0][1].name, node)
            try:
                self._attachment_informer.cache_own_write(await self._client.create(VOLUME_ATTACHMENTS, body))
            except StatusError as error:
                if not is_already_exists(error):
                    problem = f"kubernetes.io/csi: attacher.Attach failed: {error.message}"
                    self._report_attach_error(consumers, problem)
                    raise
            log.info("attaching volume %s to node %s", volume, node)
        elif attach_error := (attachment.get("status") or {}).get("attachError"):
            self._report_attach_error(consumers, attach_error.get("message") or "")
            return _ATTACH_TIMEOUT_SECONDS
        now = self._clock.monotonic()
        if state.waiting_since is None:
            state.waiting_since = now
        elif now - state.waiting_since >= _ATTACH_TIMEOUT_SECONDS:
            state.waiting_since = now
            self._report_attach_error(
                consumers,
                f"timed out waiting for external-attacher of {csi[0]} CSI driver to attach volume {csi[1]}",
            )
        return state.waiting_since + _ATTACH_TIMEOUT_SECONDS - now

    def _report_multi_attach(self, consumers: _Consumers, holders: list[v1.Pod]) -> None:
        for pod, spec in consumers:
            notified_pods = self._notified_pods.setdefault(spec.unique_name, set())
            if uid_of(pod) not in notified_pods:
                notified_pods.add(uid_of(pod))
                message = attach_detach_rules.multi_attach_message(spec.name, pod, holders)
                self._record_event(pod, "Warning", "FailedAttachVolume", message)

    def _report_attach_error(self, consumers: _Consumers, problem: str) -> None:
        for pod, spec in consumers:
            message = f'AttachVolume.Attach failed for volume "{spec.name}" : {problem}'
            self._record_event(pod, "Warning", "FailedAttachVolume", message)

    def _record_event(self, pod: v1.Pod, event_type: str, reason: str, message: str) -> None:
        self._recorder.event({"apiVersion": "v1", "kind": "Pod", **pod}, event_type, reason, message)

    # ---- detaching
    async def _detach(self, volume: str, node_name: str) -> float | None:
        """Takes the next step of detaching the volume, and returns when to check again."""
        state = self._actual.nodes_of(volume).get(node_name)
        if state is None:
            await self._update_volumes_attached(node_name)
            return None
        attachment = None
        if attachment_name := _attachment_name(volume, node_name):
            attachment = await self._find_attachment(attachment_name)
            if attachment is None or is_deleting(attachment):
                state.is_reported = False
                await self._update_volumes_attached(node_name)
                if attachment is None:
                    self._mark_detached(volume, node_name)
                return None if attachment is None else _RECHECK_SECONDS
        if paused_namespaces.reasons and self._may_have_hidden_consumers(volume):
            return None  # The process restarts when the pause is over.
        now = self._clock.monotonic()
        if state.unneeded_since is None:
            state.unneeded_since = now
        node = self._node_informer.lister.get(node_name)
        in_use = attach_detach_rules.is_volume_in_use(node or self._deleted_nodes.get(node_name), volume)
        reason = attach_detach_rules.force_detach_reason(
            node, now - state.unneeded_since, after_timeout=self._force_detach_on_timeout
        )
        if in_use and not reason:
            await self._update_volumes_attached(node_name)
            return _RECHECK_SECONDS
        was_reported, state.is_reported = state.is_reported, False
        live_node = await self._update_volumes_attached(node_name, always=True)
        if not reason and live_node is not None and attach_detach_rules.is_volume_in_use(live_node, volume):
            # The kubelet started to use the volume again before it saw the status update.
            state.is_reported = was_reported
            await self._update_volumes_attached(node_name)
            return _RECHECK_SECONDS
        if attachment is None:
            self._mark_detached(volume, node_name)
        else:
            state.deleted_uid = uid_of(attachment)
            await self._client.delete(VOLUME_ATTACHMENTS, attachment_name, uid=uid_of(attachment))
        log.info("detaching volume %s from node %s", volume, node_name)
        if in_use:
            FORCED_DETACHES.labels(reason).inc()
        return None if attachment is None else _RECHECK_SECONDS

    def _may_have_hidden_consumers(self, volume: str) -> bool:
        """Whether a pod of a paused namespace may need the volume. Without a PV, any namespace can."""
        claim_refs = [
            pv["spec"].get("claimRef") for pv in self._pv_informer.lister.by_index(_BY_VOLUME, volume)
        ]
        namespaces = {reference.get("namespace") or "" for reference in claim_refs if reference}
        return any(map(paused_namespaces.may_hide, namespaces or {""}))

    def _mark_detached(self, volume: str, node: str) -> None:
        self._actual.remove(volume, node)
        if not self._actual.volumes_on(node):
            self._deleted_nodes.pop(node, None)

    async def _find_attachment(self, name: str) -> v1.VolumeAttachment | None:
        """Only the API server can prove that an attachment is gone: the cache may lack a new one."""
        return self._attachment_informer.lister.get(name) or await self._read_attachment(name)

    async def _read_attachment(self, name: str) -> v1.VolumeAttachment | None:
        try:
            attachment: v1.VolumeAttachment = await self._client.get(VOLUME_ATTACHMENTS, name)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise
        return attachment

    # ---- the nodes' status
    async def _update_volumes_attached(self, node_name: str, *, always: bool = False) -> v1.Node | None:
        """Writes the Node's ``volumesAttached`` if the cached one differs, or ``always``.

        Returns the written Node, or None if nothing was written.
        """
        async with self._node_locks.setdefault(node_name, asyncio.Lock()):
            node = self._node_informer.lister.get(node_name)
            names = sorted(
                volume for volume, state in self._actual.volumes_on(node_name).items() if state.is_reported
            )
            if not always and (node is None or sorted(_attached_volume_names(node)) == names):
                return None
            patch = {
                "status": {"volumesAttached": [{"name": name, "devicePath": ""} for name in names] or None}
            }
            try:
                written_node: v1.Node = await self._client.patch(
                    NODES, node_name, patch, subresource="status"
                )
            except StatusError as error:
                if not is_not_found(error):
                    raise
                return None
            self._node_informer.cache_own_write(written_node)
            return written_node
