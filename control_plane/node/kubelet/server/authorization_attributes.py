"""Maps kubelet API requests to authorization attributes.

Source: kubernetes pkg/kubelet/server/auth.go (NodeRequestAttributes; fine-grained authorization, KEP 2862).
"""

from typing import Final

from control_plane.api import meta

_SUBRESOURCES: Final = (
    ("/stats", "stats"),
    ("/metrics", "metrics"),
    ("/logs", "log"),
    ("/checkpoint", "checkpoint"),
)
_FINE_GRAINED_SUBRESOURCES: Final = (
    ("/pods", "pods"),
    ("/runningpods", "pods"),
    ("/healthz", "healthz"),
    ("/configz", "configz"),
    ("/statusz", "statusz"),
    ("/flagz", "configz"),
    ("/flagz", "flagz"),
)
_VERBS: Final = {
    "POST": "create",
    "GET": "get",
    "HEAD": "get",
    "PUT": "update",
    "PATCH": "patch",
    "DELETE": "delete",
}


def _is_under_path(path: str, prefix: str) -> bool:
    return path == prefix or path.startswith(prefix + "/")


def request_attributes(method: str, path: str, node_name: str) -> list[meta.Object]:
    """Returns the attributes to authorize, most specific first. One allowed entry is enough."""
    verb = _VERBS.get(method, "get")

    def subresource_attributes(subresource: str) -> meta.Object:
        return {
            "resourceAttributes": {
                "verb": verb,
                "version": "v1",
                "resource": "nodes",
                "subresource": subresource,
                "name": node_name,
            }
        }

    for prefix, subresource in _SUBRESOURCES:
        if _is_under_path(path, prefix):
            return [subresource_attributes(subresource)]
    fine_grained_attributes = [
        subresource_attributes(subresource)
        for prefix, subresource in _FINE_GRAINED_SUBRESOURCES
        if _is_under_path(path, prefix)
    ]
    return [*fine_grained_attributes, subresource_attributes("proxy")]
