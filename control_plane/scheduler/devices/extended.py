"""Extended resources that DeviceClasses stand for.

A pod that asks for ``example.com/gpu: 1`` may go to a node that has no such resource of its own, if the class
finds a device there: the scheduler claims it for the pod. Pure.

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
    """Of several classes for one resource the newest counts: one takes the place of another that way."""
    found: dict[str, Object] = {}
    for one in sorted(classes, key=name_of, reverse=True):
        found[CLASS_PREFIX + name_of(one)] = one
        resource = one["spec"].get("extendedResourceName")
        if resource and (resource not in found or _made(one) >= _made(found[resource])):
            found[resource] = one
    return found


def _made(one: Object) -> str:
    return str(metadata(one).get("creationTimestamp") or "")


class Wanted(NamedTuple):
    """What a claim asks for, and which of it each container gets, as the pod's status says it."""

    requests: list[Object]
    mappings: list[v1.ContainerExtendedResourceRequest]


def wanted(pod: v1.Pod, classes: Mapping[str, Object]) -> Wanted:
    """``classes``: by the resources that have to be claimed.

    Init containers are over when others start, and use the devices of those first.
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
        # They run one after the other: the largest extra is enough for all.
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
    return Wanted(sorted(requests, key=lambda one: str(one["name"])), mappings)


def claim_for(pod: v1.Pod, requests: list[Object]) -> Object:
    """Not made yet: it has no name, and a UID that nobody else knows."""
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
