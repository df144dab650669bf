"""Translates extended resource requests into ResourceClaims. It does no I/O.

A pod that requests ``example.com/gpu: 1`` can run on a node without that resource if a DeviceClass provides a
matching device there. The scheduler then creates a claim for the pod.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/dynamicresources/extendeddynamicresources.go,
k8s.io/dynamic-resource-allocation/deviceclass/extendedresourcecache.
"""

from __future__ import annotations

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


def by_resource(classes: Iterable[Object]) -> dict[str, Object]:
    """Maps extended resources to DeviceClasses. The newest wins, so that a class can be replaced."""
    found: dict[str, Object] = {}
    for one in sorted(classes, key=name_of, reverse=True):
        found[CLASS_PREFIX + name_of(one)] = one
        resource = one["spec"].get("extendedResourceName")
        if resource and (resource not in found or _creation_time(one) >= _creation_time(found[resource])):
            found[resource] = one
    return found


def _creation_time(one: Object) -> str:
    return str(metadata(one).get("creationTimestamp") or "")


class ExtendedRequests(NamedTuple):
    """The requests of a generated claim, and their mapping to containers for the pod's status."""

    requests: list[Object]
    mappings: list[v1.ContainerExtendedResourceRequest]


def requests_for(pod: v1.Pod, classes: Mapping[str, Object]) -> ExtendedRequests:
    """Builds device requests for the extended resources that are the keys of ``classes``.

    Init containers exit before later containers start, so they reuse those containers' devices first.
    """
    spec = pod["spec"]
    inits = len(spec.get("initContainers") or ())
    containers = [*(spec.get("initContainers") or ()), *spec["containers"]]
    brief = [
        index < inits and container.get("restartPolicy") != "Always"
        for index, container in enumerate(containers)
    ]
    requests: list[Object] = []
    mappings: list[v1.ContainerExtendedResourceRequest] = []
    for resource, device_class in sorted(classes.items()):
        lasting: dict[int, Object] = {}
        extra: dict[int, Object] = {}
        users: list[tuple[int, Object]] = []
        for index in sorted(range(len(containers)), key=brief.__getitem__):
            asked = (containers[index].get("resources") or {}).get("requests") or {}
            count = quantity.value(str(asked.get(resource) or "0"))
            for place, other in lasting.items() if brief[index] else ():
                if place > index and count > 0:
                    users.append((index, other))
                    count -= other["exactly"]["count"]
            if count > 0:
                made: Object = {
                    "name": f"container-{index}-request-{sorted(asked).index(resource)}",
                    "exactly": {
                        "deviceClassName": name_of(device_class),
                        "allocationMode": "ExactCount",
                        "count": count,
                    },
                }
                (extra if brief[index] else lasting)[index] = made
                users.append((index, made))
        # Init containers run one at a time, so the largest extra request is enough for all.
        largest = max(extra.values(), key=lambda one: int(one["exactly"]["count"]), default=None)
        requests += [*([largest] if largest is not None else []), *lasting.values()]
        for index, request in users:
            given = largest if largest is not None and request in extra.values() else request
            mappings.append(
                {
                    "containerName": containers[index]["name"],
                    "resourceName": resource,
                    "requestName": given["name"],
                }
            )
    return ExtendedRequests(sorted(requests, key=lambda one: str(one["name"])), mappings)


def claim_for(pod: v1.Pod, requests: list[Object]) -> Object:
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
