"""Determines the container and node for a pod's log or stream.

Source: k8s.io/kubernetes/pkg/registry/core/pod/strategy.go (LogLocation, streamLocation).
"""

from control_plane.api import errors
from control_plane.api.meta import Object

_CONTAINER_FIELDS = ("containers", "initContainers", "ephemeralContainers")


def resolve_container_name(pod: Object, requested: str) -> str:
    """Returns the requested container's name, or that of the only container.

    Raises: StatusError 400 if the container is unknown or ambiguous.
    """
    name = pod["metadata"]["name"]
    spec = pod.get("spec") or {}
    names = {field: [item["name"] for item in spec.get(field) or ()] for field in _CONTAINER_FIELDS}
    if requested:
        if not any(requested in group for group in names.values()):
            raise errors.bad_request(f"container {requested} is not valid for pod {name}")
        return requested
    if len(names["containers"]) == 1:
        return str(names["containers"][0])
    text = f"a container name must be specified for pod {name}"
    if names["containers"]:
        all_names = (*names["initContainers"], *names["containers"], *names["ephemeralContainers"])
        text += f", choose one of: [{' '.join(all_names)}]"
    raise errors.bad_request(text)


def assigned_node_name(pod: Object) -> str:
    """Returns the name of the pod's node.

    Raises: StatusError 400 if the pod is not scheduled.
    """
    node = (pod.get("spec") or {}).get("nodeName") or ""
    if not node:
        raise errors.bad_request(f"pod {pod['metadata']['name']} does not have a host assigned")
    return str(node)
