"""Maintains the EndpointSlices of a selectorless Service whose instances run on hosts.

Each instance owns one slice. All instances mark a slice as not ready when its Node is not Ready, so a failed
machine is removed as soon as the node controller notices. An instance may still work, for example if only its
kubelet is down or not registered yet. It then renews a heartbeat in its slice, and the others leave that
slice alone.

If the Service is given a selector, the instances stand by: they are ready only while it has no ready pod.
"""

import asyncio
import logging
import math

import msgspec

from control_plane.api.errors import StatusError, is_already_exists, is_conflict, is_not_found
from control_plane.api.meta import (
    Object,
    annotations_of,
    format_time,
    is_condition_true,
    labels_of,
    name_of,
    namespace_of,
)
from control_plane.api.resources import ENDPOINT_SLICES, NODES
from control_plane.client.controller import Controller
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

NAMESPACE = "kube-system"
MANAGED_BY = "endpointslice.kubernetes.io/managed-by"
HEARTBEAT_ANNOTATION = "kubeforge.io/alive"
_POD_SLICE_MANAGER = "endpointslice-controller.k8s.io"
_RESYNC = 30.0
#: Seconds between heartbeats, and seconds until one expires.
HEARTBEAT_INTERVAL, _TTL = 10.0, 40.0
#: Seconds to wait for the API server when withdrawing.
_WITHDRAW_TIMEOUT_SECONDS = 3.0


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """An endpoint of a Service in kube-system.

    ``ports`` has (name, protocol, number) tuples, and ``manager`` labels the slices.
    """

    service: str
    manager: str
    node_name: str
    address: str
    ports: tuple[tuple[str, str, int], ...]

    def slice_name(self, node_name: str) -> str:
        return f"{self.service}-{node_name}"[:253].rstrip("-.")


def desired_slice(instance: Instance) -> Object:
    """Builds the EndpointSlice of a ready instance."""
    address, node_name = instance.address, instance.node_name
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": instance.slice_name(node_name),
            "namespace": NAMESPACE,
            "labels": {"kubernetes.io/service-name": instance.service, MANAGED_BY: instance.manager},
        },
        "addressType": "IPv6" if ":" in address else "IPv4",
        "endpoints": [
            {
                "addresses": [address],
                "conditions": {"ready": True, "serving": True, "terminating": False},
                "nodeName": node_name,
            }
        ],
        "ports": [
            {"name": name, "protocol": protocol, "port": port} for name, protocol, port in instance.ports
        ],
    }


def _has_ready_pods(endpoint_slice: Object, service: str) -> bool:
    labels = labels_of(endpoint_slice)
    return (
        labels.get("kubernetes.io/service-name") == service
        and labels.get(MANAGED_BY) == _POD_SLICE_MANAGER
        and any(
            (endpoint.get("conditions") or {}).get("ready") is not False
            for endpoint in endpoint_slice.get("endpoints") or ()
        )
    )


class Registration:
    """Reconciles the Service's EndpointSlices, by name."""

    def __init__(
        self, client: Client, informers: SharedInformerFactory, clock: Clock, instance: Instance
    ) -> None:
        self._client = client
        self._desired_slice = desired_slice(instance)
        self._managed_by_label = instance.manager
        self._node_name = instance.node_name
        self._service = instance.service
        self._clock = clock
        self._slices_with_ready_pods: set[str] = set()
        #: Each slice's last heartbeat and the local time at which it was first seen, which avoids clock skew.
        self._heartbeat_by_slice: dict[str, tuple[str, float]] = {}
        self._node_informer = informers.informer(NODES, transform=trim_node_fields)
        self._slice_informer = informers.informer(ENDPOINT_SLICES)
        self._controller: Controller[str] = Controller(
            f"{instance.service}-registration", self.reconcile, workers=1, clock=clock
        )
        self._node_informer.on_change(
            lambda node: self._controller.enqueue(instance.slice_name(name_of(node)))
        )
        self._slice_informer.on_change(self._on_endpoint_slice_event)

    def _on_endpoint_slice_event(self, item: Object) -> None:
        if labels_of(item).get(MANAGED_BY) == self._managed_by_label:
            self._controller.enqueue(name_of(item))
        elif namespace_of(item) == NAMESPACE:
            name = name_of(item)
            current_slice = self._slice_informer.lister.get(name, NAMESPACE)
            has_ready_pods = current_slice is not None and _has_ready_pods(current_slice, self._service)
            if has_ready_pods != (name in self._slices_with_ready_pods):
                self._slices_with_ready_pods ^= {name}
                self._controller.enqueue(name_of(self._desired_slice))

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._slice_informer.wait_for_sync()
        self._controller.enqueue(name_of(self._desired_slice))
        await self._controller.run()

    async def mark_terminating(self) -> None:
        """Marks this instance as terminating before shutdown, and only logs a failure.

        The update is unconditional, because the cache may not have the latest write yet.
        """
        down_conditions = {"ready": False, "serving": False, "terminating": True}
        endpoints = [
            {**endpoint, "conditions": down_conditions} for endpoint in self._desired_slice["endpoints"]
        ]
        try:
            async with asyncio.timeout(_WITHDRAW_TIMEOUT_SECONDS):
                await self._client.update(ENDPOINT_SLICES, {**self._desired_slice, "endpoints": endpoints})
        except (StatusError, Unavailable, TimeoutError) as error:
            log.info("could not be withdrawn: %s", error)

    async def reconcile(self, name: str) -> float | None:
        current_slice = self._slice_informer.lister.get(name, NAMESPACE)
        age = self._heartbeat_age(name, current_slice)
        if name == name_of(self._desired_slice):
            return await self._sync_own_slice(current_slice, age)
        if current_slice is None or labels_of(current_slice).get(MANAGED_BY) != self._managed_by_label:
            return None
        if age < _TTL:
            return _TTL - age
        endpoint = current_slice["endpoints"][0]
        node = self._node_informer.lister.get(str(endpoint.get("nodeName")))
        if node is None:
            await self._delete_slice(name)
        elif not is_condition_true(node, "Ready") and endpoint["conditions"].get("ready"):
            down_conditions = {"ready": False, "serving": False, "terminating": False}
            await self._update_slice(
                {**current_slice, "endpoints": [{**endpoint, "conditions": down_conditions}]}
            )
        return None

    def _heartbeat_age(self, name: str, current_slice: Object | None) -> float:
        """Returns the age of a slice's heartbeat in seconds, or infinity if it has none."""
        heartbeat, now = (
            annotations_of(current_slice or {}).get(HEARTBEAT_ANNOTATION),
            self._clock.monotonic(),
        )
        last_heartbeat, unchanged_since = self._heartbeat_by_slice.pop(name, (None, now))
        if heartbeat is None:
            return math.inf
        self._heartbeat_by_slice[name] = heartbeat, unchanged_since if heartbeat == last_heartbeat else now
        return now - self._heartbeat_by_slice[name][1]

    async def _sync_own_slice(self, current_slice: Object | None, age: float) -> float:
        """Updates this instance's slice and returns the seconds until the next sync."""
        desired_slice, node = self._desired_slice, self._node_informer.lister.get(self._node_name)
        if self._slices_with_ready_pods:
            conditions = {"ready": False, "serving": False, "terminating": False}
            endpoint = {**desired_slice["endpoints"][0], "conditions": conditions}
            desired_slice = {**desired_slice, "endpoints": [endpoint]}
        needs_sign = node is None or not is_condition_true(node, "Ready")
        is_unchanged = current_slice is not None and all(
            current_slice.get(key) == desired_slice[key] for key in ("endpoints", "ports")
        )
        if is_unchanged and needs_sign and age < HEARTBEAT_INTERVAL:
            return HEARTBEAT_INTERVAL - age
        if is_unchanged and not needs_sign and age == math.inf:
            return _RESYNC
        base_slice = current_slice or desired_slice
        annotations = {
            key: value for key, value in annotations_of(base_slice).items() if key != HEARTBEAT_ANNOTATION
        }
        if needs_sign:
            annotations[HEARTBEAT_ANNOTATION] = format_time(self._clock.now())
        body = {**desired_slice, "metadata": {**base_slice["metadata"], "annotations": annotations}}
        await (self._create_slice(body) if current_slice is None else self._update_slice(body))
        return HEARTBEAT_INTERVAL

    async def _create_slice(self, body: Object) -> None:
        try:
            await self._client.create(ENDPOINT_SLICES, body)
        except StatusError as error:
            if not is_already_exists(error):
                raise

    async def _update_slice(self, body: Object) -> None:
        try:
            await self._client.update(ENDPOINT_SLICES, body)
        except StatusError as error:
            if not (is_conflict(error) or is_not_found(error)):
                raise

    async def _delete_slice(self, name: str) -> None:
        try:
            await self._client.delete(ENDPOINT_SLICES, name, NAMESPACE)
        except StatusError as error:
            if not is_not_found(error):
                raise


def trim_node_fields(node: Object) -> Object:
    """Name, readiness, addresses and pod range: what this process reads of a Node."""
    meta = node.get("metadata") or {}
    status = node.get("status") or {}
    return {
        "metadata": {key: meta.get(key) for key in ("name", "uid", "resourceVersion")},
        "spec": {"podCIDR": (node.get("spec") or {}).get("podCIDR")},
        "status": {
            "addresses": status.get("addresses") or [],
            "conditions": [
                {"type": item["type"], "status": item["status"]}
                for item in status.get("conditions") or ()
                if item["type"] == "Ready"
            ],
        },
    }
