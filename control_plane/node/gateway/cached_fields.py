"""What the gateway's informers keep of each object, and how they index it."""

from control_plane.api.meta import Object, annotations_of, labels_of, namespace_of
from control_plane.lib.gateway import host_ownership

SERVICE_NAME = "kubernetes.io/service-name"


def index_slice_by_service(item: Object) -> list[str]:
    """Indexes EndpointSlices by Service."""
    name = labels_of(item).get(SERVICE_NAME)
    return [f"{namespace_of(item)}/{name}"] if name else []


def strip_namespace(item: Object) -> Object:
    """Strips a Namespace down to its identity, its labels and the hosts that it owns."""
    annotations = {
        key: text for key, text in annotations_of(item).items() if key in host_ownership.ANNOTATIONS
    }
    return {"metadata": {**_identity_and_labels(item), "annotations": annotations}}


def strip_service(item: Object) -> Object:
    """Drops a Service's annotations and status, which can be large and do not affect routing."""
    return {"metadata": _identity_and_labels(item), "spec": item.get("spec") or {}}


def _identity_and_labels(item: Object) -> Object:
    meta = item.get("metadata") or {}
    fields = ("name", "namespace", "uid", "resourceVersion", "creationTimestamp", "labels")
    return {name: meta[name] for name in fields if name in meta}


def strip_endpoint_slice(item: Object) -> Object:
    """Strips an EndpointSlice down to the fields needed for routing, to save memory."""
    endpoints = [
        {"addresses": endpoint.get("addresses"), "conditions": endpoint.get("conditions")}
        for endpoint in item.get("endpoints") or ()
    ]
    return {
        "metadata": _identity_and_labels(item),
        "addressType": item.get("addressType"),
        "endpoints": endpoints,
        "ports": item.get("ports"),
    }
