"""Determines the container and node for a pod's log or stream.

Source: k8s.io/kubernetes/pkg/registry/core/pod/strategy.go (LogLocation, streamLocation).
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.meta import Object

_LISTS = ("containers", "initContainers", "ephemeralContainers")


def container_of(pod: Object, asked: str) -> str:
    """Returns the requested container's name, or that of the only container.

    Raises: StatusError 400 if the container is unknown or ambiguous.
    """
    name = pod["metadata"]["name"]
    spec = pod.get("spec") or {}
    names = {field: [item["name"] for item in spec.get(field) or ()] for field in _LISTS}
    if asked:
        if not any(asked in listed for listed in names.values()):
            raise errors.bad_request(f"container {asked} is not valid for pod {name}")
        return asked
    if len(names["containers"]) == 1:
        return str(names["containers"][0])
    text = f"a container name must be specified for pod {name}"
    if names["containers"]:
        ordered = (*names["initContainers"], *names["containers"], *names["ephemeralContainers"])
        text += f", choose one of: [{' '.join(ordered)}]"
    raise errors.bad_request(text)


def node_of(pod: Object) -> str:
    """Returns the name of the pod's node.

    Raises: StatusError 400 if the pod is not scheduled.
    """
    node = (pod.get("spec") or {}).get("nodeName") or ""
    if not node:
        raise errors.bad_request(f"pod {pod['metadata']['name']} does not have a host assigned")
    return str(node)
