"""Mirrors the custom Endpoints of selectorless Services to EndpointSlices.

kube-proxy and cluster DNS read only EndpointSlices. There is one slice for each subset and IP family.

Source: k8s.io/kubernetes/pkg/controller/endpointslicemirroring.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    annotations_of,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    new_controller_reference,
    owner_references,
    uid_of,
)
from control_plane.api.resources import ENDPOINT_SLICES, ENDPOINTS, SERVICES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_namespace_terminating
from control_plane.controller_manager.service import pod_endpoints
from control_plane.controller_manager.service.subsets import (
    addresses_with_readiness,
    repack_subsets,
    repacked_size,
)

CONTROLLER_NAME: Final = "endpointslicemirroring-controller.k8s.io"
SKIP: Final = "endpointslice.kubernetes.io/skip-mirror"
_LEADER: Final = "control-plane.alpha.kubernetes.io/leader"
_NOT_COPIED: Final = frozenset(
    (pod_endpoints.TRIGGER_TIME, "kubectl.kubernetes.io/last-applied-configuration")
)
_MAX_ENDPOINTS: Final = 1000
#: What one Endpoints object may become. Each slice repeats its labels and annotations.
MIRRORED_SLICES: Final = 200
MIRRORED_ADDRESSES: Final = 50_000
_KIND: Final = GroupVersionKind("", "v1", "Endpoints")


def should_mirror_endpoints(endpoints: v1.Endpoints, service: v1.Service | None) -> bool:
    """Returns whether to mirror: the Service has no selector, and these are not a leader election lock."""
    if labels_of(endpoints).get(SKIP) == "true" or _LEADER in annotations_of(endpoints):
        return False
    return service is not None and not service["spec"].get("selector")


def build_mirrored_slices(
    endpoints: v1.Endpoints, max_endpoints: int = _MAX_ENDPOINTS
) -> list[v1.EndpointSlice]:
    """Builds the equivalent EndpointSlices, unnamed and with at most ``max_endpoints`` per subset."""
    metadata: v1.ObjectMeta = {
        "generateName": f"{name_of(endpoints)}-",
        "namespace": namespace_of(endpoints),
        "labels": {
            **labels_of(endpoints),
            pod_endpoints.SERVICE_NAME: name_of(endpoints),
            pod_endpoints.MANAGED_BY: CONTROLLER_NAME,
        },
        "annotations": {
            key: value for key, value in annotations_of(endpoints).items() if key not in _NOT_COPIED
        },
        "ownerReferences": [new_controller_reference(endpoints, _KIND)],
    }
    slices: list[v1.EndpointSlice] = []
    for subset in repack_subsets(endpoints.get("subsets") or ()):
        ports: list[v1.EndpointPort] = [
            {"name": "", "protocol": "TCP", **port} for port in subset.get("ports") or ()
        ]
        families: dict[str, list[v1.Endpoint]] = {}
        for address, is_ready in addresses_with_readiness(subset)[:max_endpoints]:
            endpoint = _address_to_endpoint(address, is_ready)
            families.setdefault("IPv6" if ":" in endpoint["addresses"][0] else "IPv4", []).append(endpoint)
        slices += [
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": metadata,
                "addressType": family,
                "endpoints": members,
                "ports": ports,
            }
            for family, members in families.items()
        ]
    return slices


def _address_to_endpoint(address: v1.EndpointAddress, is_ready: bool) -> v1.Endpoint:
    endpoint: v1.Endpoint = {
        "addresses": [pod_endpoints.canonical_ip(address["ip"])],
        "conditions": {"ready": is_ready},
    }
    for key in ("hostname", "nodeName"):
        if address.get(key):
            endpoint[key] = address[key]
    if address.get("targetRef"):
        endpoint["targetRef"] = address["targetRef"]
    return endpoint


def _family_and_ports(item: v1.EndpointSlice) -> tuple[object, ...]:
    """Returns a slice's IP family and ports, which identify it among those of an Endpoints object."""
    ports = [
        (port.get("name"), port.get("protocol"), port.get("port"), port.get("appProtocol"))
        for port in item.get("ports") or ()
    ]
    return item["addressType"], *ports


class EndpointSliceMirroringController:
    """Keeps the mirrored EndpointSlices of each Endpoints object up to date."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._recorder = context.recorder("endpoint-slice-mirroring-controller")
        options = context.options
        self._max_endpoints = options.mirroring_max_endpoints_per_subset
        self._controller: Controller[ObjectKey] = Controller(
            "endpoint-slice-mirroring-controller",
            self.reconcile,
            workers=context.worker_count("mirroring-concurrent-service-endpoint-syncs"),
            clock=context.clock,
        )
        self._endpoints_informer: Informer[v1.Endpoints] = context.informers.informer(ENDPOINTS)
        self._service_informer: Informer[v1.Service] = context.informers.informer(SERVICES)
        self._slice_informer: Informer[v1.EndpointSlice] = context.informers.informer(ENDPOINT_SLICES)
        self._slice_informer.add_index("mirrored", _index_by_service)
        for informer in (self._endpoints_informer, self._service_informer):
            informer.on_change(
                lambda item: self._controller.queue.add_after(
                    key_of(item), options.mirroring_endpointslice_updates_batch_period
                )
            )
        self._slice_informer.on_change(self._on_slice)
        # A slice whose labels were changed leaves a gap for its former Endpoints.
        self._slice_informer.add_handler(on_update=lambda old, _: self._on_slice(old))

    async def run(self) -> None:
        for informer in (self._endpoints_informer, self._service_informer, self._slice_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    def _on_slice(self, item: v1.EndpointSlice) -> None:
        if labels_of(item).get(pod_endpoints.MANAGED_BY) == CONTROLLER_NAME:
            self._controller.enqueue(
                ObjectKey(namespace_of(item), labels_of(item).get(pod_endpoints.SERVICE_NAME, ""))
            )

    async def reconcile(self, key: ObjectKey) -> float | None:
        endpoints = self._endpoints_informer.lister.get_by_key(key)
        existing_slices = [
            item
            for item in self._slice_informer.lister.by_index("mirrored", str(key))
            if not is_deleting(item)
        ]
        if endpoints is not None and should_mirror_endpoints(
            endpoints, self._service_informer.lister.get_by_key(key)
        ):
            slices = self._desired_slices(endpoints)
            reusable = _ReusableSlices(existing_slices, set(map(_family_and_ports, slices)))
            for desired_slice in slices:
                current_slice = reusable.take(desired_slice)
                if current_slice is not None:
                    await self._update_slice(current_slice, desired_slice)
                elif not is_deleting(endpoints):
                    await self._create_slice(desired_slice)
            existing_slices = reusable.remaining()
        for item in existing_slices:
            try:
                await self._client.delete(
                    ENDPOINT_SLICES, name_of(item), namespace_of(item), uid=uid_of(item)
                )
            except StatusError as error:
                if not is_not_found(error):
                    raise
        return None

    def _desired_slices(self, endpoints: v1.Endpoints) -> list[v1.EndpointSlice]:
        """Returns none for an object that is too large, and says so in an Event."""
        if repacked_size(endpoints.get("subsets") or ()) <= MIRRORED_ADDRESSES:
            slices = build_mirrored_slices(endpoints, self._max_endpoints)
            if len(slices) <= MIRRORED_SLICES:
                self._report_skipped_addresses(endpoints)
                return slices
        message = (
            f"These Endpoints are not mirrored, because they need more than {MIRRORED_SLICES} EndpointSlices "
            f"or {MIRRORED_ADDRESSES} addresses. Create the EndpointSlices directly."
        )
        typed_endpoints = {"apiVersion": "v1", "kind": "Endpoints", **endpoints}
        self._recorder.event(typed_endpoints, "Warning", "TooManyAddressesToMirror", message)
        return []

    async def _create_slice(self, desired_slice: v1.EndpointSlice) -> None:
        try:
            self._slice_informer.cache_own_write(await self._client.create(ENDPOINT_SLICES, desired_slice))
        except StatusError as error:
            if not is_namespace_terminating(error):
                raise

    async def _update_slice(self, current_slice: v1.EndpointSlice, desired_slice: v1.EndpointSlice) -> None:
        if _comparable_content(current_slice) != _comparable_content(desired_slice):
            metadata = {
                **current_slice["metadata"],
                **{key: desired_slice["metadata"][key] for key in _COPIED_METADATA},
            }
            body = {
                **current_slice,
                "metadata": metadata,
                "endpoints": desired_slice["endpoints"],
                "ports": desired_slice["ports"],
            }
            self._slice_informer.cache_own_write(await self._client.update(ENDPOINT_SLICES, body))

    def _report_skipped_addresses(self, endpoints: v1.Endpoints) -> None:
        subsets = repack_subsets(endpoints.get("subsets") or ())
        if skipped_count := sum(
            len(addresses_with_readiness(subset)[self._max_endpoints :]) for subset in subsets
        ):
            message = (
                f"A max of {self._max_endpoints} addresses can be mirrored to EndpointSlices per "
                f"Endpoints subset. {skipped_count} addresses were skipped"
            )
            typed_endpoints = {"apiVersion": "v1", "kind": "Endpoints", **endpoints}
            self._recorder.event(typed_endpoints, "Warning", "TooManyAddressesToMirror", message)


_COPIED_METADATA: Final = ("labels", "annotations", "ownerReferences")


class _ReusableSlices:
    """The existing slices of an Endpoints object. ``shapes`` are those of the desired ones."""

    def __init__(self, slices: Iterable[v1.EndpointSlice], shapes: set[tuple[object, ...]]) -> None:
        #: By shape, or only by IP family if the shape is no longer needed.
        self._slices: dict[object, deque[v1.EndpointSlice]] = {}
        for item in slices:
            shape = _family_and_ports(item)
            self._slices.setdefault(shape if shape in shapes else item["addressType"], deque()).append(item)

    def take(self, desired_slice: v1.EndpointSlice) -> v1.EndpointSlice | None:
        """Returns the slice with the same ports, or else an unneeded one of the same IP family."""
        slices = self._slices.get(_family_and_ports(desired_slice)) or self._slices.get(
            desired_slice["addressType"]
        )
        return slices.popleft() if slices else None

    def remaining(self) -> list[v1.EndpointSlice]:
        return [item for slices in self._slices.values() for item in slices]


def _comparable_content(item: v1.EndpointSlice) -> tuple[object, ...]:
    owners = [owner.get("uid") for owner in owner_references(item)]
    return (
        item.get("endpoints") or [],
        _family_and_ports(item),
        dict(labels_of(item)),
        dict(annotations_of(item)),
        owners,
    )


def _index_by_service(item: v1.EndpointSlice) -> Iterable[str]:
    if labels_of(item).get(pod_endpoints.MANAGED_BY) != CONTROLLER_NAME:
        return ()
    return (f"{namespace_of(item)}/{labels_of(item).get(pod_endpoints.SERVICE_NAME)}",)
