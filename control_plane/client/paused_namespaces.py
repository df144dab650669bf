"""The namespaces whose objects this process ignores, because they made it run out of memory.

``component_base.memory_guard`` fills this in before the first informer starts, and it does not change
afterwards. An informer drops the objects of a paused namespace. Where their absence would do harm, the
service registers a function in ``stand_ins`` that returns what to keep instead.
"""

from collections.abc import Callable
from typing import Any, Final

from control_plane.api.meta import Object

type StandIn = Callable[[Any], Any]

#: The reason, by namespace.
reasons: Final[dict[str, str]] = {}
#: The pods of all namespaces find the API server through these objects.
_API_SERVICE: Final = frozenset(
    (resource, "default", "kubernetes") for resource in ("services", "endpoints", "endpointslices")
)


def keep(obj: Object) -> Object:
    return obj


#: By resource. A result of None drops the object. These resources protect data or devices.
stand_ins: Final[dict[str, StandIn]] = dict.fromkeys(
    ("resourceclaims", "volumesnapshots", "volumegroupsnapshots"), keep
)


def may_hide(namespace: str) -> bool:
    """Whether caches lack objects of the namespace, or of any namespace if it is empty."""
    return namespace in reasons if namespace else bool(reasons)


def visible_part(resource: str, obj: Any) -> Any:
    """Returns the object as an informer should cache it, or None."""
    metadata = obj.get("metadata") or {}
    namespace = metadata.get("namespace")
    if namespace not in reasons or (resource, namespace, metadata.get("name")) in _API_SERVICE:
        return obj
    stand_in = stand_ins.get(resource)
    return stand_in(obj) if stand_in else None


def bare_pod(pod: Object) -> Object | None:
    """Keeps what a pod occupies on its node: addresses and resources."""
    metadata, spec, status = pod["metadata"], pod.get("spec") or {}, pod.get("status") or {}
    if not spec.get("nodeName"):
        return None
    return {
        "metadata": _pick(metadata, "name", "namespace", "uid", "resourceVersion", "creationTimestamp"),
        "spec": {
            **_pick(spec, "nodeName", "hostNetwork", "priority", "overhead", "resources"),
            **{
                field: [_pick(container, "name", "resources", "restartPolicy") for container in spec[field]]
                for field in ("containers", "initContainers")
                if field in spec
            },
        },
        "status": _pick(status, "phase", "podIP", "podIPs", "startTime"),
    }


def started_pod(pod: Object) -> Object | None:
    """For the kubelet, which would kill a pod that it does not know, and delete its logs.

    It also has to finish each deletion. A pod that will not run again needs only a part of its spec.
    """
    metadata, spec, status = pod["metadata"], pod.get("spec") or {}, pod.get("status") or {}
    if status.get("startTime") and status.get("phase") not in ("Succeeded", "Failed"):
        return pod
    if not status.get("containerStatuses") and not metadata.get("deletionTimestamp"):
        return None
    return {
        **pod,
        "metadata": {
            **_pick(metadata, "name", "namespace", "uid", "resourceVersion", "generation"),
            **_pick(metadata, "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"),
            "annotations": _pick(metadata.get("annotations") or {}, "kubernetes.io/config.mirror"),
        },
        "spec": {
            **_pick(spec, "nodeName", "hostNetwork", "priority", "overhead", "resources"),
            **_pick(spec, "restartPolicy", "terminationGracePeriodSeconds"),
            **{
                field: [_pick(item, "name", "image", "resources", "restartPolicy") for item in spec[field]]
                for field in ("containers", "initContainers", "ephemeralContainers")
                if field in spec
            },
        },
    }


def load_balancer_service(service: Object) -> Object | None:
    """Its address must not be given to another Service."""
    return service if ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") else None


def deny_all_policy(policy: Object) -> Object:
    """Isolates all pods of the namespace, so that an ignored NetworkPolicy fails closed."""
    return {
        "metadata": _pick(
            policy["metadata"], "name", "namespace", "uid", "resourceVersion", "creationTimestamp"
        ),
        "spec": {
            "podSelector": {},
            "policyTypes": (policy.get("spec") or {}).get("policyTypes") or ["Ingress"],
        },
    }


def _pick(source: Object, *names: str) -> Object:
    return {name: source[name] for name in names if name in source}
