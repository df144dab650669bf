"""Mirrors the custom Endpoints of selectorless Services to EndpointSlices.

kube-proxy and cluster DNS read only EndpointSlices. There is one slice for each subset and IP family.

Source: k8s.io/kubernetes/pkg/controller/endpointslicemirroring.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    ObjectKey,
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    new_controller_reference,
)
from control_plane.api.resources import ENDPOINT_SLICES, ENDPOINTS, SERVICES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_namespace_terminating
from control_plane.controller_manager.service import pod_endpoints

CONTROLLER_NAME: Final = "endpointslicemirroring-controller.k8s.io"
SKIP: Final = "endpointslice.kubernetes.io/skip-mirror"
_LEADER: Final = "control-plane.alpha.kubernetes.io/leader"
_NOT_COPIED: Final = frozenset(
    (pod_endpoints.TRIGGER_TIME, "kubectl.kubernetes.io/last-applied-configuration")
)
_MAX_ENDPOINTS: Final = 1000
_KIND: Final = GroupVersionKind("", "v1", "Endpoints")


def is_mirrored(endpoints: Object, service: v1.Service | None) -> bool:
    """Returns whether to mirror: the Service has no selector, and these are not a leader election lock."""
    if labels_of(endpoints).get(SKIP) == "true" or _LEADER in annotations_of(endpoints):
        return False
    return service is not None and not service["spec"].get("selector") and not is_deleting(endpoints)


def slices_for(endpoints: Object, most: int = _MAX_ENDPOINTS) -> list[v1.EndpointSlice]:
    """Builds the equivalent EndpointSlices, without names and with at most ``most`` endpoints each."""
    labels = {
        key: value for key, value in labels_of(endpoints).items() if key != pod_endpoints.HEADLESS_LABEL
    }
    metadata: v1.ObjectMeta = {
        "generateName": f"{name_of(endpoints)}-",
        "namespace": namespace_of(endpoints),
        "labels": {
            **labels,
            pod_endpoints.SERVICE_NAME: name_of(endpoints),
            pod_endpoints.MANAGED_BY: CONTROLLER_NAME,
        },
        "annotations": {
            key: value for key, value in annotations_of(endpoints).items() if key not in _NOT_COPIED
        },
        "ownerReferences": [new_controller_reference(endpoints, _KIND)],
    }
    made: list[v1.EndpointSlice] = []
    for subset in endpoints.get("subsets") or ():
        ports: list[v1.EndpointPort] = [
            {"name": "", "protocol": "TCP"} | port for port in subset.get("ports") or ()
        ]
        families: dict[str, list[v1.Endpoint]] = {}
        for field, ready in (("addresses", True), ("notReadyAddresses", False)):
            for address in subset.get(field) or ():
                family = "IPv6" if ":" in address["ip"] else "IPv4"
                families.setdefault(family, []).append(_endpoint(address, ready))
        made += [
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": metadata,
                "addressType": family,
                "endpoints": found[:most],
                "ports": ports,
            }
            for family, found in families.items()
        ]
    return made


def _endpoint(address: Object, ready: bool) -> v1.Endpoint:
    endpoint: v1.Endpoint = {"addresses": [address["ip"]], "conditions": {"ready": ready}}
    for key in ("hostname", "nodeName", "targetRef"):
        if address.get(key):
            endpoint[key] = address[key]
    return endpoint


def _shape(item: v1.EndpointSlice) -> tuple[object, ...]:
    """Returns a slice's IP family and ports. If these change, the slice is replaced."""
    ports = [
        (port.get("name"), port.get("protocol"), port.get("port"), port.get("appProtocol"))
        for port in item.get("ports") or ()
    ]
    return item["addressType"], *ports


class EndpointSliceMirroringController:
    """Keeps the mirrored EndpointSlices of each Endpoints object up to date."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        options = context.options
        self._most = options.mirroring_max_endpoints_per_subset
        self._controller: Controller[ObjectKey] = Controller(
            "endpoint-slice-mirroring-controller",
            self.reconcile,
            workers=context.workers("mirroring-concurrent-service-endpoint-syncs"),
            clock=context.clock,
        )
        self._endpoints = context.informers.informer(ENDPOINTS)
        self._services: Informer[v1.Service] = context.informers.informer(SERVICES)
        self._slices: Informer[v1.EndpointSlice] = context.informers.informer(ENDPOINT_SLICES)
        self._slices.add_index("mirrored", _index)
        for informer in (self._endpoints, self._services):
            informer.on_change(
                lambda item: self._controller.queue.add_after(
                    key_of(item), options.mirroring_endpointslice_updates_batch_period
                )
            )
        self._slices.on_change(self._on_slice)

    async def run(self) -> None:
        for informer in (self._endpoints, self._services, self._slices):
            await informer.wait_for_sync()
        await self._controller.run()

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        if labels_of(item).get(pod_endpoints.MANAGED_BY) == CONTROLLER_NAME:
            self._controller.enqueue(
                ObjectKey(namespace_of(item), labels_of(item).get(pod_endpoints.SERVICE_NAME, ""))
            )

    async def reconcile(self, key: ObjectKey) -> float | None:
        endpoints = self._endpoints.lister.by_key(key)
        existing = [
            item for item in self._slices.lister.by_index("mirrored", str(key)) if not is_deleting(item)
        ]
        mirrored = endpoints is not None and is_mirrored(endpoints, self._services.lister.by_key(key))
        for wanted in slices_for(endpoints, self._most) if endpoints is not None and mirrored else ():
            found = next((item for item in existing if _shape(item) == _shape(wanted)), None)
            if found is None:
                try:
                    self._slices.learn(await self._client.create(ENDPOINT_SLICES, wanted))
                except StatusError as error:
                    if not is_namespace_terminating(error):
                        raise
                continue
            existing.remove(found)
            if _content(found) != _content(wanted):
                metadata = {**found["metadata"], **{key: wanted["metadata"][key] for key in _COPIED}}
                body = {**found, "metadata": metadata, "endpoints": wanted["endpoints"]}
                self._slices.learn(await self._client.update(ENDPOINT_SLICES, body))
        for item in existing:
            try:
                await self._client.delete(ENDPOINT_SLICES, name_of(item), namespace_of(item))
            except StatusError as error:
                if not is_not_found(error):
                    raise
        return None


_COPIED: Final = ("labels", "annotations")


def _content(item: v1.EndpointSlice) -> tuple[object, ...]:
    return item.get("endpoints") or [], dict(labels_of(item)), dict(annotations_of(item))


def _index(item: v1.EndpointSlice) -> Iterable[str]:
    if labels_of(item).get(pod_endpoints.MANAGED_BY) != CONTROLLER_NAME:
        return ()
    return (f"{namespace_of(item)}/{labels_of(item).get(pod_endpoints.SERVICE_NAME)}",)
