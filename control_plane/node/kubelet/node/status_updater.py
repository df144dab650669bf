"""Registers the node and keeps its status up to date.

The status is computed every few seconds and on important changes. It is sent if it has changed or a periodic
report is due.

Source: kubernetes pkg/kubelet/kubelet_node_status.go (registerWithAPIServer, tryUpdateNodeStatus).
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.lib.backoff import exponential_delays
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.node import node_capacity
from control_plane.node.kubelet.node import status as node_status

log = logging.getLogger(__name__)

_FIRST_RETRY: Final = 0.2
_MAX_RETRY: Final = 2.0
_MIN_TIMEOUT: Final = 10.0
#: Labels from --node-labels that are also updated on an existing Node. Others apply only at registration.
_UPDATED_LABELS: Final = frozenset(
    {
        "beta.kubernetes.io/instance-type",
        "failure-domain.beta.kubernetes.io/region",
        "failure-domain.beta.kubernetes.io/zone",
        "kubernetes.io/hostname",
        "node.kubernetes.io/instance-type",
        "topology.kubernetes.io/region",
        "topology.kubernetes.io/zone",
    }
)
#: Event reasons for condition transitions.
_EVENTS: Final = {
    ("MemoryPressure", "True"): "NodeHasInsufficientMemory",
    ("MemoryPressure", "False"): "NodeHasSufficientMemory",
    ("DiskPressure", "True"): "NodeHasDiskPressure",
    ("DiskPressure", "False"): "NodeHasNoDiskPressure",
    ("PIDPressure", "True"): "NodeHasInsufficientPID",
    ("PIDPressure", "False"): "NodeHasSufficientPID",
    ("Ready", "True"): "NodeReady",
    ("Ready", "False"): "NodeNotReady",
}


class NodeStatusUpdater:
    """Registers the Node and patches its status.

    ``compute`` collects the inputs, and setting ``changed`` triggers an update. ``provided_ips`` are the
    primary addresses for a cloud controller to use.

    A process creates the Node at most once. An administrator who deletes it means to remove the node, and a
    new Node would have another pod CIDR and no cordon.
    """

    def __init__(
        self,
        client: rest.Client,
        clock: Clock,
        *,
        name: str,
        compute: Callable[[Sequence[v1.NodeCondition]], Awaitable[node_status.NodeStatusInput]],
        labels: dict[str, str],
        taints: Sequence[v1.Taint],
        register: bool,
        update_seconds: float,
        report_seconds: float,
        provided_ips: Sequence[str],
        changed: asyncio.Event,
        on_registered: Callable[[v1.Node], None],
        record: Callable[[str, str, str], None],
    ) -> None:
        self._client = client
        self._clock = clock
        self._node_name = name
        self._get_status_input = compute
        self._labels = labels
        self._taints = taints
        self._register_node = register
        self._update_seconds = update_seconds
        self._report_seconds = report_seconds
        self._on_registered = on_registered
        self._record_event = record
        self._last_status: v1.NodeStatus = {}
        self._last_status_at = 0.0
        self._report_offset = 0.0
        """Shifts the first periodic report after a change, so that nodes do not all report at once."""
        self._stored_node: v1.Node = {}
        """The Node that corresponds to ``_last_status``.

        The API server may have dropped or defaulted fields.
        """
        self._watched_node: v1.Node = {}
        self._unschedulable = False
        self._annotations = _kubelet_annotations(provided_ips)
        self._status_changed_event = changed
        self.registered = False
        self.is_node_deleted = False
        self.uid = ""
        """The Node's UID at the last registration."""

    def on_add(self, node: v1.Node) -> None:
        if self.is_node_deleted:
            self._status_changed_event.set()
        self.on_update(node, node)

    def on_update(self, old: v1.Node, new: v1.Node) -> None:
        """Notes the Node's latest version, and triggers a status update if others changed what matters."""
        self._watched_node = new
        marked_unknown = any(
            condition["type"] == "Ready" and condition["status"] == "Unknown"
            for condition in (new.get("status") or {}).get("conditions") or ()
        )
        if marked_unknown or node_capacity.extended_resources(old) != node_capacity.extended_resources(new):
            self._status_changed_event.set()
        is_unschedulable = bool((new.get("spec") or {}).get("unschedulable"))
        if is_unschedulable != self._unschedulable:
            self._unschedulable = is_unschedulable
            reason = "NodeNotSchedulable" if is_unschedulable else "NodeSchedulable"
            self._record_event("Normal", reason, f"Node {self._node_name} status is now: {reason}")

    def on_delete(self, _: v1.Node) -> None:
        """Stops the status updates, unless another Node of this name has replaced the deleted one."""
        self.registered = False
        self._status_changed_event.set()

    async def run(self) -> None:
        while True:
            if not self.registered:
                self._status_changed_event.clear()
                await self._register_until_done()
            try:
                if self.registered:
                    self._status_changed_event.clear()
                    await self._sync_node_status()
            except TimeoutError:
                log.info("node status cannot be sent: the API server did not respond")
                continue
            except errors.StatusError as error:
                if errors.is_not_found(error):
                    self.registered = False
                    continue
                log.warning("the node status update was rejected: %s", error)
            except rest.Unavailable as error:
                log.info("node status cannot be sent: %s", error)
            try:
                async with asyncio.timeout(self._update_seconds):
                    await self._status_changed_event.wait()
            except TimeoutError:
                continue

    async def _register_until_done(self) -> None:
        delays = exponential_delays(_FIRST_RETRY, _MAX_RETRY)
        while True:
            try:
                await self._register_once()
            except errors.StatusError as error:
                log.warning("the node cannot be registered: %s", error)
            except rest.Unavailable as error:
                log.info("the node cannot be registered yet: %s", error)
            else:
                return
            await self._clock.sleep(next(delays))

    async def _register_once(self) -> None:
        try:
            node: v1.Node = await self._client.get(resources.NODES, self._node_name)
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise
            if self.uid:
                self._note_deletion()
                return
            if not self._register_node:
                raise
            status_input = await self._get_status_input(())
            initial_annotations = {
                key: value for key, value in self._annotations.items() if value is not None
            }
            new_node = node_status.build_node_object(
                status_input, self._labels, self._taints, initial_annotations
            )
            node = await self._client.create(resources.NODES, new_node)
            log.info("registered node %s", self._node_name)
        else:
            node = await self._reconcile_node_metadata(node)
        self._stored_node, self._last_status = node, node.get("status") or {}
        self._last_status_at = 0.0
        self.registered, self.is_node_deleted = True, False
        self.uid = meta.uid_of(node)
        self._on_registered(node)

    def _note_deletion(self) -> None:
        if not self.is_node_deleted:
            log.error("the Node %s was deleted. Restart the kubelet to register it again", self._node_name)
        self.is_node_deleted = True

    async def _reconcile_node_metadata(self, node: v1.Node) -> v1.Node:
        """Updates the kubelet's default labels and annotations on an existing Node, and returns it."""
        status_input = await self._get_status_input(())
        labels: dict[str, str | None] = {
            **node_status.default_labels(status_input.machine, status_input.hostname)
        }
        labels |= {key: value or None for key, value in self._labels.items() if key in _UPDATED_LABELS}
        patch = {
            "labels": _changed_entries(labels, meta.labels_of(node)),
            "annotations": _changed_entries(self._annotations, meta.annotations_of(node)),
        }
        if any(patch.values()):
            node = await self._client.patch(resources.NODES, self._node_name, {"metadata": patch})
        return node

    def _adopt_external_changes(self) -> None:
        """Takes over what others have written since the last update, such as an Unknown Ready condition."""
        if _resource_version_of(self._watched_node) <= _resource_version_of(self._stored_node):
            return
        old_status, new_status = (
            cast("dict[str, Any]", node.get("status") or {})
            for node in (self._stored_node, self._watched_node)
        )
        differences = {
            key: new_status.get(key)
            for key in old_status.keys() | new_status.keys()
            if old_status.get(key) != new_status.get(key)
        }
        self._stored_node, self._last_status = (
            self._watched_node,
            cast("v1.NodeStatus", {**self._last_status, **differences}),
        )

    async def _sync_node_status(self) -> None:
        self._adopt_external_changes()
        status_input = await self._get_status_input(self._last_status.get("conditions") or ())
        # The informer may not have synced yet, and a patch would then delete the extended resources.
        status_input = msgspec.structs.replace(
            status_input, extended=node_capacity.extended_resources({"status": self._last_status})
        )
        platform = {"kubernetes.io/os": "linux", "kubernetes.io/arch": status_input.machine.architecture}
        labels = _changed_entries(platform, meta.labels_of(self._stored_node))
        new_status = node_status.build_node_status(status_input)
        if status_input.external_cloud and self._last_status.get("addresses"):
            # The cloud controller owns the addresses.
            new_status["addresses"] = self._last_status["addresses"]
        now = self._clock.monotonic()
        is_periodic = (
            self._last_status_at
            and not labels
            and not node_status.has_status_changed(self._last_status, new_status)
        )
        if is_periodic and now - self._last_status_at < self._report_seconds + self._report_offset:
            return
        patch: dict[str, Any] = {
            key: value
            for key, value in new_status.items()
            if key != "conditions" and self._last_status.get(key) != value
        }
        for section in ("capacity", "allocatable"):
            # Remove a deleted extended resource from both capacity and allocatable.
            removed_keys = (
                self._last_status[section].keys() - new_status[section].keys()
                if self._last_status.get(section)
                else ()
            )
            if removed_keys:
                patch[section] = {**new_status[section], **dict.fromkeys(removed_keys)}
        if "addresses" in patch:
            patch["addresses"] = [*patch["addresses"], {"$patch": "replace"}]
        if "swap" in (self._last_status.get("nodeInfo") or {}) and "swap" not in new_status["nodeInfo"]:
            patch["nodeInfo"] = {**new_status["nodeInfo"], "swap": None}
        patch["conditions"] = [
            condition
            for condition in new_status["conditions"]
            if condition["type"] in node_status.OWN_CONDITIONS
        ]
        body = {"status": patch, **({"metadata": {"labels": labels}} if labels else {})}
        async with asyncio.timeout(max(self._update_seconds, _MIN_TIMEOUT)):
            response: v1.Node = await self._client.patch(
                resources.NODES, self._node_name, body, patch_type=rest.STRATEGIC, subresource="status"
            )
        for event in transition_events(self._node_name, self._last_status, new_status):
            self._record_event(*event)
        del new_status["conditions"]
        # Keep what others added to the capacity in the meantime, or the next update would not see it.
        new_status["capacity"] = node_capacity.extended_resources(response) | new_status["capacity"]
        self._stored_node, self._last_status = response, {**(response.get("status") or {}), **new_status}
        self._last_status_at = now
        self._report_offset = 0.0 if is_periodic else random.uniform(-0.5, 0.5) * self._report_seconds


def _resource_version_of(node: v1.Node) -> int:
    version = meta.metadata(node).get("resourceVersion") or ""
    return int(version) if version.isdigit() else 0


def transition_events(name: str, before: v1.NodeStatus, now: v1.NodeStatus) -> list[tuple[str, str, str]]:
    """Returns events (type, reason, message) for the changes between two statuses."""
    events = []
    boot_id, old_boot_id = now["nodeInfo"]["bootID"], (before.get("nodeInfo") or {}).get("bootID")
    if old_boot_id and old_boot_id != boot_id:
        events.append(("Warning", "Rebooted", f"Node {name} has been rebooted, boot id: {boot_id}"))
    old_statuses = {
        condition["type"]: condition.get("status") for condition in before.get("conditions") or ()
    }
    for condition in now["conditions"]:
        reason = _EVENTS.get((condition["type"], condition["status"]))
        if reason and old_statuses.get(condition["type"]) != condition["status"]:
            events.append(("Normal", reason, f"Node {name} status is now: {reason}"))
    return events


def _kubelet_annotations(provided_ips: Sequence[str]) -> dict[str, str | None]:
    """Returns the kubelet's Node annotations. None removes an annotation."""
    return {
        "volumes.kubernetes.io/controller-managed-attach-detach": "true",
        "alpha.kubernetes.io/provided-node-ip": ",".join(provided_ips) or None,
    }


def _changed_entries(
    desired_entries: Mapping[str, str | None], current_entries: Mapping[str, str]
) -> dict[str, str | None]:
    return {key: value for key, value in desired_entries.items() if current_entries.get(key) != value}
