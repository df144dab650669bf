"""Translates extended resource requests into ResourceClaims. It does no I/O.

A pod that requests ``example.com/gpu: 1`` can run on a node without that resource if a DeviceClass provides a
matching device there. The scheduler then creates a claim for the pod.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/dynamicresources/extendeddynamicresources.go,
k8s.io/dynamic-resource-allocation/deviceclass/extendedresourcecache.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from control_plane.api import quantity, v1
from control_plane.api.meta import (
    Object,
    metadata,
    name_of,
    namespace_of,
    new_uid,
    uid_of,
)
from control_plane.api.resource_claims import CLASS_PREFIX, EXTENDED_ANNOTATION, FINALIZER


def device_classes_by_resource(classes: Iterable[Object]) -> dict[str, Object]:
    """Maps extended resources to DeviceClasses. The newest wins, so that a class can be replaced."""
    mapping: dict[str, Object] = {}
    for device_class in sorted(classes, key=name_of, reverse=True):
        mapping[CLASS_PREFIX + name_of(device_class)] = device_class
        resource = device_class["spec"].get("extendedResourceName")
        if resource and (
            resource not in mapping or _creation_time(device_class) >= _creation_time(mapping[resource])
        ):
            mapping[resource] = device_class
    return mapping


def _creation_time(device_class: Object) -> str:
    return str(metadata(device_class).get("creationTimestamp") or "")


class ExtendedRequests(NamedTuple):
    """The requests of a generated claim, and their mapping to containers for the pod's status."""

    requests: list[Object]
    mappings: list[v1.ContainerExtendedResourceRequest]


def build_extended_requests(pod: v1.Pod, classes: Mapping[str, Object]) -> ExtendedRequests:
    """Builds device requests for the extended resources that are the keys of ``classes``.

    Init containers exit before later containers start, so they reuse those containers' devices first.
    """
    spec = pod["spec"]
    inits = len(spec.get("initContainers") or ())
    containers = [*(spec.get("initContainers") or ()), *spec["containers"]]
    short_lived_flags = [
        index < inits and container.get("restartPolicy") != "Always"
        for index, container in enumerate(containers)
    ]
    requests: list[Object] = []
    mappings: list[v1.ContainerExtendedResourceRequest] = []
    for resource, device_class in sorted(classes.items()):
        long_running: dict[int, Object] = {}
        short_lived_requests: dict[int, Object] = {}
        users: list[tuple[int, Object]] = []
        for index in sorted(range(len(containers)), key=short_lived_flags.__getitem__):
            container_requests = (containers[index].get("resources") or {}).get("requests") or {}
            count = quantity.value(str(container_requests.get(resource) or "0"))
            for position, other_request in long_running.items() if short_lived_flags[index] else ():
                if position > index and count > 0:
                    users.append((index, other_request))
                    count -= other_request["exactly"]["count"]
            if count > 0:
                new_request: Object = {
                    "name": f"container-{index}-request-{sorted(container_requests).index(resource)}",
                    "exactly": {
                        "deviceClassName": name_of(device_class),
                        "allocationMode": "ExactCount",
                        "count": count,
                    },
                }
                (short_lived_requests if short_lived_flags[index] else long_running)[index] = new_request
                users.append((index, new_request))
        # Init containers run one at a time, so the largest extra request is enough for all.
        largest_request = max(
            short_lived_requests.values(), key=lambda item: int(item["exactly"]["count"]), default=None
        )
        requests += [*([largest_request] if largest_request is not None else []), *long_running.values()]
        for index, request in users:
            effective_request = (
                largest_request
                if largest_request is not None and request in short_lived_requests.values()
                else request
            )
            mappings.append(
                {
                    "containerName": containers[index]["name"],
                    "resourceName": resource,
                    "requestName": effective_request["name"],
                }
            )
    return ExtendedRequests(sorted(requests, key=lambda item: str(item["name"])), mappings)


def build_claim(pod: v1.Pod, requests: list[Object]) -> Object:
    """Builds the ResourceClaim to create. It has no name yet, and a temporary UID."""
    return {
        "metadata": {
            "generateName": f"{name_of(pod)}-extended-resources-",
            "namespace": namespace_of(pod),
            "uid": new_uid(),
            "ownerReferences": [
                {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "name": name_of(pod),
                    "uid": uid_of(pod),
                    "controller": True,
                }
            ],
            "annotations": {EXTENDED_ANNOTATION: "true"},
            "finalizers": [FINALIZER],
        },
        "spec": {"devices": {"requests": requests}},
    }
